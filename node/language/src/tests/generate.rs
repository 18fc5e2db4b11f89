//! Completions of small models. `completions.py` made the expected tokens.

use std::ops::ControlFlow;

use super::*;

const PROMPTS: [&[u32]; 3] = [&[0, 6, 7, 4, 5], &[0], &[0, 9, 10, 8, 6, 7, 3, 5, 9, 10]];

fn prompts() -> Vec<Vec<u32>> {
    PROMPTS.map(<[u32]>::to_vec).into()
}

fn tokens_after(generator: &Generator, prompts: &[Vec<u32>], sampling: &Sampling) -> Vec<Vec<u32>> {
    let completions = generator.generate(prompts, sampling, |_| ControlFlow::Continue(())).unwrap();
    completions.into_iter().map(|completion| completion.tokens).collect()
}

fn generator(files: &Files) -> Generator {
    Generator::new(&read(files, "m").unwrap()).unwrap()
}

fn at_most(max_tokens: usize) -> Sampling {
    Sampling { max_tokens, ..Sampling::default() }
}

#[test]
fn completions_are_those_of_transformers() {
    let golden: Value = serde_json::from_str(include_str!("completions.json")).unwrap();
    for model_type in ["llama", "mistral", "qwen2", "qwen3"] {
        let files = folder_files(model_type, "model.");
        if let Some(folder) = write_for_python(model_type, &files) {
            std::fs::write(folder.join("prompts.json"), json!(PROMPTS).to_string()).unwrap();
            continue;
        }
        let expected: Vec<Vec<u32>> = serde_json::from_value(golden[model_type].clone()).unwrap();
        let generator = generator(&files);
        assert_eq!(tokens_after(&generator, &prompts(), &at_most(12)), expected, "{model_type}");
    }
}

/// OPT has learned positions, and other parts in its block than Llama.
#[test]
fn opt_writes_the_token_that_a_training_pass_finds_most_likely() {
    let files = folder_files("opt", "model.");
    let (model, state) = classifier(&files, "");
    for row in 0..4 {
        let logits = outputs_of(&model, &state, row);
        let best = (0..logits.len()).max_by(|a, b| logits[*a].total_cmp(&logits[*b])).unwrap();
        let prompt = [tokens_of(&model, row as usize)];
        let completion = generator(&files)
            .generate(&prompt, &at_most(1), |_| ControlFlow::Continue(()))
            .unwrap()
            .remove(0);
        assert_eq!(completion.end.unwrap_or_else(|| completion.tokens[0]), best as u32);
    }
}

#[test]
fn a_text_has_the_same_tokens_alone_and_in_a_batch() {
    let generator = generator(&folder_files("qwen3", "model."));
    for temperature in [0.0, 1.5] {
        let sampling = Sampling { temperature, top_p: 0.9, seed: 3, ..at_most(9) };
        let batch = tokens_after(&generator, &prompts(), &sampling);
        assert_eq!(tokens_after(&generator, &prompts(), &sampling), batch);
        // The index of a text selects its random numbers.
        assert_eq!(tokens_after(&generator, &prompts()[..1], &sampling)[0], batch[0]);
        if temperature == 0.0 {
            assert_eq!(tokens_after(&generator, &prompts()[2..], &sampling)[0], batch[2]);
        } else {
            let other = Sampling { seed: 4, ..sampling };
            assert_ne!(tokens_after(&generator, &prompts(), &other), batch);
        }
    }
}

/// The next token of a whole text equals the one that follows from kept keys and values.
#[test]
fn kept_keys_change_nothing() {
    for model_type in ["mistral", "opt"] {
        let generator = generator(&folder_files(model_type, "model."));
        let mut text = prompts()[..1].to_vec();
        let all = tokens_after(&generator, &text, &at_most(12)).remove(0);
        for token in all {
            assert_eq!(tokens_after(&generator, &text, &at_most(1)), [[token]]);
            text[0].push(token);
        }
    }
}

