//! Two ways of computing the same losses: half a layer at a time, and all weights at once, as on a device.

use rumormill_model::objective::device::Device;

use super::*;

/// Two lists of results on a device: losses at both ends of a probe with the qualities, and hidden states or logits.
fn measured(files: &Files, spec: &str, data: &Dataset, device: Device) -> [Vec<f32>; 2] {
    let (folder, settings) = (read(files, "m").unwrap(), spec.parse().unwrap());
    let model = LanguageModel::on(device, &folder, &settings, data).unwrap();
    let mut state = State::from_base(model.tensors(), model.base(1)).unwrap();
    step(&mut state, 1e-3);
    let direction = direction(1);
    let mut scratch = Scratch::default();
    let (plus, minus) = probe(&model, &state, &direction, &[1, 0, 3, 2, 1], &mut scratch);
    let mut losses = vec![plus as f32, minus as f32];
    for split in [Split::Train, Split::Test] {
        let quality = model.quality(&state, split, &mut scratch);
        losses.extend([quality.loss as f32, quality.accuracy as f32]);
    }
    let mut outputs = Vec::new();
    // If only the head is trained, the cache holds sentence vectors instead of hidden states.
    if !spec.contains("train=classifier") {
        outputs = outputs_of(&model, &state, 0);
    }
    [losses, outputs]
}

/// A function that measures a model on data. It returns losses and outputs.
type Way<'a> = &'a dyn Fn(&Files, &str, &Dataset) -> [Vec<f32>; 2];

/// Compares two ways of computing, for all families, tasks and heads.
fn compare(ways: [Way<'_>; 2]) {
    // This text is much longer than the others.
    let long = format!("a very good{} film\tpos\n", " not bad".repeat(8));
    let texts = dataset(&format!("{ROWS}{long}"));
    let words = "labels=pos:good,neg:bad;tokens=22";
    let mut wrong = Vec::new();
    for (model_type, prefix, settings) in [
        ("bert", "bert.", "classify;"),
        ("bert", "bert.", "classify;head=linear;train=classifier.*;"),
        ("bert", "bert.", "classify;train=bert.encoder.layer.1.*;"),
        ("roberta", "roberta.", "classify;head=prototype;"),
        ("distilbert", "distilbert.", "classify;"),
        ("distilbert", "distilbert.", "classify;lora=2;"),
        ("bert", "bert.", "classify;lora=2;"),
        ("llama", "model.", "classify;"),
        ("mistral", "model.", "classify;lora=2;"),
        ("qwen2", "model.", "classify;"),
        ("mistral", "model.", "causal;"),
        ("qwen2", "model.", "causal;"),
        ("qwen3", "model.", "causal;"),
        ("modernbert", "model.", "classify;"),
        ("modernbert-cls", "", "classify;lora=2;"),
        ("opt", "model.decoder.", "causal;"),
        ("opt", "decoder.", "classify;lora=2;"),
    ] {
        let files = folder_files(model_type, prefix);
        let (spec, data) = match settings.starts_with("causal") {
            true => (format!("{settings}tokens=22"), passages()),
            false => (format!("{settings}{words}"), texts.clone()),
        };
        let [one, other] = ways.map(|way| way(&files, &spec, &data));
        assert!(
            one.iter().chain(&other).flatten().all(|value| value.is_finite()),
            "{model_type} {spec}"
        );
        let (losses, outputs) = (apart(&one[0], &other[0]), apart(&one[1], &other[1]));
        println!("{model_type} {spec}: losses {losses:e}, outputs {outputs:e}");
        // Both ways differ from a computation in f64 as much as from each other: up to 3e-5 for these random weights of
        // DistilBERT. A wrong mask, head or angle changes the second digit.
        if !(losses < 2e-5 && outputs < 2e-4) {
            wrong.push(format!("{model_type} {spec}: losses {losses:e}, outputs {outputs:e}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[ignore = "longer: takes a few seconds"]
fn all_weights_of_an_end_at_once_give_the_losses_of_half_by_half() {
    let by_half =
        |files: &Files, spec: &str, data: &Dataset| measured(files, spec, data, Device::Cpu);
    compare([&by_half, &|files, spec, data| {
        view::WHOLE.set(true);
        let measured = by_half(files, spec, data);
        view::WHOLE.set(false);
        measured
    }]);
}

#[cfg(feature = "cuda")]
#[test]
#[ignore = "gpu: needs a GPU"]
fn a_device_measures_what_main_memory_does() {
    let on = |device| {
        move |files: &Files, spec: &str, data: &Dataset| measured(files, spec, data, device)
    };
    compare([&on(Device::Cpu), &on(Device::Cuda(0))]);
}

#[cfg(feature = "cuda")]
#[test]
#[ignore = "gpu: needs a GPU"]
fn a_device_follows_updates_that_it_is_told_of_and_others() {
    for (model_type, prefix, spec) in [
        ("bert", "bert.", format!("classify;{WORDS}")),
        ("mistral", "model.", format!("classify;lora=2;{WORDS}")),
        ("qwen2", "model.", "causal;tokens=24".into()),
    ] {
        let files = folder_files(model_type, prefix);
        let data = if spec.starts_with("causal") { passages() } else { dataset(ROWS) };
        let losses = [Device::Cpu, Device::Cuda(0)].map(|device| {
            let (folder, spec) = (read(&files, "m").unwrap(), spec.parse().unwrap());
            let model = LanguageModel::on(device, &folder, &spec, &data).unwrap();
            let mut state = State::from_base(model.tensors(), model.base(1)).unwrap();
            let mut scratch = Scratch::default();
            let mut losses = Vec::new();
            for round in 0..3 {
                let direction = direction(round);
                let (plus, minus) = probe(&model, &state, &direction, &[1, 0, 2], &mut scratch);
                losses.extend([plus as f32, minus as f32]);
                let before = state.mark();
                let updates = [along(&direction, 1e-3)];
                state.apply(&updates);
                // In later rounds, the device does not get the update.
                if round < 1 {
                    model.applied(&before, &updates, &state, &mut scratch);
                }
            }
            losses.push(model.quality(&state, Split::Test, &mut scratch).loss as f32);
            losses
        });
        close(&losses[1], &losses[0], model_type);
    }
}
