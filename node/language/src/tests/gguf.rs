//! GGUF files that other programs wrote, with their values, tokens and losses. `gguf_files.py` made them.

use std::ops::ControlFlow;

use super::*;
use crate::chat_template::ChatTemplate;
use crate::gguf::{Gguf, Value as Known};
use crate::packed::Packed;

const LLAMA: &[u8] = include_bytes!("gguf/llama.gguf");
const QWEN2: &[u8] = include_bytes!("gguf/qwen2.gguf");

fn golden() -> Value {
    serde_json::from_str(include_str!("gguf/golden.json")).unwrap()
}

fn file(bytes: &[u8]) -> Files {
    [("m".into(), bytes.to_vec())].into()
}

/// The first text of the golden values, several times.
fn texts() -> Dataset {
    let text = golden()["texts"][0].as_str().unwrap().to_owned();
    dataset(&format!("{text}\ta\n{text}\tb\n"))
}

fn matrix(file: &[u8], gguf: &Gguf, name: &str) -> Packed {
    let stored = &gguf.tensors[name];
    let bytes = &file[stored.range.start as usize..stored.range.end as usize];
    Packed::new(stored.dtype, (stored.shape[0], stored.shape[1]), bytes).unwrap()
}

fn wide(matrix: &Packed) -> Vec<f32> {
    let mut values = vec![0.0; matrix.len()];
    matrix.widen(&mut values);
    values
}

#[test]
fn values_of_all_types_are_those_of_the_gguf_package() {
    let file = include_bytes!("gguf/types.gguf");
    let gguf = Gguf::read(&mut io::Cursor::new(file)).unwrap();
    let types: Vec<&String> = gguf.tensors.keys().filter(|name| !name.ends_with("wide")).collect();
    assert_eq!(types.len(), 12);
    for name in types {
        let own = wide(&matrix(file, &gguf, name));
        let expected = wide(&matrix(file, &gguf, &format!("{name}.wide")));
        for (own, expected) in own.iter().zip(&expected) {
            assert!((own - expected).abs() <= 1e-6 * expected.abs(), "{name}: {own} {expected}");
        }
    }
}

#[test]
fn tokens_are_those_of_llama_cpp() {
    let golden = golden();
    let texts: Vec<String> = serde_json::from_value(golden["texts"].clone()).unwrap();
    for (pre, expected) in golden["tokens"].as_object().unwrap() {
        let mut gguf = Gguf::read(&mut io::Cursor::new(if pre == "llama" { LLAMA } else { QWEN2 }));
        let gguf = gguf.as_mut().unwrap();
        gguf.values.insert("tokenizer.ggml.pre".into(), Known::Text(pre.clone()));
        let text = crate::gguf::tokenizer::tokenizer_json(gguf).unwrap();
        let tokenizer = Tokenizer::from_json(text.as_bytes(), 1 << 20).unwrap();
        let tokens = tokenizer.encode(&texts, 64).unwrap();
        for ((text, own), expected) in texts.iter().zip(tokens).zip(expected.as_array().unwrap()) {
            assert_eq!(json!(own.0), *expected, "{pre}: {text:?}");
        }
    }
}

/// Packed weights are widened before they are used. Trained ones are widened once.
#[test]
fn losses_are_those_of_transformers_whatever_is_trained() {
    for (name, bytes) in [("llama", LLAMA), ("qwen2", QWEN2)] {
        let expected = golden()[name].as_f64().unwrap();
        for trained in ["lora=2;", "train=model.layers.1.*;", "train=.*norm.*;", ""] {
            let spec = format!("causal;{trained}tokens=24");
            let (model, state) = joined(&file(bytes), &spec, &texts()).unwrap();
            let mut scratch = Scratch::default();
            let quality = model.quality(&state, Split::Test, &mut scratch);
            let probed = model.losses(&state, &[None, None], &[0, 1], &mut scratch);
            let mut grads = vec![0.0; state.layout().dim()];
            let passed_back = model.grads(&state, &[1], &mut grads, &mut scratch);
            for loss in [quality.loss, probed[0], probed[1], passed_back] {
                assert!((loss - expected).abs() < 1e-4, "{name} {trained}: {loss}, not {expected}");
            }
        }
    }
}

