//! The model and the length of a run, where the user names none. `experiments/results/tables` has what they reach.

use std::num::NonZeroUsize;
use std::sync::{Arc, Once};

use anyhow::{Result, bail};
use rumormill::data::schema::Schema;
use rumormill::data::shard::Shards;
use rumormill::data::source::DIGITS;
use rumormill::data::{Dataset, Features, SCORES, are_hardly_classes, excerpt};
use rumormill::model::cross_validation::{Clipping, SMALL_TABLE, choose, choose_for};
use rumormill::model::direction::{PAGE_SLOTS, different_slots};
use rumormill::model::objective::language::{Head, LanguageTask};
use rumormill::model::objective::{LinearHead, ModelSpec};
use rumormill::run::manifest::MethodKind;
use rumormill::subspace::learning_rate::StepChoice;

use crate::config::gradient::GradientChoice;
use crate::description::{RunDescription, TaskName, Timing};
use crate::loss::CALL_ROWS_MAX;
use crate::prepare::language::folder_bytes;
use crate::prepare::prepared::{Loaded, Prepared};

/// Language models with more bytes get adapters of this rank. All their parameters would need hours.
const ADAPTED_BYTES: u64 = 16_000_000;
const ADAPTER_RANK: u16 = 2;

/// A study makes many runs, and says only once how their models are chosen.
static TRIALS_NOTE: Once = Once::new();

/// The model of a run, and the score that its trial has reached, if there was one. `named` is what the flags say.
pub(super) fn model(
    asked: &RunDescription,
    named: ModelSpec,
    dataset: &Arc<Dataset>,
    schema: Option<&Schema>,
    choice: GradientChoice,
) -> (ModelSpec, Option<f64>) {
    match named {
        ModelSpec::Language(mut spec) => {
            let is_open = asked.language.lora.is_none()
                && asked.language.stages.is_none()
                && spec.train.is_none()
                && asked.step == StepChoice::Auto;
            if is_open && asked.is_spsa() && spec.allows_linear_probe() {
                spec.linear_probe = Some(LinearHead::default());
            } else if is_open
                && folder_bytes(&asked.inputs).is_some_and(|bytes| bytes > ADAPTED_BYTES)
            {
                spec.lora = ADAPTER_RANK;
            }
            if let Some(head) = &mut spec.linear_probe {
                let rows = schema.map_or(dataset.train.rows(), |schema| schema.rows as usize);
                head.rows = NonZeroUsize::new(rows);
            }
            let lacks_words = spec.labels.is_empty()
                && dataset.class_names.iter().any(|class| class.parse::<f64>().is_ok());
            if lacks_words && (spec.task, spec.head) == (LanguageTask::Classify, Head::Both) {
                spec.head = Head::Linear;
            }
            let has_end = spec.template.as_ref().is_some_and(|template| !template.ends_with("{}"));
            let has_pairs = asked.inputs.text_column.is_some() && dataset.head.texts.len() > 1;
            spec.cuts_texts = has_end || has_pairs;
            (ModelSpec::Language(spec), None)
        }
        _ if is_chosen(asked) && !matches!(dataset.train.features, Features::Text(_)) => {
            let clipping =
                if choice == GradientChoice::Probe { Clipping::Always } else { Clipping::ByTrial };
            if asked.is_spsa() {
                TRIALS_NOTE.call_once(|| {
                    say!("trials with backward passes choose the model; the run itself has none, and --model skips the trials");
                });
            }
            match schema {
                Some(schema) => {
                    (choose_for(dataset, schema.rows as usize, clipping, asked.seed()), None)
                }
                None => choose(dataset, clipping, asked.seed()),
            }
        }
        named => (named, None),
    }
}

/// How often the first layer of a chosen model is halved at the start. With He's weights, each hidden unit begins as a random function of
/// all columns, also of those that say nothing. SPSA and top-k would need most of a run to unlearn that. Images keep He's weights, and so
/// do sites with own files, which gain nothing from smaller ones. With backward passes in a subspace, smaller ones can cost points.
pub(super) fn base_halvings(
    asked: &RunDescription,
    Loaded { spec, dataset, .. }: &Loaded,
    method: MethodKind,
    choice: GradientChoice,
) -> u8 {
    let is_table = spec.is_built_in() && matches!(dataset.train.features, Features::F32(_));
    let shrinks =
        is_table && spec.has_hidden_layers() && is_chosen(asked) && !asked.has_own_files();
    let unlearns_slowly = method == MethodKind::Sparse || choice == GradientChoice::Probe;
    if shrinks && unlearns_slowly { 2 } else { 0 }
}

