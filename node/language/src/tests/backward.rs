//! Gradients of small models, compared with differences of the loss and with PyTorch's gradients.

use candle_core::Tensor;

use super::*;
use crate::kernel::Reach;
use crate::model::Batch;
use crate::objective::backward::TRACES;

/// Attention in 64 bits. Two query heads share one head of keys and values. A token attends to at most `window` tokens.
fn attention64(q: &[f64], k: &[f64], v: &[f64], offsets: &[usize], window: usize) -> Vec<f64> {
    let mut out = vec![0.0; q.len()];
    for pair in offsets.windows(2) {
        for (token, column) in (pair[0]..pair[1]).flat_map(|token| [(token, 0), (token, 4)]) {
            let seen = pair[0].max((token + 1).saturating_sub(window))..token + 1;
            let score = |other: usize| -> f64 {
                let products = (0..4).map(|i| q[token * 8 + column + i] * k[other * 4 + i]);
                (products.sum::<f64>() / 2.0).exp()
            };
            let sum: f64 = seen.clone().map(score).sum();
            for other in seen {
                for i in 0..4 {
                    out[token * 8 + column + i] += score(other) / sum * v[other * 4 + i];
                }
            }
        }
    }
    out
}

#[test]
fn attention_has_the_grads_of_its_definition() {
    let batch = Batch::new(4, &[&[1, 2, 3, 4, 5], &[6], &[7, 8]], &Device::Cpu).unwrap();
    let mut rng = KeyedRng::from_seed("rumormill v1 test", 9, 0);
    let values = [8, 4, 4, 8]
        .map(|width| -> Vec<f32> { (0..8 * width).map(|_| rng.symmetric(1.5)).collect() });
    let tensor = |values: &Vec<f32>| {
        Tensor::from_slice(values, (8, values.len() / 8), &Device::Cpu).unwrap()
    };
    let [q, k, v, dy] = values.each_ref().map(tensor);
    let grads =
        op::backward::attention_back([&q, &k, &v], &dy, &batch, 4, Reach::causal(Some(3))).unwrap();
    let wide = values.map(|values| values.into_iter().map(f64::from).collect::<Vec<f64>>());
    let loss = |[q, k, v, dy]: &[Vec<f64>; 4]| -> f64 {
        let seen = attention64(q, k, v, &batch.offsets, 3);
        seen.iter().zip(dy).map(|(y, dy)| y * dy).sum()
    };
    for (input, grads) in grads.iter().enumerate() {
        let grads = op::with(grads, <[f32]>::to_vec).unwrap();
        for (index, grad) in grads.into_iter().enumerate() {
            let shifted = |by: f64| {
                let mut wide = wide.clone();
                wide[input][index] += by;
                loss(&wide)
            };
            let expected = (shifted(1e-5) - shifted(-1e-5)) / 2e-5;
            assert!(
                (f64::from(grad) - expected).abs() < 1e-5,
                "{input} {index}: {grad} {expected}"
            );
        }
    }
}

/// A model with changed weights, so that none has a special value such as 0 or 1. Also returns its parameters.
fn shaken(files: &Files, spec: &str, data: &Dataset) -> (LanguageModel, State, Vec<f32>) {
    let (model, mut state) = joined(files, spec, data).unwrap();
    step(&mut state, 0.05);
    let params = state.to_vec();
    (model, state, params)
}

/// The derivative of the loss along a direction, computed from four losses around the parameters.
fn difference(
    model: &LanguageModel,
    params: &[f32],
    direction: &[f32],
    batch: &[u32],
    far: f32,
    scratch: &mut Scratch,
) -> f64 {
    let mut between = |step: f32| {
        let shifted = |step: f32| -> Vec<f32> {
            params.iter().zip(direction).map(|(x, d)| x + step * d).collect()
        };
        let (plus, minus) = model.loss_pair(&shifted(step), &shifted(-step), batch, scratch);
        plus - minus
    };
    (8.0 * between(far) - between(2.0 * far)) / (12.0 * f64::from(far))
}

