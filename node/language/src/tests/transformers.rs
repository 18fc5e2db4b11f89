//! Small models whose losses are compared with those of transformers. `losses.py` made the expected losses.

use super::*;

/// Compares the loss of held-out texts with that of transformers for the same folder. If `RUMORMILL_MODELS` names a
/// folder, writes the model there instead, for `losses.py`.
fn compare_with_transformers(name: &str, files: &Files, model: &LanguageModel, state: &State) {
    let loss = held_out_loss(model, state);
    if let Some(folder) = write_for_python(name, files) {
        let rows: Vec<Vec<u32>> = (0..4).map(|row| tokens_of(model, row)).collect();
        let texts = match files.contains_key(Path::new("m/mean_classifier.py")) {
            true => json!({ "rows": rows, "labels": [1, 0, 0, 1] }),
            false => json!({ "rows": rows }),
        };
        std::fs::write(folder.join("texts.json"), texts.to_string()).unwrap();
        return;
    }
    let golden: Value = serde_json::from_str(include_str!("losses.json")).unwrap();
    let expected = golden[name].as_f64().unwrap();
    assert!((loss - expected).abs() < 1e-5, "{name}: {loss}, not {expected}");
}

#[test]
fn rotary_angles_are_those_of_transformers() {
    let base = r#"{ "rope_theta": 1e6, "rope_type": "default" }"#;
    let linear = r#"{ "rope_theta": 1e4, "rope_type": "linear", "factor": 4.0 }"#;
    let llama3 = r#"{ "rope_type": "llama3", "factor": 8.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0,
        "original_max_position_embeddings": 16 }"#;
    for (name, rope) in [
        ("base-old-form", r#""rope_theta": 1e6"#.to_owned()),
        ("base-new-form", format!(r#""rope_parameters": {base}"#)),
        (
            "base-resaved",
            format!(r#""rope_scaling": null, "rope_theta": 1e4, "rope_parameters": {base}"#),
        ),
        ("linear-new-form", format!(r#""rope_scaling": null, "rope_parameters": {linear}"#)),
        ("llama3-old-form", format!(r#""rope_theta": 5e5, "rope_scaling": {llama3}"#)),
    ] {
        let mut files = folder_files("llama", "model.");
        let mut settings = config("llama");
        settings.as_object_mut().unwrap().remove("rope_theta");
        let rope: Value = serde_json::from_str(&format!("{{{rope}}}")).unwrap();
        settings.as_object_mut().unwrap().extend(rope.as_object().unwrap().clone());
        files.insert("m/config.json".into(), settings.to_string().into_bytes());
        let (model, state) = joined(&files, "causal", &dataset(ROWS)).unwrap();
        compare_with_transformers(name, &files, &model, &state);
    }
}

#[test]
fn decoders_have_the_losses_of_transformers() {
    for (model_type, prefix) in
        [("mistral", "model."), ("qwen2", "model."), ("qwen3", "model."), ("opt", "model.decoder.")]
    {
        let files = folder_files(model_type, prefix);
        let (model, state) = joined(&files, "causal", &dataset(ROWS)).unwrap();
        compare_with_transformers(model_type, &files, &model, &state);
    }
}

#[test]
fn transformers_computes_the_losses_of_an_exported_decoder() {
    for (name, settings) in [("opt-tuned", "causal"), ("opt-lora", "causal;lora=2")] {
        let files = folder_files("opt", "model.decoder.");
        let (model, mut state) = joined(&files, settings, &dataset(ROWS)).unwrap();
        step(&mut state, 0.05);
        compare_with_transformers(name, &exported(&files, &model, &state), &model, &state);
    }
}

#[test]
fn transformers_computes_the_classes_of_an_export() {
    for (name, prefix, settings) in [
        ("bert", "", ""),
        ("bert-linear", "bert.", "head=linear;"),
        ("bert-frozen-head", "bert.", "train=bert.encoder.layer.1.*;"),
        ("bert-head-only", "", "train=classifier.*;"),
        ("roberta-prototype", "roberta.", "head=prototype;"),
        ("distilbert-lora", "distilbert.", "lora=2;"),
        ("distilbert-linear", "", "head=linear;"),
        ("modernbert", "model.", ""),
        ("modernbert-lora", "", "lora=2;"),
        ("modernbert-cls", "model.", "head=linear;"),
    ] {
        let (model_type, _) = name.split_once('-').unwrap_or((name, ""));
        let model_type = if name == "modernbert-cls" { name } else { model_type };
        let mut files = folder_files(model_type, prefix);
        let mut settings_of_model = config(model_type);
        // No text has this token. RoBERTa's positions do not count it.
        settings_of_model["pad_token_id"] = json!(2);
        files.insert("m/config.json".into(), settings_of_model.to_string().into_bytes());
        let spec = format!("classify;{settings}labels=pos:good,neg:bad;tokens=22");
        let (model, mut state) = joined(&files, &spec, &dataset(ROWS)).unwrap();
        step(&mut state, 0.05);
        let files = exported(&files, &model, &state);
        compare_with_transformers(name, &files, &model, &state);
        // Training continues from the same classifier.
        let (again, start) = joined(&files, &spec, &dataset(ROWS)).unwrap();
        let losses = [held_out_loss(&model, &state), held_out_loss(&again, &start)];
        assert!((losses[0] - losses[1]).abs() < ROUNDING, "{name}: {losses:?}");
        assert!(again.notes().len() == 1, "{:?}", again.notes());
    }
}

/// Classifiers of other programs have the same names, but compute differently.
#[test]
fn a_classifier_of_another_program_or_for_other_labels_is_not_taken() {
    let plain = folder_files("bert", "bert.");
    let spec = "classify;head=linear;tokens=24";
    let mut files = plain.clone();
    let mut named = weights(&config("bert"), "bert.");
    named.push(("classifier.weight".into(), vec![3, 16], vec![0.5; 48]));
    named.push(("classifier.bias".into(), vec![3], vec![0.5; 3]));
    files.insert("m/model.safetensors".into(), safetensors(&named));
    let (model, mut state) = joined(&files, spec, &dataset(ROWS)).unwrap();

    assert!((held_out_loss(&model, &state) - 2f64.ln()).abs() < 1e-6);
    assert!(model.notes()[1].contains("not made by rumormill"), "{:?}", model.notes());
    step(&mut state, 0.05);
    let files = exported(&files, &model, &state);
    // transformers would take these for its own.
    assert!(read(&files, "m").unwrap().names().all(|name| !name.starts_with("classifier")));
    let other = dataset(&ROWS.replace("neg", "bad"));
    let (model, state) = joined(&files, spec, &other).unwrap();
    assert!((held_out_loss(&model, &state) - 2f64.ln()).abs() < 1e-6);
    assert!(model.notes()[1].contains("labels neg, pos"), "{:?}", model.notes());
    assert_eq!(joined(&plain, spec, &other).unwrap().0.notes().len(), 1);
}