/// The folder that an export writes for a GGUF file.
fn folder_of(bytes: &[u8]) -> Files {
    let folder = read(&file(bytes), "m").unwrap();
    let (_, state) =
        joined(&file(bytes), "causal;train=model.norm.weight;tokens=24", &texts()).unwrap();
    let mut weights = Vec::new();
    export(&folder, None, &state, &mut weights).unwrap();
    let texts = folder.texts.iter().map(|(name, text)| (*name, text.clone().into_bytes()));
    let files = texts.chain([("model.safetensors", weights)]);
    files.map(|(name, bytes)| (Path::new("m").join(name), bytes)).collect()
}

#[test]
fn packed_and_wide_weights_give_the_same_grads() {
    for (name, bytes) in [("llama", LLAMA), ("qwen2", QWEN2)] {
        for spec in ["causal;lora=2;tokens=24", "classify;lora=2;labels=a:a,b:the;tokens=24"] {
            let grads = [file(bytes), folder_of(bytes)].map(|files| {
                let (model, mut state) = joined(&files, spec, &texts()).unwrap();
                step(&mut state, 0.05);
                let mut grads = vec![0.0; state.layout().dim()];
                model.grads(&state, &[0, 1], &mut grads, &mut Scratch::default());
                grads
            });
            assert!(grads[0].iter().any(|grad| grad.abs() > 1e-3), "{name} {spec}");
            close(&grads[0], &grads[1], &format!("{name} {spec}"));
        }
    }
}

#[test]
fn adapters_leave_as_files_of_peft_and_of_llama_cpp() {
    let folder = read(&file(LLAMA), "m").unwrap();
    let (_, mut state) = joined(&file(LLAMA), "causal;lora=2;tokens=24", &texts()).unwrap();
    step(&mut state, 0.05);
    let files: BTreeMap<_, _> =
        adapter_files(&folder, &state, "tiny").unwrap().into_iter().collect();
    let config: Value = serde_json::from_slice(&files["adapter_config.json"]).unwrap();
    assert_eq!(config["base_model_name_or_path"], "tiny");
    assert_eq!((&config["r"], &config["lora_alpha"]), (&json!(2), &json!(4.0)));
    let of_layer =
        |layer| ["q", "v"].map(|part| format!("model.layers.{layer}.self_attn.{part}_proj"));
    let modules = [0, 1].map(of_layer).concat();
    assert_eq!(config["target_modules"], json!(modules));
    let weights =
        safetensors::SafeTensors::deserialize(&files["adapter_model.safetensors"]).unwrap();
    let name = "base_model.model.model.layers.1.self_attn.q_proj.lora_B.weight";
    let values = weights.tensor(name).unwrap().data().as_chunks::<4>().0;
    let values: Vec<f32> = values.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect();
    let lora = &files["adapter.gguf"];
    let gguf = Gguf::read(&mut io::Cursor::new(lora)).unwrap();
    assert_eq!(gguf.text("general.type"), Some("adapter"));
    assert_eq!(gguf.number("adapter.lora.alpha"), Some(4.0));
    assert_eq!(gguf.tensors["blk.1.attn_v.weight.lora_a"].shape, [2, 32]);
    let turned = matrix(lora, &gguf, "blk.1.attn_q.weight.lora_b");
    assert_eq!((gguf.tensors.len(), turned.shape()), (8, (32, 2)));
    // A head has eight rows. Row 4 of the first one is the partner of row 0.
    assert_eq!(wide(&turned)[..4], [&values[..2], &values[8..10]].concat());
    let (_, all) = joined(&file(LLAMA), "causal;tokens=24", &texts()).unwrap();
    assert!(adapter_files(&folder, &all, "tiny").unwrap().is_empty());
}