/// Whether the last decay of the learning rate may last longer. Heights of a chosen model take little time, and only the subspace method
/// lets its learning rate grow until the loss is flat.
pub(super) fn anneals(asked: &RunDescription, spec: &ModelSpec, method: MethodKind) -> bool {
    is_chosen(asked) && spec.is_built_in() && method != MethodKind::Sparse
}

/// With more classes that are all numbers, the labels may be numbers to predict.
const NUMBERED_CLASSES_MAX: usize = 100;

/// Refuses labels that may not be meant as classes, unless the user has said that they are.
pub(super) fn question_classes(asked: &RunDescription, dataset: &Dataset) -> Result<()> {
    question_texts(asked, dataset)?;
    refuse_lists(dataset)?;
    let is_language = asked.inputs.weights.is_some();
    let (is_said, if_classes) = if is_language {
        (asked.task.is_some(), "if they are classes, add --task classify")
    } else {
        (asked.model.is_some(), "if they are classes, name a model, such as --model softmax")
    };
    if is_said || asked.from.is_some() {
        return Ok(());
    }
    let name = &dataset.name;
    let classes = dataset.classes;
    let rows = dataset.train.rows() + dataset.test.rows();
    let are_numbers = dataset.class_names.iter().all(|class| class.parse::<f64>().is_ok());
    if are_numbers && classes > NUMBERED_CLASSES_MAX {
        let advice = if is_language { SCORES } else { "did you mean --task regression?" };
        bail!(
            "the labels of {name} are {classes} different numbers in {rows} rows: {advice} ({if_classes})"
        );
    }
    // A member of a run with own rows has only some of its rows.
    if are_hardly_classes(classes, rows) && !asked.has_own_files() {
        bail!(
            "most labels of {name} have only one or two rows; name another column with \
             --label-column; {if_classes}"
        );
    }
    if let Some(both) = combination(&dataset.class_names) {
        bail!(
            "the label {:?} of {name} joins other labels; {ONE_CLASS}; {if_classes}",
            excerpt(both)
        );
    }
    Ok(())
}

/// Refuses a file of fastText, unless the user wants it read as running text.
fn question_texts(asked: &RunDescription, dataset: &Dataset) -> Result<()> {
    let Features::Text(rows) = &dataset.train.features else { return Ok(()) };
    let mut lines =
        rows.iter().take(8).flat_map(|row| row.lines()).filter(|line| !line.trim().is_empty());
    if dataset.classes == 1
        && asked.task != Some(TaskName::Language(LanguageTask::Causal))
        && lines.all(|line| line.contains("__label__"))
    {
        bail!(
            "{} has the labels of fastText, which are not read. With one at the start of each line, this makes a table for --data: \
             sed -E 's/\"/\"\"/g; s/^__label__([^ ]+) +(.*)/\"\\2\",\\1/' FILE > rows.csv",
            dataset.name
        );
    }
    Ok(())
}

/// The advice for when rows have several labels.
const ONE_CLASS: &str = "a row has one class, so give each tag a column of yes and no, and train a run for each with --label-column";

/// Refuses lists of labels. Each combination would be a class of its own.
fn refuse_lists(dataset: &Dataset) -> Result<()> {
    let names = &dataset.class_names;
    let is_list = |name: &&String| {
        serde_json::from_str::<Vec<serde_json::Value>>(&name.replace('\'', "\""))
            .is_ok_and(|tags| tags.len() > 1)
    };
    if let Some(list) = names.iter().find(is_list) {
        bail!(
            "rows of {} have several labels, such as {}; {ONE_CLASS}",
            dataset.name,
            excerpt(list)
        );
    }
    Ok(())
}

/// A label such as `cat,dog`, whose parts are labels, too.
fn combination(names: &[String]) -> Option<&String> {
    let is_combination = |name: &&String| {
        let tags = Vec::from_iter(name.split([',', ';', '|']).map(str::trim));
        tags.len() > 1
            && tags.iter().all(|tag| {
                tag.contains(char::is_alphabetic) && names.iter().any(|other| other == tag)
            })
    };
    names.iter().find(is_combination)
}