#[test]
fn a_state_and_its_adapters_are_taken() {
    for spec in ["causal;lora=2;tokens=24", "causal;tokens=24", "causal;train=.*k_proj.*;tokens=24"]
    {
        let files = folder_files("qwen2", "model.");
        let (model, mut state) = joined(&files, spec, &passages()).unwrap();
        let mut tuned = generator(&files);
        let before = tokens_after(&tuned, &prompts(), &at_most(12));
        tuned.set(&state, None);
        assert_eq!(tokens_after(&tuned, &prompts(), &at_most(12)), before, "{spec}");
        (0..4).for_each(|_| step(&mut state, 0.3));
        tuned.set(&state, None);
        let after = tokens_after(&tuned, &prompts(), &at_most(12));
        assert_ne!(after, before, "{spec}");
        // An export has the adapters in its matrices.
        let merged = generator(&exported(&files, &model, &state));
        assert_eq!(tokens_after(&merged, &prompts(), &at_most(12)), after, "{spec}");
    }
}

#[test]
fn a_completion_ends_where_it_should() {
    let mut files = folder_files("llama", "model.");
    let plain = generator(&files);
    let run = |generator: &Generator, sampling: &Sampling| {
        let (mut shown, mut count) = (String::new(), 0);
        let completions = generator.generate(&prompts()[..1], sampling, |piece| {
            shown.push_str(piece.text);
            count += 1;
            if count == 9 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let completion = completions.unwrap().remove(0);
        assert!(completion.text.starts_with(&shown) && completion.tokens.len() == count);
        completion
    };
    let all = run(&plain, &at_most(12));
    assert_eq!((all.ending, all.tokens.len()), (Ending::Canceled, 9));
    assert_eq!(run(&plain, &at_most(3)).ending, Ending::Length);
    // The model reads 24 tokens.
    let long = vec![vec![3; 22]];
    assert_eq!(tokens_after(&plain, &long, &at_most(12))[0].len(), 2);
    for prompt in [vec![], vec![3; 24], vec![99]] {
        let refused = plain.generate(&[prompt], &at_most(1), |_| ControlFlow::Continue(()));
        assert!(refused.is_err());
    }
    let end = all.tokens.iter().position(|token| !all.tokens[..2].contains(token)).unwrap_or(1);
    let ends = json!({ "eos_token_id": [23, all.tokens[end]] }).to_string();
    files.insert("m/generation_config.json".into(), ends.into_bytes());
    let ended = run(&generator(&files), &at_most(12));
    let first = all.tokens.iter().position(|token| *token == all.tokens[end]).unwrap();
    assert_eq!((ended.ending, &ended.tokens[..]), (Ending::EndOfText, &all.tokens[..first]));
}

/// The tokenizer is that of a model with one token per byte, so that marks and characters are cut into pieces.
#[test]
fn stop_marks_and_characters_of_several_tokens_are_found() {
    let vocabulary = 3 + 256;
    let mut tokenizer = vec![0; 4];
    for token in 0..vocabulary {
        let text = format!("<{token}>");
        tokenizer.extend(0f32.to_le_bytes());
        tokenizer.extend((text.len() as u32).to_le_bytes());
        tokenizer.extend(text.into_bytes());
    }
    let tokenizer = Tokenizer::from_scored(&tokenizer, vocabulary).unwrap();
    let written = |text: &str, stop: &[&str]| {
        let stop = stop.iter().map(|mark| (*mark).to_owned()).collect();
        let sampling = Sampling { stop, ..Sampling::default() };
        let tokens: Vec<u32> = text.bytes().map(|byte| u32::from(byte) + 3).collect();
        let (pieces, text) = crate::generate::pieces(&tokenizer, &tokens, &sampling);
        assert!(text.starts_with(&pieces.concat()));
        (pieces, text)
    };
    assert_eq!(written("né!", &[]), (["n", "", "é", "!"].map(String::from).into(), "né!".into()));
    let (pieces, text) = written("ab<<end>>c", &["x", "<end>"]);
    assert_eq!((&*text, pieces.concat()), ("ab<", "ab<".into()));
    assert_eq!(pieces[..5], ["a", "b", "", "<", ""]);
    assert_eq!(written("a\n\nb", &["\n\n"]).1, "a");
}
