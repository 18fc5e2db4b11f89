//! Published models.

use rumormill_data::conversation::Example;

use super::*;

/// The published small model of llama2.c. The expected losses are those of its README.
#[test]
#[ignore = "data: needs the reference data"]
fn stories_has_its_golden_losses() {
    let root = PathBuf::from(std::env::var_os("RUMORMILL_SHARED").expect("the reference data"));
    let [model_bytes, tokens] = ["stories260K.bin", "tok512.bin"]
        .map(|name| std::fs::read(root.join("data/stories260k").join(name)).expect(name));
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
#[ignore = "tools: needs the weights of MiniLM"]
fn minilm_agrees_with_pytorch() {
    let path = PathBuf::from(std::env::var_os("RUMORMILL_MINILM").expect("the folder of MiniLM"));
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

/// `RUMORMILL_TEMPLATES` must name the folder `chat_templates` of the Python package `trl`.
#[test]
#[ignore = "tools: needs transformers, and the published chat templates"]
fn published_templates_give_the_tokens_of_transformers_and_only_answers_count() {
    #[derive(serde::Deserialize)]
    struct Expected {
        ids: Vec<u32>,
        weights: Vec<f32>,
    }
    let out = tempfile::tempdir().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/published_templates.py");
    let templates = std::env::var_os("RUMORMILL_TEMPLATES").expect("the folder of the templates");
    let mut python = std::process::Command::new("python");
    assert!(python.arg(script).arg(templates).arg(out.path()).status().unwrap().success());
    let folders: Vec<PathBuf> =
        out.path().read_dir().unwrap().map(|it| it.unwrap().path()).collect();
    assert_eq!(folders.len(), 13);
    let mut wrong = Vec::new();
    for folder in folders {
        let text = |name| std::fs::read_to_string(folder.join(name)).unwrap();
        let look = |path: &Path| std::fs::read(path).map(Found::bytes);
        let conversations = Conversations {
            template: ChatTemplate::from_folder(&folder, &look).unwrap(),
            tokenizer: Tokenizer::from_json(text("tokenizer.json").as_bytes(), 1000).unwrap(),
            end: None,
            tokens: 10_000,
        };
        let rumormill_data::Features::Text(rows) = talks(&text("rows.jsonl"), true).test.features
        else {
            panic!("conversations are texts");
        };
        conversations.check_calls(&rows).unwrap();
        let found = conversations.encode(&rows).unwrap();
        let expected: Vec<Expected> = serde_json::from_str(&text("expected.json")).unwrap();
        assert_eq!(rows.len(), expected.len());
        for (row, Expected { ids, weights }) in expected.iter().enumerate() {
            if *found.sequences[row] != **ids || *found.weights[row] != **weights {
                let pieces = conversations.pieces(&Example::from_row(&rows[row]).unwrap());
                wrong.push(format!("{}, row {row}: {pieces:?}", folder.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
