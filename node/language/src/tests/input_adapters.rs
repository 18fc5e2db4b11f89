//! Adapters along the inputs of a decoder's upper layers.

use super::*;

const SPEC: &str = "classify;labels=pos:good,neg:bad;tokens=22";

fn adapted(files: &Files, directions: &str) -> Result<(LanguageModel, State), LanguageError> {
    joined(files, &format!("{SPEC};adapters={directions}"), &dataset(ROWS))
}

#[test]
fn only_their_free_sides_are_trained_and_an_export_has_their_loss() {
    for model_type in ["llama", "qwen2", "opt"] {
        let files = usual_files(model_type);
        let (model, mut state) = adapted(&files, "").unwrap();
        let names = Vec::from_iter(model.tensors().into_iter().map(|tensor| tensor.name));
        let is_free_side = |name: &String| name.contains(".1.") && name.contains("lora_B");
        assert!(names.len() == 2 && names.iter().all(is_free_side), "{names:?}");
        let (plain, base) = joined(&files, SPEC, &dataset(ROWS)).unwrap();
        let before = held_out_loss(&plain, &base);
        assert!((held_out_loss(&model, &state) - before).abs() < ROUNDING, "{model_type}");

        step(&mut state, 0.3);
        let after = held_out_loss(&model, &state);
        assert!((after - before).abs() > 0.01, "{model_type}: {before} {after}");
        let adapters = model.spec().input_adapters.as_ref().unwrap();
        let whole = with_fixed_sides(&read(&files, "m").unwrap(), adapters, &state).unwrap();
        let exported = exported_with(&files, None, &whole);
        let (merged, base) = joined(&exported, SPEC, &dataset(ROWS)).unwrap();
        assert!((held_out_loss(&merged, &base) - after).abs() < 1e-3, "{model_type}");
    }
}

#[test]
fn members_with_other_rows_take_the_directions_of_the_run() {
    let files = usual_files("llama");
    let (creator, _) = adapted(&files, "").unwrap();
    let others = dataset("it was bad\tneg\ngood good\tpos\n");
    let (member, _) = joined(&files, &creator.spec().to_string(), &others).unwrap();
    assert_eq!(member.fixed_hash(), creator.fixed_hash());
    let (stranger, _) = joined(&files, &format!("{SPEC};adapters="), &others).unwrap();
    assert_ne!(stranger.fixed_hash(), creator.fixed_hash());
}

#[test]
fn foreign_directions_and_encoders_are_refused() {
    let refusal = |model_type, directions| {
        adapted(&usual_files(model_type), directions).err().unwrap().to_string()
    };
    assert!(refusal("llama", "3c007f,3c007f").contains("--weights"));
    assert!(refusal("bert", "").contains("only for a decoder"));
}
