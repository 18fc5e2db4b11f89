//! How a node measures projected gradients: what the user asks for, and what the model and the machine allow.

use anyhow::{Result, bail};
use rumormill::model::objective::Objective;
use rumormill::run::manifest::MethodKind;
use rumormill::subspace::projected_gradient::Gradient;

use crate::system::memory::available;

/// A node's `--gradient`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GradientChoice {
    /// A backward pass if the model has one and the memory suffices; otherwise probes.
    #[default]
    Auto,
    /// Forward passes only.
    Probe,
    /// Backward passes.
    Backprop,
}

rumormill::base::named!(GradientChoice, "gradient");

impl GradientChoice {
    /// What this choice means in a run of this method.
    ///
    /// # Errors
    /// The method forbids it.
    pub fn within(self, method: MethodKind) -> Result<GradientChoice> {
        match (method, self) {
            (MethodKind::Subspace, choice) => Ok(choice),
            (MethodKind::Sparse, choice) => {
                if choice == GradientChoice::Probe {
                    tracing::warn!(
                        "this run has the sparse method, so this node uses backward passes despite --gradient probe"
                    );
                }
                Ok(GradientChoice::Backprop)
            }
            (MethodKind::Spsa, GradientChoice::Backprop) => {
                bail!(
                    "--gradient backprop: the method of this run is spsa, which has forward passes only; leave --gradient out"
                )
            }
            (MethodKind::Spsa, _) => Ok(GradientChoice::Probe),
        }
    }

    /// Chooses between backward passes and probes. For `auto`, also returns the reason, for the log.
    ///
    /// `nodes` nodes share the machine's memory. Each computes minibatches of `batch` rows.
    ///
    /// # Errors
    /// The user asks for a backward pass, but the model has none, or it does not fit into the memory.
    pub fn decide(
        self,
        objective: &dyn Objective,
        batch: usize,
        nodes: usize,
    ) -> Result<(Gradient, Option<String>)> {
        if self == GradientChoice::Probe {
            return Ok((Gradient::Probe, None));
        }
        let memory = objective.grads_memory(batch).saturating_mul(nodes);
        let problem = match () {
            () if !objective.is_differentiable() => {
                Some("the model has no backward pass on this device".to_owned())
            }
            () => lacking(memory, available()),
        };
        match (self, problem) {
            (GradientChoice::Auto, None) => {
                let memory = match memory >> 20 {
                    0 => String::new(),
                    mib => format!(", which need up to {mib} MiB of memory"),
                };
                Ok((
                    Gradient::Backprop,
                    Some(format!("this node trains with backward passes{memory}")),
                ))
            }
            (GradientChoice::Auto, Some(problem)) => {
                Ok((Gradient::Probe, Some(format!("this node trains with probes: {problem}"))))
            }
            (_, None) => Ok((Gradient::Backprop, None)),
            (_, Some(problem)) => bail!(
                "--gradient backprop: {problem}; use --gradient probe, which runs the model forwards only"
            ),
        }
    }
}

/// The message if `needed` bytes exceed the free memory; `None` if they fit.
fn lacking(needed: usize, available: Option<usize>) -> Option<String> {
    let available = available.filter(|available| *available < needed)?;
    let gib = |bytes: usize| bytes as f64 / f64::from(1 << 30);
    Some(format!(
        "a backward pass needs about {:.1} GiB of memory, {:.1} GiB more than is free (less with --lora, --train, \
         fewer --tokens or a smaller --batch)",
        gib(needed),
        gib(needed - available)
    ))
}

#[cfg(test)]
mod tests {
    use rumormill::model::objective::{Evaluation, Scratch, Split};
    use rumormill::model::params::TensorSpec;

    use super::*;
    use rumormill::model::params::{End, State};

    #[test]
    fn names_read_back() {
        for choice in [GradientChoice::Auto, GradientChoice::Probe, GradientChoice::Backprop] {
            assert_eq!(choice.to_string().parse(), Ok(choice));
        }
        assert!("mixed".parse::<GradientChoice>().is_err());
    }

    /// A score without a derivative.
    struct Score;

    impl Objective for Score {
        fn tensors(&self) -> Vec<TensorSpec> {
            vec![TensorSpec::new("weight", &[1])]
        }
        fn base(&self, _: u64) -> Vec<f32> {
            vec![0.0]
        }
        fn losses(
            &self,
            _: &State,
            ends: &[Option<End<'_>>],
            _: &[u32],
            _: &mut Scratch,
        ) -> Vec<f64> {
            vec![0.0; ends.len()]
        }
        fn quality(&self, _: &State, _: Split, _: &mut Scratch) -> Evaluation {
            Evaluation::default()
        }
        fn is_differentiable(&self) -> bool {
            false
        }
        fn grads(&self, _: &State, _: &[u32], _: &mut [f32], _: &mut Scratch) -> f64 {
            unreachable!("it has none")
        }
    }

    #[test]
    fn what_has_no_derivative_is_probed_and_backprop_refused() {
        let decided = |choice: GradientChoice| choice.decide(&Score, 32, 1);
        assert_eq!(decided(GradientChoice::Auto).unwrap().0, Gradient::Probe);
        assert_eq!(decided(GradientChoice::Probe).unwrap().0, Gradient::Probe);
        let refused = decided(GradientChoice::Backprop).unwrap_err().to_string();
        assert!(refused.contains("no backward pass") && refused.contains("--gradient probe"));
    }

    #[test]
    fn missing_memory_is_said_with_the_remedies() {
        assert_eq!(lacking(5, Some(5)), None);
        assert_eq!(lacking(usize::MAX, None), None);
        let said = lacking(3 << 30, Some(1 << 30)).unwrap();
        assert!(said.contains("3.0 GiB") && said.contains("2.0 GiB more"), "{said}");
        assert!(said.contains("--lora"));
    }
}
