//! Losses at the ends of probes.

use super::*;
use crate::objective::inspect::words_of;

#[test]
fn a_sliding_window_hides_what_is_far_back() {
    let mut files = folder_files("mistral", "model.");
    let (model, state) = classifier(&files, "");
    let mut config = config("mistral");
    config["sliding_window"] = Value::Null;
    files.insert("m/config.json".into(), config.to_string().into_bytes());
    let wide = classifier(&files, "");
    // This text has three tokens and a mark, so the window covers it. Only longer texts give a difference.
    close(&outputs_of(&model, &state, 2), &outputs_of(&wide.0, &wide.1, 2), "short");
    assert_ne!(outputs_of(&model, &state, 3), outputs_of(&wide.0, &wide.1, 3));
}

/// The losses of two states that hold the ends of a probe. They have the units of `state`, so nothing is rounded.
fn losses_of_ends(
    model: &LanguageModel,
    state: &State,
    direction: &Direction,
    batch: &[u32],
) -> (f64, f64) {
    let layout = state.layout();

    let loss = |params: Vec<f32>| {
        let units = layout
            .tensors()
            .iter()
            .flat_map(|tensor| std::iter::repeat_n(2f32.powi(tensor.lsb_log2), tensor.len));
        let values = params.iter().zip(units).map(|(param, unit)| (param / unit) as i32).collect();
        let end = State::from_values(layout.clone(), values).unwrap();
        assert!(end.to_vec() == params);
        // Two ends, because their number decides how threads share the texts, and so the last bits.
        model.losses(&end, &[None; 2], batch, &mut Scratch::default())[0]
    };
    params_at_ends(state, direction).map(loss).into()
}

#[test]
fn a_probe_is_the_losses_at_the_ends_and_the_same_every_time() {
    for (model_type, spec) in [("bert", "classify"), ("llama", "classify"), ("qwen2", "causal")] {
        let encoder = model_type == "bert";
        let files = folder_files(model_type, if encoder { "bert." } else { "model." });
        let data = if spec == "causal" { passages() } else { dataset(ROWS) };
        let words = if spec == "causal" { "tokens=24" } else { WORDS };
        let (model, state) = joined(&files, &format!("{spec};{words}"), &data).unwrap();
        let direction = direction(1);
        let mut scratch = Scratch::default();
        let batch = [1, 0, 1];
        let probed = probe(&model, &state, &direction, &batch, &mut scratch);
        let losses = losses_of_ends(&model, &state, &direction, &batch);
        let again = probe(&model, &state, &direction, &batch, &mut Scratch::default());
        assert_eq!((probed, probed), (losses, again), "{model_type}");
        assert!(probed.0.is_finite() && probed.0 != probed.1, "{model_type} {probed:?}");
    }
}

/// Halves of layers share the memory for their weights. Rows of tables are written for each batch.
#[test]
#[ignore = "longer: takes a few seconds"]
fn what_earlier_probes_left_is_never_read() {
    for model_type in ["bert", "roberta", "distilbert", "modernbert", "llama", "qwen2", "opt"] {
        let files = usual_files(model_type);
        let fresh = || classifier(&files, "");
        let (model, state) = fresh();
        let mut scratch = Scratch::default();
        for (round, batch) in [&[2][..], &[1, 2], &[0, 3], &[2, 0]].into_iter().enumerate() {
            let direction = direction(round as u64);
            let used = probe(&model, &state, &direction, batch, &mut scratch);
            let new = probe(&model, &state, &direction, batch, &mut Scratch::default());
            let whole = losses_of_ends(&model, &state, &direction, batch);
            assert_eq!((used, new), (whole, whole), "{model_type} {batch:?}");
        }
        let used = model.quality(&state, Split::Test, &mut scratch);
        let new = fresh().0.quality(&state, Split::Test, &mut Scratch::default());
        assert_eq!(used, new, "{model_type}");
    }
}