/// The text after the adapters were read from their files is the text of the state itself.
#[test]
fn adapters_are_read_back() {
    let folder = read(&file(LLAMA), "m").unwrap();
    let (_, mut state) = joined(&file(LLAMA), "causal;lora=2;tokens=24", &texts()).unwrap();
    step(&mut state, 3.0);
    let files = adapter_files(&folder, &state, "tiny").unwrap().into_iter();
    let files: Files = files.map(|(name, bytes)| (Path::new("a").join(name), bytes)).collect();
    let look = |path: &Path| match files.get(path) {
        Some(bytes) => Ok(Found::bytes(bytes.clone())),
        None => Err(io::ErrorKind::NotFound.into()),
    };
    let write = |generator: &Generator| {
        let sampling = Sampling { max_tokens: 8, ..Sampling::default() };
        let all = generator.generate(&[vec![3, 4, 5]], &sampling, |_| ControlFlow::Continue(()));
        all.unwrap()[0].tokens.clone()
    };
    let [mut plain, mut trained] = [(); 2].map(|()| Generator::new(&folder).unwrap());
    trained.set(&state, None);
    assert_ne!(write(&plain), write(&trained));
    plain.adapt(Path::new("a"), &look).unwrap();
    assert_eq!(write(&plain), write(&trained));
    let mut other = Generator::new(&read(&file(QWEN2), "m").unwrap()).unwrap();
    let error = other.adapt(Path::new("nowhere"), &look).unwrap_err().to_string();
    assert!(error.contains("adapter_config"), "{error}");
}

#[test]
fn a_chat_template_is_kept() {
    let folder = read(&file(LLAMA), "m").unwrap();
    let template = ChatTemplate::from_folder(&folder.path, &|path| folder.look(path)).unwrap();
    assert_eq!(template.unwrap().source(), "{{ messages[0].content }}");
    let (name, text) = &folder.texts[2];
    assert!(*name == "tokenizer_config.json" && text.contains("messages[0].content"), "{text}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn a_damaged_file_is_refused_or_read_but_never_a_panic() {
    let gguf = Gguf::read(&mut io::Cursor::new(LLAMA)).unwrap();
    let header = gguf.tensors.values().map(|stored| stored.range.start).min().unwrap() as usize;
    let end = gguf.tensors.values().map(|stored| stored.range.end).max().unwrap() as usize;
    let data = texts();
    let check = |bytes: &[u8]| joined(&file(bytes), "causal;lora=2;tokens=24", &data).map(|_| ());
    for len in (0..header).step_by(97).chain([end - 1]) {
        assert!(check(&LLAMA[..len]).is_err(), "cut at {len}");
    }
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 8, 0);
    let mut refused = 0;
    for round in 0..600 {
        let mut bytes = LLAMA.to_vec();
        // Half of the changes hit the first keys and the list of tensors, where the sizes are.
        let from = if round % 4 == 0 { header - 1600 } else { 0 };
        let to = if round % 4 == 1 { 1400 } else { header };
        for _ in 0..=round % 3 {
            let offset = from + rng.index((to - from) as u32) as usize;
            bytes[offset] = rng.next_u32() as u8;
        }
        refused += usize::from(check(&bytes).is_err());
    }
    assert!((100..600).contains(&refused), "{refused}");
}

#[test]
fn a_file_that_is_not_supported_says_what_helps() {
    let changed = |key: &str, value: Known| {
        let mut gguf = Gguf::read(&mut io::Cursor::new(LLAMA)).unwrap();
        gguf.values.insert(key.into(), value);
        let config = crate::gguf::config::config_json(&gguf, None);
        config.and_then(|_| crate::gguf::tokenizer::tokenizer_json(&gguf)).unwrap_err()
    };
    let text = |text: &str| Known::Text(text.into());
    for (key, value, says) in [
        ("general.architecture", text("gemma3"), "supported are llama, qwen2, qwen3"),
        ("general.type", text("adapter"), "whole model"),
        ("split.count", Known::Number(3.0), "llama-gguf-split --merge"),
        ("llama.block_count", text("two"), "llama.block_count"),
        ("tokenizer.ggml.model", text("t5"), "\"t5\""),
    ] {
        let error = changed(key, value);
        assert!(error.contains(says), "{key}: {error}");
    }
    let mut bytes = LLAMA.to_vec();
    let name = b"blk.0.attn_k.weight";
    let offset = bytes.windows(name.len()).position(|own| own == name).unwrap() + name.len();
    // Behind the name come the number of extents, two extents, and the type.
    bytes[offset + 20] = 23;
    let error = read(&file(&bytes), "m").err().unwrap().to_string();
    assert!(error.contains("blk.0.attn_k.weight has number type 23") && error.contains("Q4_K"));
    assert!(Gguf::read(&mut io::Cursor::new(&bytes[..offset])).is_err());
}
