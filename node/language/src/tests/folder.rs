//! Reading and writing model folders.

use super::*;

#[test]
fn tuned_weights_survive_export_under_the_folders_names() {
    let mut files = folder_files("roberta", "roberta.");
    // The folder contains adapters that are not trained.
    let mut named = weights(&config("roberta"), "roberta.");
    let adapter = "roberta.encoder.layer.0.attention.self.query";
    for part in ["lora_A", "lora_B"] {
        named.push((format!("{adapter}.{part}.weight"), vec![2, 2], vec![0.5; 4]));
    }
    files.insert("m/model.safetensors".into(), safetensors(&named));
    let spec = format!("classify;train=.*layer.1.*|classifier.*;{WORDS}");
    let (tuned, mut state) = joined(&files, &spec, &dataset(ROWS)).unwrap();
    step(&mut state, 0.03);
    let exported = exported(&files, &tuned, &state);
    let names = |folder: &Folder| folder.names().map(str::to_owned).collect::<Vec<_>>();
    let mut expected = names(&read(&files, "m").unwrap());
    expected.extend(["bias", "weight"].map(|part| format!("roberta.mean_classifier.{part}")));
    expected.sort();
    assert_eq!(names(&read(&exported, "m").unwrap()), expected);
    let (again, base) = joined(&exported, &spec, &dataset(ROWS)).unwrap();
    let mut scratch = Scratch::default();
    let losses =
        [(&tuned, &state), (&again, &base)].map(|(m, s)| m.quality(s, Split::Test, &mut scratch));
    assert!((losses[0].loss - losses[1].loss).abs() < 1e-6, "{losses:?}");
}

#[test]
fn weights_that_are_not_trained_count_in_the_identity() {
    let files = folder_files("bert", "");
    let hash = |files: &Files, train: &str| {
        let (model, state) = classifier(files, &format!("train={train};"));
        (model.fixed_hash().unwrap(), state.hash())
    };
    let mut other = weights(&config("bert"), "");
    other[0].2[5] += 0.25;
    let mut changed = files.clone();
    changed.insert("m/model.safetensors".into(), safetensors(&other));
    let (frozen, trained) = (hash(&files, "classifier.*"), hash(&changed, "classifier.*"));
    assert!(frozen.0 != trained.0 && frozen.1 == trained.1);
    assert_ne!(hash(&files, ".*").1, hash(&changed, ".*").1);
}

#[test]
fn labels_can_be_flipped() {
    let files = folder_files("bert", "");
    let (model, state) = classifier(&files, "");
    let flipped = model.with_flipped_labels().unwrap();
    let quality =
        |model: &dyn Objective, split| model.quality(&state, split, &mut Scratch::default());
    let honest = quality(&model, Split::Train);
    assert!((quality(&*flipped, Split::Train).accuracy + honest.accuracy - 1.0).abs() < 1e-9);
    assert_eq!(quality(&*flipped, Split::Test), quality(&model, Split::Test));
}

#[test]
fn a_model_in_shards_is_the_model_in_one_file() {
    let mut files = folder_files("llama", "model.");
    let spec = format!("classify;{WORDS}");
    let whole = joined(&files, &spec, &dataset(ROWS)).unwrap().1.hash();
    files.remove(Path::new("m/model.safetensors"));
    let all = weights(&config("llama"), "model.");
    let (a, b) = all.split_at(5);
    let map: serde_json::Map<String, Value> =
        (a.iter().map(|t| (t.0.clone(), json!("a.safetensors"))))
            .chain(b.iter().map(|t| (t.0.clone(), json!("b.safetensors"))))
            .collect();
    let index = json!({ "weight_map": map }).to_string().into_bytes();
    files.insert("m/model.safetensors.index.json".into(), index);
    files.insert("m/a.safetensors".into(), safetensors(&a.to_vec()));
    let error = joined(&files, &spec, &dataset(ROWS)).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("m has no b.safetensors") && error.contains("index"), "{error}");
    files.insert("m/b.safetensors".into(), safetensors(&b.to_vec()));
    assert_eq!(joined(&files, &spec, &dataset(ROWS)).unwrap().1.hash(), whole);
}