#[test]
fn both_ends_of_a_large_tensor_are_written_in_chunks_as_in_one() {
    let base: Vec<f32> = (0..70_000).map(|index| index as f32 / 7e4).collect();
    let specs = vec![TensorSpec::new("a", &[690, 100]), TensorSpec::new("b", &[1_000])];
    let state = State::from_base(specs, base).unwrap();
    let direction = direction(1);
    let ends = params_at_ends(&state, &direction);
    let room = candle_core::Tensor::zeros((2, 70_100), DType::F32, &Device::Cpu).unwrap();
    let places = [(1, 10, 1_000), (0, 1_064, 69_000)];
    let places = places.map(|(tensor, start, len)| Place { tensor, start, len });
    let write = |source: Source<'_>| {
        room.inplace_op1(&view::Write { source: &source, places: &places }).unwrap();
        [0, 1].map(|end| {
            let room = op::with(&room.get(end).unwrap(), <[f32]>::to_vec).unwrap();
            assert_eq!([&room[..10], &room[1_010..1_064], &room[70_064..]].concat(), [0.0; 100]);
            [&room[1_064..70_064], &room[10..1_010]].concat()
        })
    };
    assert_eq!(write(Source { state: &state, ends: &ends_of(&direction) }), ends);

    let [_, minus] = ends;
    assert_eq!(write(Source::new(&state)), [state.to_vec(), minus]);
}

/// There are more rows than one thread writes at a time, and some of them are neighbors.
#[test]
fn rows_of_a_table_are_those_of_the_whole() {
    for model_type in ["bert", "llama"] {
        let files = usual_files(model_type);
        let (model, state) = classifier(&files, "");
        let direction = direction(1);
        let ([plus, minus], view) = (params_at_ends(&state, &direction), state.to_vec());
        let is_words = |name: &str| {
            name.ends_with("word_embeddings.weight") || name.ends_with("embed_tokens.weight")
        };
        let mut tensors = state.layout().tensors().iter();
        let words = tensors.find(|tensor| is_words(&tensor.name)).unwrap();
        let width = words.shape[1];
        let numbers: Vec<u32> =
            (0..VOCABULARY as u32).filter(|row| ![3, 6, 15, 18].contains(row)).collect();
        let expected = |all: &[f32]| -> Vec<f32> {
            let row = |row: &u32| &all[words.offset + *row as usize * width..][..width];
            numbers.iter().flat_map(row).copied().collect()
        };
        let both = Source { state: &state, ends: &ends_of(&direction) };
        assert_eq!(words_of(&model, &both, &numbers), [expected(&plus), expected(&minus)]);
        assert_eq!(words_of(&model, &Source::new(&state), &numbers), [expected(&view)]);
    }
}

#[test]
#[ignore = "sweeps: takes long"]
fn losses_do_not_depend_on_how_many_threads_share_the_texts() {
    for (model_type, spec) in [("bert", "classify"), ("llama", "classify"), ("qwen2", "causal")] {
        let files = usual_files(model_type);
        let data = if spec == "causal" { passages() } else { dataset(ROWS) };
        let words = if spec == "causal" { "tokens=24" } else { WORDS };
        let (model, state) = joined(&files, &format!("{spec};{words}"), &data).unwrap();
        let direction = direction(0);
        let losses = |threads: usize, batch: &[u32]| {
            let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build().unwrap();
            pool.install(|| probe(&model, &state, &direction, batch, &mut Scratch::default()))
        };
        let few = [0, 3, 2, 1, 2];
        let one = losses(1, &few);
        // The same texts, repeated until they have more tokens than one pass.
        let many: Vec<u32> = few.iter().copied().cycle().take(1000).collect();
        for threads in [1, 2, 3, 16] {
            for batch in [&few[..], &many] {
                let (plus, minus) = losses(threads, batch);
                let far = (plus - one.0).abs().max((minus - one.1).abs());
                let rows = batch.len();
                assert!(far < ROUNDING, "{model_type} {threads} threads {rows}: {far}");
            }
        }
    }
}

