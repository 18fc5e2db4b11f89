//! Baselines without links, for the theory's event counts: Nesterov's method and synchronous D-SGD.

use rumormill::baselines::model::Curvature;

use crate::theory::event::Effort;
use crate::theory::learning_curve::{LearningCurve, Looks};
use crate::theory::problem::Problem;

/// Minimizes the mean of all `f_i` by Nesterov's method for strongly convex functions.
///
/// Stops when the gradient is at most `precision`, or after `steps` steps.
pub fn minimizer(
    problem: &impl Problem,
    Curvature { mu, smoothness }: Curvature,
    precision: f64,
    steps: usize,
) -> Vec<f64> {
    let (nodes, dim) = (problem.nodes(), problem.dim());
    let root = (mu / smoothness).sqrt();
    let momentum = (1.0 - root) / (1.0 + root);
    let (mut x, mut ahead) = (vec![0.0; dim], vec![0.0; dim]);
    let (mut gradient, mut part) = (vec![0.0; dim], vec![0.0; dim]);
    for _ in 0..steps {
        gradient.fill(0.0);
        for node in 0..nodes {
            problem.gradient(node, &ahead, &mut part);
            gradient.iter_mut().zip(&part).for_each(|(sum, g)| *sum += g / nodes as f64);
        }
        for ((x, ahead), g) in x.iter_mut().zip(&mut ahead).zip(&gradient) {
            let next = *ahead - g / smoothness;
            *ahead = next + momentum * (next - *x);
            *x = next;
        }
        if gradient.iter().map(|g| g * g).sum::<f64>().sqrt() <= precision {
            break;
        }
    }
    x
}

/// Synchronous D-SGD.
///
/// In a round every node averages with all neighbors and steps along the gradient at its parameters before averaging.
/// The Metropolis weights are `1/(1 + max degree of the two)`.
///
/// ```text
/// x_i ← Σ_j W_ij x_j − step · ∇f_i(x_i)
/// ```
///
/// A round takes one unit of time, one gradient per node and one exchange per edge.
pub fn synchronous(
    problem: &impl Problem,
    edges: &[(usize, usize)],
    step: &dyn Fn(f64) -> f64,
    start: &[Vec<f64>],
    plan: &Looks,
    loss: &mut dyn FnMut(&[f64]) -> f64,
) -> LearningCurve {
    let mut degree = vec![0u32; start.len()];
    for &(i, j) in edges {
        degree[i] += 1;
        degree[j] += 1;
    }
    let mut x = start.to_vec();
    let mut next = x.clone();
    let mut gradient = vec![0.0; problem.dim()];
    let mut curve = LearningCurve::default();
    let mut now = Effort::default();
    while curve.look(plan, now, x.iter().map(Vec::as_slice), loss) {
        for (node, (next, x)) in next.iter_mut().zip(&x).enumerate() {
            problem.gradient(node, x, &mut gradient);
            for ((next, x), g) in next.iter_mut().zip(x).zip(&gradient) {
                *next = x - step(now.time) * g;
            }
        }
        for &(i, j) in edges {
            let weight = 1.0 / f64::from(1 + degree[i].max(degree[j]));
            let [at_i, at_j] = next.get_disjoint_mut([i, j]).expect("an edge joins two nodes");
            for (((at_i, at_j), x_i), x_j) in at_i.iter_mut().zip(at_j).zip(&x[i]).zip(&x[j]) {
                *at_i += weight * (x_j - x_i);
                *at_j += weight * (x_i - x_j);
            }
        }
        std::mem::swap(&mut x, &mut next);
        now.time += 1.0;
        now.gradients += x.len() as u64;
        now.edges += edges.len() as u64;
    }
    curve
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::theory::problem::LeastSquares;

    #[test]
    fn nesterov_finds_the_minimizer_of_least_squares() {
        let (problem, _) = LeastSquares::generate(4, 5, 3, 20);
        let x = minimizer(&problem, problem.curvature(), 1e-11, 10_000);
        let exact = problem.minimizer().unwrap();
        assert!(x.iter().zip(&exact).all(|(x, o)| (x - o).abs() < 1e-10), "{x:?} {exact:?}");
    }

    #[test]
    fn a_round_on_two_nodes_by_hand() {
        let rows = vec![vec![vec![1.0]]; 2];
        let problem = LeastSquares::new(&rows, &[vec![0.0], vec![4.0]]);
        let plan = Looks { goal: 0.0, time_max: 1.0, every: 1.0, share: 0.0 };
        let start = [vec![1.0], vec![3.0]];
        let mut seen = Vec::new();
        let mut loss = |x: &[f64]| {
            seen.push(x[0]);
            1.0
        };
        synchronous(&problem, &[(0, 1)], &|_| 0.25, &start, &plan, &mut loss);
        // The nodes meet at 2 and step by −0.25·2·(1 − 0) and −0.25·2·(3 − 4).
        assert_eq!(seen, [1.0, 3.0, 2.0, 1.5, 2.5, 2.0]);
    }
}
