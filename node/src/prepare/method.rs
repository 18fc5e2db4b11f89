//! Which training method a new run has, and the settings of the sparse method.

use anyhow::{Result, bail};
use rumormill::aggregation::Rule;
use rumormill::data::Features;
use rumormill::data::schema::Schema;
use rumormill::model::cross_validation::WIDE;
use rumormill::model::objective::ModelSpec;
use rumormill::run::manifest::{Manifest, MethodKind};
use rumormill::sparse::adamw::usual_rate;
use rumormill::sparse::fit::Fit;
use rumormill::sparse::orthogonal::Orthogonalizer;
use rumormill::sparse::settings::Sparse;
use rumormill::subspace::learning_rate::{LocalStepsChoice, StepChoice};

use crate::config::gradient::GradientChoice;
use crate::console::usage;
use crate::description::RunDescription;
use crate::prepare::prepared::Loaded;
use crate::prepare::task::TrainingTask;

/// Built-in models of this size have the sparse method by default. A round of the subspace method has as many directions.
const SPARSE_FROM: usize = 1 << 14;

/// The manifest allows this number of rows per member and round. So rounds of large minibatches grow less.
const ROUND_ROWS_MAX: u32 = 1 << 22;

/// The usual learning rates of AdamW for pretrained models: in all parameters, and in adapters.
const FULL_TUNING_RATE: f64 = 1e-4;
const ADAPTER_RATE: f64 = 2e-3;

/// AdamW's epsilon at sites with own files, and the factor of the usual learning rate for each unit of it. A regression's last layer
/// starts small, and so do its gradients. These were fitted to `rumormill-lab learn --sites`, like [`Fit::of_sites`].
const CLASSES_EPSILON: f64 = 1.0;
const TARGETS_EPSILON: f64 = 0.3;
const RATE_PER_EPSILON: f64 = 15.0;

/// Such sites adjust their logits only in part. In full, that would hide what a site's columns say about its classes. Without it, MoNNA's
/// clipping would let the classes of small sites count as much as those of large ones.
pub(super) const SITES_SMOOTHING: f64 = 0.2;

/// The multiple of the median norm to which records are clipped if sites have other classes. A site
/// that teaches a class alone sends the longest records. With 4, a linear model can lose 7 points.
const OTHER_CLASSES_CLIP: f64 = 6.0;

impl RunDescription {
    /// The first given flag that the sparse method does not have.
    pub(super) fn subspace_flag(&self, choice: GradientChoice) -> Option<&'static str> {
        let flags = [
            ("--program", self.inputs.program.is_some()),
            ("--reward", self.inputs.reward.is_some()),
            ("--gradient probe", choice == GradientChoice::Probe),
            ("--slots-per-round", self.slots_per_round.is_some()),
            ("--redundancy", self.redundancy.is_some()),
            ("--rounds-per-height", self.rounds_per_height.is_some()),
            ("--staleness", self.staleness.is_some()),
            ("--window", self.window != Manifest::template().subspace.window),
            ("--audits", self.audits.is_some_and(|audits| audits > 0)),
            (
                "this --selection",
                self.selection.is_some_and(|rule| !matches!(rule, Rule::Mean | Rule::Nna)),
            ),
        ];
        flags.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag))
    }

    /// The method that the flags name or imply. `None` if the model decides.
    ///
    /// # Errors
    /// They belong to different methods.
    pub(super) fn named_method(&self, choice: GradientChoice) -> Result<Option<MethodKind>> {
        for (flag, is_given) in
            [("--probes", self.probes.is_some()), ("--probe-width", self.probe_width.is_some())]
        {
            if is_given && !self.is_spsa() {
                return Err(usage(format!(
                    "{flag} is for SPSA; add --method spsa, or leave it out"
                )));
            }
        }
        // These flags are older than the sparse method, and mean something else there.
        let is_older = self.step != StepChoice::Auto
            || self.selection.is_some()
            || self.audits.is_some()
            || self.local_steps.is_some();
        match (self.method.or(self.group.map(|_| MethodKind::Sparse)), self.subspace_flag(choice)) {
            (Some(MethodKind::Sparse), Some(flag)) => Err(usage(format!(
                "{flag} is not for the sparse method; leave it out, or use --method subspace"
            ))),
            (Some(method), _) if method != MethodKind::Sparse && self.group.is_some() => {
                Err(usage(format!(
                    "--group is for the sparse method; leave it out, or --method {method}"
                )))
            }
            (None, flag) if flag.is_some() || is_older => Ok(Some(MethodKind::Subspace)),
            (method, _) => Ok(method),
        }
    }

    /// This manifest, whose `rounds` are the steps of a member, for the sparse method.
    ///
    /// # Errors
    /// The learning rate is out of range.
    pub(super) fn with_sparse(
        &self,
        manifest: Manifest,
        spec: &ModelSpec,
        task: &TrainingTask,
        features: &Features,
    ) -> Result<Manifest> {
        let layout = task.base.layout();
        let rate = match (self.step, spec) {
            (StepChoice::Size(rate), _) if !(1e-7..=10.0).contains(&rate) => {
                bail!(
                    "--step is {rate}, but the learning rate of AdamW must be between 1e-7 and 10; 0.001 is usual"
                )
            }
            (StepChoice::Size(rate), _) => rate,
            (StepChoice::Auto, ModelSpec::Language(spec)) => {
                if spec.lora > 0 {
                    ADAPTER_RATE
                } else {
                    FULL_TUNING_RATE
                }
            }
            (StepChoice::Auto, _) => usual_rate(layout),
        };
        let sparse = Sparse::new(layout.sizes(), manifest.rounds, manifest.validation_rows > 0)
            .fixed(self.local_steps.and_then(LocalStepsChoice::most), self.group);
        let fitting = u16::try_from(ROUND_ROWS_MAX / manifest.batch.max(1)).unwrap_or(u16::MAX);
        let local_steps_max = sparse.local_steps_max.min(fitting).max(sparse.local_steps);
        let multiplications = task.objective()?.step_multiplications(manifest.batch);
        // Orthogonalizing lengthens the steps along weak directions. In a table of numbers, these are often columns of mere noise.
        let is_table = matches!(features, Features::F32(_)) && *spec != ModelSpec::Cnn;
        let sparse = Sparse {
            local_steps_max,
            monna: self.selection != Some(Rule::Mean),
            overlap: !self.no_overlap,
            orthogonalize: !self.no_orthogonalize
                && (self.inputs.orthogonalize || !is_table)
                && Orthogonalizer::new(layout, multiplications).is_some(),
            ..sparse
        };
        Ok(Manifest { step_24: (rate * f64::from(1 << 24)).round() as u32, ..manifest }
            .with_sparse(sparse))
    }

    /// Whether this run, with this named method, is one [`for_sites`]. Images learn more with plain AdamW. A user who names its learning
    /// rate gets that, too.
    pub(super) fn is_for_sites(
        &self,
        method: Option<MethodKind>,
        schema: Option<&Schema>,
    ) -> Result<bool> {
        let is_plain = |spec: ModelSpec| spec.is_built_in() && spec != ModelSpec::Cnn;
        Ok(schema.is_some_and(|schema| schema.outline.features <= WIDE)
            && method.is_none_or(|method| method == MethodKind::Sparse)
            && self.step == StepChoice::Auto
            && is_plain(self.named_spec()?.0))
    }
}