#[test]
fn a_loss_that_is_none_is_none_wherever_it_is_computed() {
    let (nan, infinite) = (f32::NAN, f32::INFINITY);
    let rows = [
        [0.5, 1.0, -2.0],
        [nan, 0.0, 0.0],
        [infinite, 0.0, 0.0],
        [-infinite, 0.0, 1.0],
        [3.0, 90.0, -90.0],
    ];
    let targets = [1, 1, 0, 2, 2];
    #[cfg(feature = "cuda")]
    let devices = [Some(Device::Cpu), Device::new_cuda(0).ok()];
    #[cfg(not(feature = "cuda"))]
    let devices = [Some(Device::Cpu)];
    for device in devices.into_iter().flatten() {
        let logits = candle_core::Tensor::new(&rows, &device).unwrap();
        let losses = op::losses(&logits, &targets).unwrap();
        let [(one, right), none, other, third, (last, wrong)] = losses[..] else {
            panic!("{losses:?}")
        };
        assert!((one - 0.504_597).abs() < 1e-5 && right, "{losses:?}");
        assert!((last - 180.0).abs() < 2e-4 && !wrong, "{losses:?}");
        assert!([none, other, third].iter().all(|(loss, right)| loss.is_nan() && !right));
    }
}

#[test]
fn packed_texts_do_not_see_each_other() {
    let files = folder_files("bert", "");
    let (model, state) = classifier(&files, "");
    let loss =
        |batch: &[u32]| probe(&model, &state, &direction(0), batch, &mut Scratch::default()).0;
    let alone: f64 = (0..4).map(|row| loss(&[row])).sum();
    assert!((loss(&[0, 1, 2, 3]) - alone / 4.0).abs() < ROUNDING);
}

#[test]
fn a_budget_of_tokens_leaves_rows_out() {
    let files = folder_files("bert", "");
    let probed = |spec: &str, batch: &[u32]| {
        let (model, state) = classifier(&files, spec);
        probe(&model, &state, &direction(0), batch, &mut Scratch::default())
    };
    // Each text has six tokens, including its marks.
    assert_eq!(probed("budget=12;", &[0, 1, 2]), probed("", &[0, 1]));
    assert_eq!(probed("budget=2;", &[1, 0, 2]), probed("", &[1]));
}

#[test]
fn frozen_layers_are_computed_once_and_give_the_same_losses() {
    let files = folder_files("bert", "");
    let quality = |train: &str| {
        let (model, state) = classifier(&files, train);
        let mut scratch = Scratch::default();
        let first = model.quality(&state, Split::Train, &mut scratch);
        assert_eq!(first, model.quality(&state, Split::Train, &mut scratch), "{train}");
        let test = model.quality(&state, Split::Test, &mut scratch);
        assert!((first.loss - test.loss).abs() < ROUNDING, "{train}");
        first.loss
    };
    let all = quality("");
    for train in ["encoder.layer.1.*|classifier.*", "classifier.*", ".*output.LayerNorm.*"] {
        assert!((quality(&format!("train={train};")) - all).abs() < ROUNDING, "{train}");
    }
}

#[test]
fn adapters_start_at_the_base_and_are_multiplied_out() {
    for (model_type, prefix) in [("bert", "bert."), ("llama", "model."), ("distilbert", "")] {
        let files = folder_files(model_type, prefix);
        let (plain, base) = classifier(&files, "");
        let (tuned, mut state) = classifier(&files, "lora=2;");
        let mut scratch = Scratch::default();
        let loss = |model: &LanguageModel, state: &State, scratch: &mut Scratch| {
            model.quality(state, Split::Test, scratch).loss
        };
        let start = loss(&tuned, &state, &mut scratch);
        // The plain model trains all weights, so they are rounded to their LSBs.
        let plain = loss(&plain, &base, &mut scratch);
        assert!((start - plain).abs() < 1e-5, "{model_type}: {start} beside {plain}");
        step(&mut state, 0.05);
        let after = loss(&tuned, &state, &mut scratch);
        assert!((after - start).abs() > 1e-4, "{model_type}");
        let exported = exported(&files, &tuned, &state);
        let (again, state) = classifier(&exported, "");
        assert!((loss(&again, &state, &mut scratch) - after).abs() < 1e-5, "{model_type}");
    }
}