#[test]
fn wrong_folders_are_refused_with_what_is_wrong_and_what_helps() {
    let files = folder_files("bert", "");
    let error = |name: &str, bytes: Option<&[u8]>| {
        let mut files = files.clone();
        match bytes {
            Some(bytes) => files.insert(PathBuf::from("m").join(name), bytes.to_vec()),
            None => files.remove(&PathBuf::from("m").join(name)),
        };
        let loaded = joined(&files, &format!("classify;{WORDS}"), &dataset(ROWS));
        loaded.map(|_| ()).unwrap_err().to_string()
    };
    let mut missing = weights(&config("bert"), "");
    let named = missing.remove(7).0;
    let missing = safetensors(&missing);
    let mut narrow = weights(&config("bert"), "");
    narrow[7].1.push(1);
    let narrow = safetensors(&narrow);
    for (name, bytes, says) in [
        ("config.json", None, vec!["m has no config.json", "tokenizer.json"]),
        ("tokenizer.json", None, vec!["m has no tokenizer.json"]),
        ("model.safetensors", None, vec!["m has no model.safetensors", "shards"]),
        (
            "config.json",
            Some(&b"{\"model_type\": \"t5\"}"[..]),
            vec!["t5", "supported are bert", "qwen2"],
        ),
        ("tokenizer.json", Some(b"{}"), vec!["m/tokenizer.json"]),
        ("model.safetensors", Some(b"garbage"), vec!["m/model.safetensors"]),
        ("model.safetensors", Some(&missing), vec![&named, "bert"]),
        ("model.safetensors", Some(&narrow), vec![&named, "config.json makes it"]),
    ] {
        let error = error(name, bytes);
        assert!(says.iter().all(|part| error.contains(part)), "{name}: {error}");
    }
    let mut pickled = files.clone();
    pickled.remove(Path::new("m/model.safetensors"));
    pickled.insert("m/pytorch_model.bin".into(), vec![1]);
    let error = read(&pickled, "m").map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("safe_serialization"), "{error}");
}

#[test]
fn files_cut_off_anywhere_are_errors() {
    let files = folder_files("llama", "model.");
    let whole = &files[Path::new("m/model.safetensors")];
    for len in (0..whole.len()).step_by(97) {
        let mut files = files.clone();
        files.insert("m/model.safetensors".into(), whole[..len].to_vec());
        assert!(read(&files, "m").is_err(), "{len}");
    }
}

#[test]
fn settings_that_do_not_fit_the_model_or_the_data_are_refused() {
    let (bert, llama) = (folder_files("bert", ""), folder_files("llama", "model."));
    let numbers = dataset("a good film\t1\nit was bad\t0\n");
    let passages = passages();
    let rows = dataset(ROWS);
    for (files, spec, data, says) in [
        (&bert, "classify;tokens=27", &rows, "at most 26"),
        (&bert, "classify;tokens=128", &rows, "at most 26"),
        (&bert, "classify;tokens=9;train=nothing", &rows, "matches the whole name of no tensor"),
        (&bert, "classify;tokens=9;train=(", &rows, "no regular expression"),
        (&bert, "classify;tokens=9;labels=pos:good", &rows, "no word for label \"neg\""),
        (&bert, "classify;tokens=9;labels=pos:good,neg:bad,x:it", &rows, "\"x\", which no row has"),
        (&bert, "classify;tokens=9", &numbers, "--labels 0:WORD"),
        (&bert, "causal;tokens=9", &passages, "does not predict the next token"),
        (&bert, "classify;tokens=9", &passages, "--task causal"),
        (&llama, "classify;tokens=9;labels=pos:very good,neg:very bad", &rows, "same token"),
        (&llama, "classify;tokens=2;template={} it was;labels=pos:good,neg:bad", &rows, "no room"),
        (&bert, "classify;tokens=2;labels=pos:good,neg:bad", &rows, "adds 2 marks"),
    ] {
        let error = joined(files, spec, data).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains(says), "{spec}: {error}");
    }
    assert!(joined(&bert, "classify;tokens=9;head=linear", &numbers).is_ok());
    // The default is no more than the model can read.
    let long = dataset(&format!("{ROWS}{}\tpos\n", "good ".repeat(40)));
    let (model, _) = joined(&bert, "classify;labels=pos:good,neg:bad", &long).unwrap();
    assert_eq!(tokens_of(&model, 4).len(), 26);
}

