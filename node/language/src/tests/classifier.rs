//! Exported classifiers in use.

use super::*;

#[test]
fn an_exported_classifier_has_the_probabilities_of_the_trained_one() {
    for (model_type, prefix, settings) in [
        ("bert", "bert.", ""),
        ("llama", "model.", ";template={} it was"),
        ("qwen2", "model.", ";lora=2"),
    ] {
        let files = folder_files(model_type, prefix);
        let spec = format!("classify{settings};labels=pos:good,neg:bad;tokens=22");
        let (model, mut state) = joined(&files, &spec, &dataset(ROWS)).unwrap();
        step(&mut state, 0.05);
        let folder = read(&exported(&files, &model, &state), "m").unwrap();
        let trained =
            Trained { model: spec, labels: vec!["neg".into(), "pos".into()], ..Trained::default() };
        let (texts, labels): (Vec<String>, Vec<&str>) = ROWS
            .lines()
            .map(|row| row.split_once('\t').unwrap())
            .map(|(text, label)| (text.to_owned(), label))
            .unzip();
        let probabilities = trained.probabilities(&folder, texts).unwrap();
        let of_label = probabilities.iter().zip(&labels).map(|(classes, label)| {
            assert!((classes.iter().sum::<f32>() - 1.0).abs() < 1e-5);
            -f64::from(classes[usize::from(*label == "pos")]).ln()
        });
        let (loss, count) = (of_label.sum::<f64>(), labels.len() as f64);
        let expected = model.quality(&state, Split::Test, &mut Scratch::default()).loss;
        assert!((loss / count - expected).abs() < ROUNDING, "{model_type}: {loss} {expected}");
        let other = Trained { labels: vec!["a".into(), "b".into()], ..trained };
        assert!(other.probabilities(&folder, vec!["good".into()]).is_err());
    }
}
