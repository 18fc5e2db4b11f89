//! A linear head on frozen models.

use rumormill_model::direction::Page;
use rumormill_model::objective::PageProbes;

use super::*;

const MODELS: [(&str, &str); 3] = [("bert", "bert."), ("llama", "model."), ("qwen2", "model.")];
const SPEC: &str = "classify;template={} it was;labels=pos:good,neg:bad;tokens=22;probe=";

const TALKS: &str = r#"{"prompt": "it was good", "completion": "a very good film"}
{"prompt": "it was not good", "completion": "bad"}
{"prompt": "a film", "completion": "not very bad"}"#;

fn probe(files: &Files, spec: &str) -> Result<(LinearProbe, State), LanguageError> {
    probe_on(files, spec, &dataset(ROWS))
}

fn probe_on(
    files: &Files,
    spec: &str,
    data: &Dataset,
) -> Result<(LinearProbe, State), LanguageError> {
    let device = rumormill_model::objective::device::Device::Cpu;
    let probe = LinearProbe::new(device, &read(files, "m")?, &spec.parse().unwrap(), data)?;
    let state = State::from_base(probe.tensors(), probe.base(1)).unwrap();
    Ok((probe, state))
}

fn loss(probe: &LinearProbe, state: &State) -> f64 {
    probe.quality(state, Split::Test, &mut Scratch::default()).loss
}

#[test]
fn batched_probes_are_the_losses_at_their_own_weights() {
    let files = folder_files("llama", "model.");
    check_batched_probes(probe(&files, SPEC).unwrap());
    check_batched_probes(probe_on(&files, "chat;probe=", &talks(TALKS, true)).unwrap());
}

fn check_batched_probes((probe, mut state): (LinearProbe, State)) {
    step(&mut state, 0.05);
    let page = Page::new(&RunId([3; 32]), Round(1), 0);
    let probes = PageProbes { page, slots: &[0, 5, 17], batch: &[2, 0, 2], epsilon_log2: -6 };
    let changes = probe.batched_probes().unwrap().loss_changes(&state, probes, 1);
    for (slot, change) in probes.slots.iter().zip(changes) {
        let end = End { direction: &page.direction(*slot as u32), epsilon_log2: -6, plus: true };
        let losses =
            probe.losses(&state, &[None, Some(end)], probes.batch, &mut Scratch::default());
        let plain = losses[1] - losses[0];
        assert!(plain.abs() > 1e-4 && (change - plain).abs() < ROUNDING, "{change} {plain}");
    }
}

#[test]
fn an_export_has_the_classes_of_the_head_and_a_later_run_goes_on_from_it() {
    for (model_type, prefix) in MODELS {
        let files = folder_files(model_type, prefix);
        let (first, mut state) = probe(&files, SPEC).unwrap();
        assert!((loss(&first, &state) - 2f64.ln()).abs() < ROUNDING);
        let zero = state.clone();
        step(&mut state, 0.2);
        let expected = loss(&first, &state);
        assert!((expected - 2f64.ln()).abs() > 0.01, "{model_type}: {expected}");
        for row in 0..dataset(ROWS).train.rows() as u32 {
            // A row's loss is below that of guessing if its class wins. Training must see the same classes.
            let [trained, guessed] = [&state, &zero]
                .map(|state| first.validation_loss(state, &[row], 1, &mut Scratch::default()));
            let one = text_of_row(row as usize);
            let folder = read(&exported_with(&files, first.head().exported(&state), &state), "m");
            let labels = vec!["neg".into(), "pos".into()];
            let found = Trained { model: SPEC.into(), labels, ..Trained::default() }
                .probabilities(&folder.unwrap(), vec![one]);
            let of_label = found.unwrap()[0][usize::from(dataset(ROWS).train.labels[row as usize])];
            assert_eq!(trained < guessed, of_label > 0.5, "{model_type}: row {row}");
        }

        let exported = exported_with(&files, first.head().exported(&state), &state);
        let (plain, plain_state) =
            joined(&exported, &SPEC.replace("probe=", "head=linear"), &dataset(ROWS)).unwrap();
        assert!((held_out_loss(&plain, &plain_state) - expected).abs() < 1e-3, "{model_type}");
        let (later, base) = probe(&exported, SPEC).unwrap();
        assert!((loss(&later, &base) - expected).abs() < 1e-3, "{model_type}");
    }
}

#[test]
fn a_head_for_next_tokens_has_the_losses_of_the_whole_vocabulary() {
    let files = folder_files("llama", "model.");
    for (task, data) in [("causal;tokens=8", passages()), ("chat", talks(TALKS, true))] {
        let (creator, _) = probe_on(&files, &format!("{task};probe="), &data).unwrap();
        // With two tokens, most targets are among the others.
        let mut head = creator.head().measured().clone();
        head.tokens.truncate(2);
        let (probe, mut state) = probe_on(&files, &format!("{task};probe={head}"), &data).unwrap();
        let (whole, base) = joined(&files, task, &data).unwrap();
        let [ours, theirs] = [(&probe as &dyn Objective, &state), (&whole, &base)]
            .map(|(model, state)| model.losses(state, &[None], &[0, 2], &mut Scratch::default()));
        assert!((ours[0] - theirs[0]).abs() < 1e-4, "{task}: {ours:?} {theirs:?}");

        step(&mut state, 0.5);
        let exported = exported_with(&files, probe.head().exported(&state), &state);
        let (tuned, tuned_state) = joined(&exported, task, &data).unwrap();
        let [ours, theirs] = [(&probe as &dyn Objective, &state), (&tuned, &tuned_state)]
            .map(|(model, state)| model.quality(state, Split::Test, &mut Scratch::default()));
        assert!((ours.loss - held_out_loss(&whole, &base)).abs() > 0.01, "{task}");
        assert!((ours.loss - theirs.loss).abs() < 1e-3, "{task}: {ours:?} {theirs:?}");
        assert_eq!((ours.accuracy, ours.count), (theirs.accuracy, theirs.count), "{task}");
    }
}

fn text_of_row(row: usize) -> String {
    let rumormill_data::Features::Text(texts) = dataset(ROWS).train.features else { panic!() };
    texts[row].clone()
}

#[test]
fn members_take_the_standardization_of_the_run() {
    let files = folder_files("llama", "model.");
    let width = read(&files, "m").unwrap().config.hidden;
    let given = "3f804000".repeat(width);
    let (member, _) = probe(&files, &format!("{SPEC}{given}")).unwrap();
    assert!(
        member.head().measured().standardization.features().all(|feature| feature == (1.0, 2.0))
    );
    for foreign in [
        format!("{SPEC}3f804000"),
        format!("{SPEC}{given},1"),
        format!("causal;probe={given}"),
        format!("causal;probe={given},{VOCABULARY}"),
    ] {
        let refusal = probe(&files, &foreign).err().unwrap().to_string();
        assert!(refusal.contains("--weights"), "{refusal}");
    }
}