#[test]
#[ignore = "sweeps: takes long"]
fn gradients_are_the_differences_of_the_loss() {
    let texts = dataset(&format!("{ROWS}a very good{} film\tpos\n", " not bad".repeat(8)));
    let mut wrong = Vec::new();
    for (model_type, settings) in [
        ("bert", "classify;"),
        ("bert", "classify;head=linear;train=classifier.*;"),
        ("bert", "classify;train=encoder.layer.1.*;"),
        ("bert", "classify;train=encoder.layer.0.output.*|encoder.layer.1.attention.self.key.*;"),
        ("bert", "classify;train=embeddings.*;"),
        ("bert", "classify;lora=2;"),
        ("roberta", "classify;head=prototype;"),
        ("distilbert", "classify;head=linear;"),
        ("distilbert", "classify;lora=2;train=.*norm.*;"),
        ("llama", "classify;"),
        ("llama", "classify;template=a {} it was;train=model.layers.1.self_attn.*;"),
        ("mistral", "classify;train=lm_head.*|model.norm.*;"),
        ("qwen2", "classify;lora=2;"),
        ("llama", "causal;"),
        ("mistral", "causal;"),
        ("qwen2", "causal;train=lm_head.*;"),
        ("qwen2", "causal;train=model.layers.1.mlp.*|model.layers.0.post.*;"),
        ("mistral", "causal;lora=2;"),
        ("qwen3", "causal;"),
        ("qwen3", "causal;train=.*k_norm.*;"),
        ("qwen3", "classify;lora=2;"),
        ("modernbert", "classify;"),
        ("modernbert", "classify;lora=2;"),
        ("modernbert", "classify;train=final_norm.*|classifier.*;"),
        ("modernbert-cls", "classify;head=linear;train=layers.1.*|embeddings.norm.*;"),
        ("opt", "causal;"),
        ("opt", "causal;lora=2;"),
        // Near a kink of ReLU, finite differences are not derivatives.
        ("opt-gelu", "classify;train=.*layer_norm.*|.*fc1.*|.*embed_positions.*;"),
    ] {
        let files = usual_files(model_type);
        let (spec, data) = match settings.starts_with("causal") {
            true => (format!("{settings}tokens=22"), passages()),
            false => (format!("{settings}labels=pos:good,neg:bad;tokens=22"), texts.clone()),
        };
        let (model, state, params) = shaken(&files, &spec, &data);
        let batch: &[u32] = if settings.starts_with("causal") { &[0, 1] } else { &[0, 4, 3, 1, 2] };
        let mut scratch = Scratch::default();
        let mut grads = vec![f32::NAN; params.len()];
        let loss = model.grads(&state, batch, &mut grads, &mut scratch);
        let (same, _) = model.loss_pair(&params, &params, batch, &mut scratch);
        assert!((loss - same).abs() < ROUNDING, "{model_type} {spec}: {loss} {same}");
        let mut rng = KeyedRng::from_seed("rumormill v1 test", 8, 0);
        for tensor in state.layout().tensors() {
            let own = tensor.offset..tensor.offset + tensor.shape.iter().product::<usize>();
            let length = grads[own.clone()].iter().map(|x| x * x).sum::<f32>().sqrt();
            let size = (own.len() as f32).sqrt();
            // One direction is the gradient, which shows an error in its length. The other one is random.
            let along = grads[own.clone()].iter().map(|grad| grad / length.max(1e-6)).collect();
            let random = own.clone().map(|_| rng.symmetric(3f32.sqrt()) / size).collect();
            for part in [along, random] {
                let part: Vec<f32> = part;
                let mut direction = vec![0.0; params.len()];
                direction[own.clone()].copy_from_slice(&part);
                let pairs = grads.iter().zip(&direction);
                let found: f64 = pairs.map(|(s, d)| f64::from(*s) * f64::from(*d)).sum();
                // Small steps show the rounding of losses, about 10⁻⁶. Large steps show the curvature of the loss. One
                // of both must be close.
                let expected = [0.01, 0.002]
                    .map(|far| difference(&model, &params, &direction, batch, far, &mut scratch));
                let is_close =
                    |expected: &f64| (found - expected).abs() < 1e-3 + 1e-2 * expected.abs();
                if !expected.iter().any(is_close) {
                    wrong.push(format!(
                        "{model_type} {spec} {}: {found:.6}, not {expected:.6?}",
                        tensor.name
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[ignore = "sweeps: takes long"]
fn gradients_do_not_depend_on_threads_or_on_what_is_kept() {
    for (model_type, settings) in [
        ("bert", format!("classify;{WORDS}")),
        ("llama", format!("classify;{WORDS}")),
        ("qwen2", "causal;tokens=24".into()),
    ] {
        let files = usual_files(model_type);
        let data = if settings.starts_with("causal") { passages() } else { dataset(ROWS) };
        let (model, state, params) = shaken(&files, &settings, &data);
        // The same few texts, repeated until they have more tokens than one pass.
        let few = [0, 3, 2, 1, 2];
        let many: Vec<u32> = few.iter().copied().cycle().take(1000).collect();
        let gradient = |threads: usize, kept: usize, batch: &[u32]| {
            let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build().unwrap();
            pool.install(|| {
                TRACES.set(kept);
                let mut grads = vec![f32::NAN; params.len()];
                let loss = model.grads(&state, batch, &mut grads, &mut Scratch::default());
                (loss, grads)
            })
        };
        let one = gradient(1, 0, &few);
        for threads in [1, 2, 3] {
            for (kept, batch) in [(0, &few[..]), (1 << 20, &few), (1 << 18, &many)] {
                let (loss, grads) = gradient(threads, kept, batch);
                assert_eq!(gradient(threads, kept, batch), (loss, grads.clone()), "{model_type}");
                let far = apart(&grads, &one.1).max((loss - one.0).abs() as f32);
                // The tolerance allows for sums over thousands of tokens in 32 bits.
                assert!(far < 1e-4, "{model_type} {threads} threads {kept}: {far}");
            }
        }
    }
}

#[test]
fn memory_is_that_of_the_gradient_and_grows_with_rows_and_trained_layers() {
    let files = folder_files("bert", "");
    let memory = |train: &str, rows: usize| {
        let (model, state) = classifier(&files, &format!("train={train};"));
        model.grads_memory(rows) - 4 * state.layout().dim()
    };
    assert!(memory(".*", 1) < memory(".*", 2));
    assert!(memory("encoder.layer.1.*", 4) < memory("encoder.*", 4));
}

/// The same numbers as in `tests/fixtures/gradients.py`.
fn numbers(name: &str, count: usize) -> Vec<f32> {
    let mut state = name.bytes().fold(1, |state, byte| (state * 31 + u64::from(byte)) % (1 << 31));
    let number = |_| {
        state = (state * 1_103_515_245 + 12_345) % (1 << 31);
        (state >> 12) as f32 / (1 << 19) as f32 - 0.5
    };
    (0..count).map(number).collect()
}

#[test]
fn gradients_are_those_of_pytorch() {
    let golden: Value =
        serde_json::from_str(include_str!("../../../../tests/fixtures/gradients.json")).unwrap();
    // Each text is a row of its own, so no passage holds two texts.
    let passages = dataset(ROWS);
    for (model_type, prefix, spec) in [
        ("bert", "", "classify;labels=pos:good,neg:bad;tokens=24"),
        ("llama", "model.", "causal;tokens=24"),
        ("mistral", "model.", "causal;tokens=24"),
    ] {
        let golden = &golden[model_type];
        let mut files = folder_files(model_type, prefix);
        let mut named = weights(&config(model_type), prefix);
        let values = |name: &str, count: usize| -> Vec<f32> {
            let offset = if name.contains("orm") && name.ends_with("weight") { 1.0 } else { 0.0 };
            numbers(name, count).into_iter().map(|x| x + offset).collect()
        };
        named.iter_mut().for_each(|(name, _, all)| *all = values(name, all.len()));
        files.insert("m/model.safetensors".into(), safetensors(&named));
        let spec = spec.parse().unwrap();
        let model = LanguageModel::new(&read(&files, "m").unwrap(), &spec, &passages).unwrap();
        let tensors = model.tensors();
        // The classifier is in no file.
        let params = tensors.iter().flat_map(|tensor| values(&tensor.name, tensor.len()));
        let state = State::from_base(tensors.clone(), params.collect()).unwrap();
        let mut gradient = vec![0.0; state.layout().dim()];
        let loss = model.grads(&state, &[0, 1, 2, 3], &mut gradient, &mut Scratch::default());
        let gradient: Vec<f64> = gradient.into_iter().map(f64::from).collect();
        let expected = golden["loss"].as_f64().unwrap();
        assert!((loss - expected).abs() < 1e-5, "{model_type}: {loss}, not {expected}");
        assert_eq!(tensors.len(), golden["tensors"].as_object().unwrap().len());
        let mut rest = &gradient[..];
        for tensor in tensors {
            let (own, after) = rest.split_at(tensor.len());
            rest = after;
            let length = own.iter().map(|x| x * x).sum::<f64>().sqrt();
            let along = numbers(&format!("{}'", tensor.name), own.len());
            let along: f64 = own.iter().zip(along).map(|(x, y)| x * f64::from(y)).sum();
            let expected = &golden["tensors"][&tensor.name];
            for (found, expected) in [(length, &expected[0]), (along, &expected[1])] {
                let expected = expected.as_f64().unwrap();
                let far = (found - expected).abs();
                assert!(
                    far < 1e-5 + 1e-4 * expected.abs(),
                    "{model_type} {}: {found}, not {expected}",
                    tensor.name
                );
            }
        }
    }
}
