//! Whether a member of two or three learns the same task as the others.
//!
//! Wrong labels and other classes both lead to records that undo the others'. They differ in the bias of the output layer: members with
//! other classes pull it in opposite directions. Late in a run, even equal data lead to opposed records. So a member that was once found
//! to fit stays *accepted*.

use bincode::{Decode, Encode};

use super::{COMPARED_MIN, Memory, Round};
use crate::base::id::Origin;
use crate::sparse::finding::Finding;

/// The percent by which two members' losses can fall differently by chance.
const GAIN_GAP: u16 = 10;

/// How a member's records have related to the others'.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Direction {
    /// It is not known yet. In doubt, a member counts.
    #[default]
    Open,
    /// It undoes the others' work.
    Opposed,
    /// It fits them.
    Accepted,
}

/// Whether a model with tensors of these sizes ends with the bias of a linear layer. Otherwise, directions are not judged.
pub fn has_output_bias(tensors: &[u64]) -> bool {
    matches!(tensors, [.., weights, bias] if bias < weights && weights.is_multiple_of(*bias))
}

/// Follows the direction of each member with a record. It must fit the first member, or one of two others.
pub(super) fn follow(round: &Round<'_>, memory: &mut [Memory]) {
    let (all, fit) = (&round.duty.members, round.fit);
    let senders = round.senders().filter(|_| all.len() < COMPARED_MIN && round.has_output_bias);
    let (senders, records): (Vec<_>, Vec<_>) =
        senders.filter_map(|own| Some((own, round.claim(own).record?))).unzip();
    let products = round.products.select(&records);
    for (index, &origin) in senders.iter().enumerate().filter(|_| senders.len() > 1) {
        if round.fragment.is_last() {
            memory[origin.index()].bias_cosine = products.bias_cosine(index) as f32;
        }
        let raters = all
            .iter()
            .filter(|by| **by != origin && memory[by.index()].finding != Some(Finding::Empty));
        let ratings =
            Vec::from_iter(raters.filter_map(|by| Some((*by, cosine(round, origin, *by)?))));
        let is_enough = ratings.len() > 1 || ratings.iter().any(|(by, _)| *by == all[0]);
        let nearest = ratings.into_iter().max_by(|a, b| a.1.total_cmp(&b.1));
        let Some((by, now)) = nearest.filter(|_| is_enough) else { continue };
        let own = &mut memory[origin.index()];
        for (mean, now) in own.cosines.iter_mut().zip([now as f32, own.bias_cosine]) {
            *mean += fit.trust_rate as f32 * (now - *mean);
        }
        let [mean, bias] = own.cosines.map(f64::from);
        // The mean begins at zero, so it shows other classes only after a few rounds.
        let is_in_doubt = bias <= fit.doubtful_classes_cosine
            || (own.direction == Direction::Open
                && f64::from(own.bias_cosine) <= fit.doubtful_classes_cosine);
        own.direction = match own.direction {
            Direction::Accepted => Direction::Accepted,
            // Wrong labels stop opposing when the others' records become noise.
            Direction::Opposed if learns_far_less(round, origin, by) => Direction::Opposed,
            _ if mean >= fit.accepted_cosine || bias <= fit.other_classes_cosine => {
                Direction::Accepted
            }
            _ if is_in_doubt => Direction::Open,
            _ if mean < fit.opposed_cosine => Direction::Opposed,
            before => before,
        };
        if own.direction == Direction::Accepted && all.len() == 2 {
            memory[by.index()].direction = Direction::Accepted;
        }
    }
}

/// Whether two members undo each other's work, and one of them is not accepted yet.
pub(super) fn are_opposed(round: &Round<'_>, memory: &[Memory], a: Origin, b: Origin) -> bool {
    [a, b].iter().any(|own| memory[own.index()].direction != Direction::Accepted)
        && cosine(round, a, b).is_some_and(|cosine| cosine < round.fit.opposed_cosine)
}

/// Of two members that undo each other's work, the second is left out. They change places if its loss has fallen far more than that of the
/// first. Then it is returned.
pub(super) fn prefer_the_learner(
    round: &Round<'_>,
    members: &mut [Origin],
    memory: &mut [Memory],
) -> Option<Origin> {
    let &mut [first, second] = members else { return None };
    if memory[second.index()].direction != Direction::Opposed
        || !learns_far_less(round, first, second)
    {
        return None;
    }
    members.swap(0, 1);
    let own = &mut memory[second.index()];
    (own.direction, own.finding) = (Direction::Open, None);
    let cosines = std::mem::take(&mut own.cosines);
    (memory[first.index()].direction, memory[first.index()].cosines) =
        (Direction::Opposed, cosines);
    Some(second)
}

/// The cosine between the last residuals of two members, as one has rated it.
fn cosine(round: &Round<'_>, of: Origin, by: Origin) -> Option<f64> {
    round.claim(by).ratings.relative(round.claim(of).rated_at?, round.claim(by).rated_at?)
}

/// Whether a member's loss has fallen far less than another one's.
fn learns_far_less(round: &Round<'_>, origin: Origin, than: Origin) -> bool {
    let [own, other] = [origin, than].map(|origin| u16::from(round.claim(origin).gain));
    own > 0 && other > 2 * own + GAIN_GAP
}