/// Whether cross-validation chooses the model of a table. The built-in data show the network, with a model that is quick.
fn is_chosen(asked: &RunDescription) -> bool {
    asked.model.is_none() && asked.from.is_none() && asked.inputs.data != DIGITS
}

/// How much a run trains.
pub(super) struct Length {
    /// Maximum number of gradients per member.
    pub(super) gradients: u64,
    pub(super) batch: u32,
    pub(super) validation_rows: u32,
    /// Steps per round, if they are not the manifest's default.
    pub(super) local_steps: Option<u16>,
}

/// Gradients per member: usually, and for hidden layers on a large table.
const GRADIENTS: u64 = 900;
const DEEP_GRADIENTS: u64 = 2000;

/// A member sees each row this often to train a model without hidden layers, in at least this number of gradients.
const EPOCHS: u64 = 24;
const GRADIENTS_MIN: u64 = 72;

/// Correlated columns need more gradients, however few rows there are.
const PER_PARAMETER: u64 = 4;

/// The steps per round of a tiny model with a hidden layer. Its run has few heights, and the defense
/// and the guard act once per height. So it gets twice as many heights if members may lie.
const TINY_STEPS: u16 = 20;
const DEFENDED_TINY_STEPS: u16 = 10;

/// With --seconds, time and validation loss end a run before this number of gradients.
pub(super) const ENDLESS: u64 = 1 << 32;

/// With fewer validation rows, their loss is mostly chance.
const VALIDATION_ROWS_MIN: usize = 16;

/// With SPSA, each gradient costs a round of gossip. So the classes of a small table get only this
/// number of rounds, or fewer if these have that many directions together.
const SMALL_TABLE_ROUNDS: u64 = 360;
const SMALL_TABLE_DIRECTIONS: u64 = 240 * PAGE_SLOTS as u64;

/// Whether those limits apply. A regression, and members with unlike rows, still gain in later rounds.
fn is_quick_spsa(asked: &RunDescription, spec: &ModelSpec) -> bool {
    asked.is_spsa()
        && asked.seconds.is_none()
        && asked.probes.is_none()
        && matches!(spec, ModelSpec::Mlp { .. })
        && matches!(asked.shards, Shards::Public | Shards::Iid)
}