/// Tokenizers often have added tokens, such as a mark for padding, for which the model has no embedding.
#[test]
fn tokens_without_an_embedding_matter_only_where_a_text_or_a_label_has_them() {
    for model_type in ["bert", "llama"] {
        let mut files = usual_files(model_type);
        let read = |files: &Files, rows: &str, good: &str| {
            let spec = format!("classify;tokens=24;labels=pos:{good},neg:bad");
            let (model, state) = joined(files, &spec, &dataset(rows)).map_err(|e| e.to_string())?;
            Ok(model.quality(&state, Split::Test, &mut Scratch::default()))
        };
        let plain: Result<_, String> = read(&files, ROWS, "good");
        let mut json = tokenizer(model_type == "bert");
        json["model"]["vocab"]["extra"] = json!(VOCABULARY);
        files.insert("m/tokenizer.json".into(), json.to_string().into_bytes());
        assert_eq!(read(&files, ROWS, "good"), plain, "{model_type}");
        for (rows, good) in [("an extra film\tpos\nbad\tneg\n", "good"), (ROWS, "extra")] {
            let error = read(&files, rows, good).unwrap_err();
            assert!(
                error.contains("token 24 (\"extra\")") && error.contains("24 tokens"),
                "{error}"
            );
        }
    }
}

/// ModernBERT's tokenizer joins pairs of bytes, and puts marks around a text. A space belongs to the word after it. The
/// expected tokens are those of Python's tokenizers 0.23 for this file.
#[test]
fn a_byte_level_tokenizer_with_marks_is_read() {
    let mut files = folder_files("modernbert", "model.");
    let mut json = tokenizer(true);
    json["pre_tokenizer"] = json!({
        "type": "ByteLevel", "add_prefix_space": false, "trim_offsets": true, "use_regex": true
    });
    json["model"] = json!({
        "type": "BPE", "merges": [["b", "a"], ["ba", "d"], ["Ġ", "bad"], ["Ã", "©"]],
        "vocab": {
            "[CLS]": 0, "[SEP]": 1, "b": 3, "a": 4, "d": 5, "Ġ": 6, "ba": 7, "bad": 8, "Ġbad": 9, "Ã": 10, "©": 11,
            "Ã©": 12
        }
    });
    files.insert("m/tokenizer.json".into(), json.to_string().into_bytes());
    let data = dataset("bad bad a\tpos\nbé\tneg\n");
    let (model, _) = joined(&files, "classify;head=linear", &data).unwrap();
    assert_eq!(
        [0, 1].map(|row| tokens_of(&model, row)),
        [vec![0, 8, 9, 6, 4, 1], vec![0, 3, 12, 1]]
    );
}

/// The tokenizer's file gives marks as numbers, which may lie outside its vocabulary.
#[test]
fn marks_beyond_the_vocabulary_are_refused() {
    let mut files = folder_files("bert", "");
    let mut json = tokenizer(true);
    json["post_processor"]["special_tokens"]["[SEP]"]["ids"] = json!([4_000_000]);
    files.insert("m/tokenizer.json".into(), json.to_string().into_bytes());
    let error = joined(&files, &format!("classify;{WORDS}"), &dataset(ROWS));
    let error = error.map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("token 4000000"), "{error}");
}

#[test]
fn long_texts_are_cut_and_counted_and_keep_the_templates_end() {
    let files = folder_files("llama", "model.");
    let spec = "classify;tokens=6;template=a {} it was;labels=pos:good,neg:bad";
    let (model, _) = joined(&files, spec, &dataset(ROWS)).unwrap();
    assert_eq!(tokens_of(&model, 0), [0, 6, 6, 7, 9, 10]);
    assert_eq!(tokens_of(&model, 2), [0, 6, 3, 9, 10]);
    let notes = model.notes().join("\n");
    assert!(notes.contains("3 of 4 training texts") && notes.contains("longer than 6"), "{notes}");
}
