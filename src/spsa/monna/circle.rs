//! Who judges whom. The members stand in a circle, and each judges itself and those that follow it.

use crate::base::id::Origin;
use crate::run::manifest::SEATS;

/// The most members that one judges. So all members of a [committee](crate::spsa::committee) judge
/// each other. Among this many judges, a third of liars in the run is seldom a majority.
pub const SUBJECTS_MAX: usize = SEATS;

/// The members that are judged in a height.
pub(crate) struct Circle {
    members: Vec<Origin>,
}

impl Circle {
    pub(crate) fn new(members: &[Origin]) -> Circle {
        let mut members = members.to_vec();
        members.sort_by_key(Circle::place);
        Circle { members }
    }

    /// Multiples of the golden ratio spread members that have joined together around the circle.
    fn place(origin: &Origin) -> u16 {
        origin.0.wrapping_mul(40_503)
    }

    /// The subjects of a judge, in the order of its report. It need not be in the circle itself.
    pub(crate) fn subjects(&self, judge: Origin) -> impl Iterator<Item = Origin> + '_ {
        let place = Circle::place(&judge);
        let first = self.members.partition_point(|member| Circle::place(member) < place);
        let around = self.members.iter().cycle().skip(first);
        around.take(self.members.len().min(SUBJECTS_MAX)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_has_equally_many_judges_and_few_of_those_that_joined_with_it() {
        for count in [1, 7, 40, 256] {
            let members: Vec<Origin> = (0..count).map(Origin).collect();
            let circle = Circle::new(&members);
            for member in &members {
                let is_judge = |judge: &&Origin| circle.subjects(**judge).any(|it| it == *member);
                let judges: Vec<_> = members.iter().filter(is_judge).collect();
                assert_eq!(judges.len(), members.len().min(SUBJECTS_MAX));
                let of_last_third = judges.iter().filter(|judge| judge.0 >= count - count / 3);
                assert!(2 * of_last_third.count() < judges.len());
            }
        }
    }
}
