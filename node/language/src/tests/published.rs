//! Published models, where the shared reference files are present.

use super::*;

/// The published small model of llama2.c. The expected losses are those of its README.
#[test]
fn stories_has_its_golden_losses() {
    let root = "data/stories260k";
    let (Some(model_bytes), Some(tokens)) =
        (shared(&format!("{root}/stories260K.bin")), shared(&format!("{root}/tok512.bin")))
    else {
        return;
    };
    let files: Files =
        [("s/m.bin", model_bytes), ("s/tok512.bin", tokens)].map(|(n, b)| (n.into(), b)).into();
    let folder = read(&files, "s/m.bin").unwrap();
    for (line, count, loss) in [
        (
            "Once upon a time, there was a little girl named Lily. She loved to play outside in the \
             park with her friends.",
            35,
            0.19790,
        ),
        (
            "The quarterly revenue report exceeded analyst expectations by a significant margin.",
            58,
            4.18970,
        ),
    ] {
        let raw = text::parse(line.as_bytes(), FileFormat::Plain, &Columns::default()).unwrap();
        let data = Dataset::assemble("line", raw.clone(), Some(raw)).unwrap();
        let model = LanguageModel::new(&folder, &"causal".parse().unwrap(), &data).unwrap();
        let state = State::from_base(model.tensors(), model.base(1)).unwrap();
        assert_eq!((tokens_of(&model, 0).len() - 1, state.layout().dim()), (count, 260_032));
        let quality = model.quality(&state, Split::Test, &mut Scratch::default());
        assert!((quality.loss - loss).abs() < 1e-5, "{quality:?}");
    }
}

/// The published sentence encoder. `RUMORMILL_MINILM` must name its folder. The expected numbers are PyTorch's
/// (`tests/fixtures/minilm.py`).
#[test]
fn minilm_agrees_with_pytorch() {
    let Some(path) = std::env::var_os("RUMORMILL_MINILM").map(PathBuf::from) else {
        println!("skipped: RUMORMILL_MINILM names no folder");
        return;
    };
    let golden: Value =
        serde_json::from_str(include_str!("../../../../tests/fixtures/minilm.json")).unwrap();
    let golden = golden.as_array().unwrap();
    let lines: String = golden
        .iter()
        .map(|row| {
            format!("{}\t{}\n", row["text"].as_str().unwrap(), row["text"].as_str().unwrap().len())
        })
        .collect();
    let folder = Folder::read(&path, &|path| match path.is_dir() {
        true => Ok(Found::Folder(Vec::new())),
        false => std::fs::read(path).map(Found::bytes),
    })
    .unwrap();
    let spec = "classify;head=linear;train=classifier.*".parse().unwrap();
    let model = LanguageModel::new(&folder, &spec, &dataset(&lines)).unwrap();
    let state = State::from_base(model.tensors(), model.base(1)).unwrap();
    for (row, golden) in golden.iter().enumerate() {
        let numbers = |key: &str| -> Vec<f32> {
            golden[key].as_array().unwrap().iter().map(|v| v.as_f64().unwrap() as f32).collect()
        };
        let tokens: Vec<f32> = tokens_of(&model, row).iter().map(|&id| id as f32).collect();
        assert_eq!(tokens, numbers("tokens"));
        let hidden = outputs_of(&model, &state, row as u32);
        close(&hidden[..16], &numbers("first"), "first token");
        close(&hidden[hidden.len() - 384..][..16], &numbers("last"), "last token");
    }
}

/// A file of the shared reference material; `None`, with a message, where it is absent.
fn shared(path: &str) -> Option<Vec<u8>> {
    let root =
        std::env::var_os("RUMORMILL_SHARED").map(std::path::PathBuf::from).unwrap_or_else(|| {
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared")
        });
    let bytes = std::fs::read(root.join(path)).ok();
    if bytes.is_none() {
        println!("skipped: {} is not here", root.join(path).display());
    }
    bytes
}