/// Lets the steps of members with own files add up to those of their pooled rows.
///
/// AdamW takes full steps along any gradient that keeps its sign, however small. So a site with one class, or without a column, would
/// overrule all others. With a large epsilon, steps are in proportion to the gradient, as with SGD, and only large ones are limited.
/// They are short, so that the sites do not drift apart, and the outer step lengthens their sum.
pub(super) fn for_sites(manifest: &mut Manifest) {
    let (Some(schema), Some(sparse)) = (&manifest.schema, &mut manifest.sparse) else { return };
    let adam_epsilon = if schema.target.is_some() { TARGETS_EPSILON } else { CLASSES_EPSILON };
    manifest.step_24 =
        (f64::from(manifest.step_24) * RATE_PER_EPSILON * adam_epsilon).round() as u32;
    sparse.orthogonalize = false;
    sparse.fit = Fit::of_sites(adam_epsilon);
}

/// Keeps sites with other classes in a run, unless members report [harm](rumormill::sparse::harm).
pub(super) fn for_other_classes(manifest: &mut Manifest) {
    if let Some(sparse) = &mut manifest.sparse {
        sparse.fit.other_classes_clip = OTHER_CLASSES_CLIP;
        sparse.fit.block_clip = OTHER_CLASSES_CLIP;
        // A short run could make up neither for slow widening nor for a liar that is found late.
        let part = (manifest.rounds / 8).clamp(2, sparse.fit.harm_rounds.into());
        sparse.fit.harm_rounds = part as u16;
    }
}

/// The default method of a model. Files of the members' own differ, and the sparse method copes better with that.
pub(super) fn usual(Loaded { spec, task, .. }: &Loaded, has_own_files: bool) -> MethodKind {
    if (spec.is_built_in() && task.base.layout().dim() >= SPARSE_FROM)
        || (has_own_files && task.objective().is_ok_and(|own| own.is_differentiable()))
    {
        MethodKind::Sparse
    } else {
        MethodKind::Subspace
    }
}

const ORTHOGONALIZES: &str = ". Where that is cheap, they orthogonalize their steps as Muon does; \
                              --no-orthogonalize switches it off";

/// Says which method a run has.
pub(crate) fn statement(manifest: &Manifest) -> String {
    if let Some(own) = &manifest.black_box {
        let calls = Some(own.evaluations).filter(|calls| *calls > 0);
        let calls = calls.map(|calls| format!(", with {calls} calls in all")).unwrap_or_default();
        if own.surrogate().is_some() {
            return format!(
                "members send one byte per call, and fit a model of the function to all of them{calls}"
            );
        }
        return format!(
            "members call the function in mirrored pairs, and send one byte per pair{calls}"
        );
    }
    if let Some(statement) = super::spsa::statement(manifest) {
        return statement;
    }
    let Some(sparse) = &manifest.sparse else {
        return format!("method {}: members send one byte per projected gradient", manifest.method);
    };
    if manifest.has_scripts() {
        // Each script says itself whether it orthogonalizes.
        return "members train with their own scripts".into();
    }
    let more = if sparse.orthogonalize { ORTHOGONALIZES } else { "" };
    let group =
        sparse.group.map_or("group of parameters".into(), |group| format!("{group} parameters"));
    let follows = match (sparse.local_steps < sparse.local_steps_max, sparse.group) {
        (true, None) => "; steps per round and groups follow from the links",
        (true, Some(_)) => "; steps per round follow from the links",
        (false, None) => "; groups follow from the links",
        (false, Some(_)) => "",
    };
    format!(
        "method sparse: members train all parameters with AdamW, and send one byte per {group}{follows}{more}"
    )
}