impl Length {
    /// The length of a run whose members have this number of `rows` together. See [`super::method::for_sites`].
    pub(super) fn new(
        asked: &RunDescription,
        Loaded { spec, task, .. }: &Loaded,
        rows: usize,
        is_for_sites: bool,
        choice: GradientChoice,
        founders: usize,
    ) -> Length {
        let has_reward = asked.inputs.reward.is_some();
        let batch = asked.batch.unwrap_or(match spec {
            // A probe has a quarter of these rows. Forward passes of fewer are inefficient.
            ModelSpec::Language(language) if spec.is_linear_probe() => match language.task {
                LanguageTask::Classify => 64,
                LanguageTask::Chat => 16,
                LanguageTask::Causal => 8,
            },
            // The three members of a slot split a quarter of these rows.
            ModelSpec::Language(language) if spec.has_input_adapters() => match language.task {
                LanguageTask::Classify => 96,
                LanguageTask::Chat => 48,
                LanguageTask::Causal => 12,
            },
            // Within minutes, many small steps teach more than few large ones.
            ModelSpec::Language(_) if asked.rounds.is_none() && !has_reward => 16,
            ModelSpec::Language(_) => 64,
            // A probe has a quarter of these rows. More than the loss has would only repeat them.
            _ if asked.loss.is_some() => rows.saturating_mul(4).min(CALL_ROWS_MAX) as u32,
            ModelSpec::Program { .. } => crate::prepare::program::BATCH,
            // It stands in for a user's program.
            _ if matches!(asked.timing, Timing::Simulated(_)) => crate::prepare::program::BATCH,
            // More rows than a small table has would only repeat them.
            _ if is_chosen(asked) && asked.rounds.is_none() => rows.clamp(1, 256) as u32,
            _ => 256,
        });
        if let Some(gradients) = asked.rounds {
            let validation_rows = asked.validation_rows.unwrap_or(0);
            return Length { gradients, batch, validation_rows, local_steps: None };
        }
        let is_small = rows < SMALL_TABLE;
        let validation_rows = match spec {
            ModelSpec::Language(_) if has_reward => 0,
            // Each of their rows has many predictions.
            ModelSpec::Language(language) if asked.is_spsa() && language.task.predicts() => {
                (rows / 5).min(VALIDATION_ROWS_MIN.max(batch as usize))
            }
            // Its penalty keeps it from overfitting, so it can learn from all rows.
            _ if spec.is_linear_probe() => 0,
            // They cost a forward pass per height.
            _ if spec.has_input_adapters() => (rows / 5).min(batch as usize),
            ModelSpec::Language(_) | ModelSpec::Program { .. } => {
                (rows / 5).min(8 * batch as usize)
            }
            ModelSpec::Cnn if asked.seconds.is_some() => (rows / 5).min(2 * batch as usize),
            // Its penalty was chosen, so it can learn from all rows.
            _ if is_small && is_chosen(asked) => 0,
            // Sites pull the model toward themselves at first. Their validation losses would end the run then.
            ModelSpec::Mlp { l2, .. } | ModelSpec::Regression { l2, .. }
                if is_for_sites && is_chosen(asked) && asked.seconds.is_none() && *l2 > 0.0 =>
            {
                0
            }
            // With SPSA, the loss of a hidden layer falls so slowly that its noise would end the run long before it could overfit.
            ModelSpec::Mlp { l2, .. } | ModelSpec::Regression { l2, .. }
                if choice == GradientChoice::Probe
                    && spec.has_hidden_layers()
                    && is_chosen(asked)
                    && asked.seconds.is_none()
                    && *l2 > 0.0 =>
            {
                0
            }
            // An earlier model knows these rows by heart, so they would let no further round count.
            ModelSpec::Mlp { l2, .. } | ModelSpec::Regression { l2, .. }
                if is_small && asked.from.is_some() && *l2 > 0.0 =>
            {
                0
            }
            _ => (rows / 5).min((rows / 10).clamp(200, 2000)),
        };
        let validation_rows =
            if validation_rows < VALIDATION_ROWS_MIN { 0 } else { validation_rows as u32 };
        let is_deep = spec.is_built_in()
            && spec.has_hidden_layers()
            && (!is_small || is_chosen(asked) || validation_rows == 0 && asked.from.is_some());
        let gradients = match () {
            () if asked.seconds.is_some() && (validation_rows > 0 || has_reward) => ENDLESS,
            () if is_deep && is_small && is_quick_spsa(asked, spec) => {
                let slots = u64::from(different_slots(task.base.layout().dim()));
                (SMALL_TABLE_DIRECTIONS / slots).min(SMALL_TABLE_ROUNDS)
            }
            () if is_deep && !is_small && asked.inputs.data != DIGITS => DEEP_GRADIENTS,
            () if is_deep || (spec.has_hidden_layers() && validation_rows > 0) => GRADIENTS,
            () => (EPOCHS * rows as u64 / u64::from(batch.max(1)))
                .max(if is_chosen(asked) {
                    PER_PARAMETER * task.base.layout().dim() as u64
                } else {
                    0
                })
                .clamp(GRADIENTS_MIN, GRADIENTS),
        };
        // So many single steps of a tiny model would spend their time on exchanges.
        let is_tiny = task.base.layout().dim() < PAGE_SLOTS;
        let takes_steps = is_deep && is_tiny && !matches!(asked.shards, Shards::Dirichlet(_));
        let may_have_liars = asked.is_defended && founders >= 4;
        let steps = if may_have_liars { DEFENDED_TINY_STEPS } else { TINY_STEPS };
        Length { gradients, batch, validation_rows, local_steps: takes_steps.then_some(steps) }
    }
}

/// A language model trains for this time, or for this number of gradients if they take longer.
pub(super) const LANGUAGE_S: f64 = 120.0;
const LANGUAGE_GRADIENTS_MIN: f64 = 100.0;

/// The time limit of a run in which a gradient of each member takes `gradient_s`.
pub(super) fn time_limit_s(asked: &RunDescription, run: &Prepared, gradient_s: f64) -> Option<f64> {
    let is_open = matches!(run.spec, ModelSpec::Language(_)) && asked.rounds.is_none();
    let gradients = run.manifest.costly().map_or(LANGUAGE_GRADIENTS_MIN, |it| it.rounds.into());
    asked.seconds.or(is_open.then(|| LANGUAGE_S.max(gradients * gradient_s)))
}
