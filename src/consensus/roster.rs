//! The roster: all members, and the height from which each one counts.
//!
//! Founders come first, then new members in the order in which certified heights admit
//! them. The roster of height `h` follows from the certified heights up to `h − 2`, so it is the same at every node. So
//! are the number of tolerated faults, the scale exponent and the members that are expected to work.
//!
//! A member can be retired. Its place stays vacant until no height looks back at its records. Then a new member takes it.

use std::collections::BTreeMap;
use std::ops::Range;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode, impl_borrow_decode};
use rumormill_base::id::{Height, NodeId, Origin};

/// The places of all members, with the heights in which each member counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    members: Vec<Member>,
    by_id: BTreeMap<NodeId, Origin>,
    /// The heights of a place's last member, if the place was ever vacant.
    tenures: BTreeMap<Origin, Range<u64>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    id: NodeId,
    /// The first height with this place.
    from: Height,
}

/// The end of the tenure of a member that is not retired.
const LASTING: u64 = u64::MAX;

/// Is added to the encoded height of a place if its tenure follows.
const HAS_TENURE: u64 = 1 << 63;

impl Roster {
    /// The founders.
    pub fn new(founders: &[NodeId]) -> Roster {
        let mut roster = Roster::default();
        for id in founders {
            roster.admit(*id, Height(0));
        }
        roster
    }

    /// Adds a member from a height on. Returns `false` if the node is a member already, or the roster is full.
    pub fn admit(&mut self, id: NodeId, from: Height) -> bool {
        if self.by_id.contains_key(&id) || self.members.len() >= ROSTER_LEN_MAX {
            return false;
        }
        self.by_id.insert(id, Origin(self.members.len() as u16));
        self.members.push(Member { id, from });
        true
    }

    /// Gives a new member a place that [`Roster::free_places`] has named.
    pub fn seat(&mut self, id: NodeId, place: Origin, from: Height) {
        let Some(member) = self.members.get_mut(place.index()) else {
            self.admit(id, from);
            return;
        };
        member.id = id;
        self.by_id.insert(id, place);
        self.tenures.insert(place, from.0..LASTING);
    }

    /// Makes a member's place vacant from a height on. The node can join again.
    pub fn retire(&mut self, origin: Origin, height: Height) {
        let Some(from) = self.from(origin) else { return };
        self.by_id.remove(&self.members[origin.index()].id);
        self.tenures.insert(origin, from.0..height.0);
    }

    /// The places for new members, in order: those that became vacant before this height, and then new ones.
    pub fn free_places(&self, before: Height) -> impl Iterator<Item = Origin> + '_ {
        let vacant = self.tenures.iter().filter(move |(_, tenure)| tenure.end < before.0);
        vacant
            .map(|(place, _)| *place)
            .chain((self.len() as u16..ROSTER_LEN_MAX as u16).map(Origin))
    }

    /// Whether a place has no member at a recent or open height.
    #[inline]
    pub fn is_vacant(&self, place: Origin, height: Height) -> bool {
        self.tenures.get(&place).is_some_and(|tenure| !tenure.contains(&height.0))
    }

    /// The number of members that are not retired.
    pub fn members(&self) -> usize {
        self.by_id.len()
    }

    /// The number of places at a height. Members are admitted in the order of heights.
    pub fn len_at(&self, height: Height) -> usize {
        self.members.partition_point(|member| member.from <= height)
    }

    /// The number of places.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there is no member.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The identity of a member.
    pub fn id(&self, origin: Origin) -> Option<&NodeId> {
        self.members.get(origin.index()).map(|member| &member.id)
    }

    /// The height from which a member counts.
    pub fn from(&self, origin: Origin) -> Option<Height> {
        let later = self.tenures.get(&origin).map(|tenure| Height(tenure.start));
        later.or(self.members.get(origin.index()).map(|member| member.from))
    }

    /// The position of a node.
    pub fn origin(&self, id: &NodeId) -> Option<Origin> {
        self.by_id.get(id).copied()
    }

    /// All members in order, without the retired ones.
    pub fn ids(&self) -> impl Iterator<Item = (Origin, &NodeId)> {
        let places = (0..).map(Origin).zip(self.members.iter().map(|member| &member.id));
        places
            .filter(|(place, _)| self.tenures.get(place).is_none_or(|tenure| tenure.end == LASTING))
    }
}

impl Encode for Roster {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.members.len().encode(encoder)?;
        for (place, Member { id, from }) in (0..).map(Origin).zip(&self.members) {
            match self.tenures.get(&place) {
                None => (id, from.0).encode(encoder)?,
                Some(tenure) => (id, from.0 | HAS_TENURE, tenure).encode(encoder)?,
            }
        }
        Ok(())
    }
}

impl<Context> Decode<Context> for Roster {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (mut roster, mut before) = (Roster::new(&[]), 0);
        for index in 0..usize::decode(decoder)? {
            let (place, (id, marked)) = (Origin(index as u16), <(NodeId, u64)>::decode(decoder)?);
            let from = marked & !HAS_TENURE;
            let tenure = (marked != from).then(|| Range::<u64>::decode(decoder)).transpose()?;
            let is_retired = tenure.as_ref().is_some_and(|tenure| tenure.end != LASTING);
            let is_twice = !is_retired && roster.by_id.insert(id, place).is_some();
            roster.members.push(Member { id, from: Height(from) });
            roster.tenures.extend(tenure.map(|tenure| (place, tenure)));
            if from < before || is_twice || index >= ROSTER_LEN_MAX {
                return Err(DecodeError::Other("members are out of order"));
            }
            before = from;
        }
        Ok(roster)
    }
}

impl_borrow_decode!(Roster);

/// The largest roster. Origin indices are 16 bits wide, and the finals of 4,096 voters have at most 410 KB.
pub const ROSTER_LEN_MAX: usize = 4096;

/// Maximum number of founders that a run's key signs. Further nodes join the run.
pub const FOUNDERS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joiners_count_from_their_height_on() {
        let mut roster = Roster::new(&[NodeId([1; 32]), NodeId([2; 32])]);
        assert!(roster.admit(NodeId([3; 32]), Height(5)));
        assert!(!roster.admit(NodeId([3; 32]), Height(6)));
        assert_eq!((roster.len_at(Height(4)), roster.len_at(Height(5))), (2, 3));
        assert_eq!(roster.origin(&NodeId([3; 32])), Some(Origin(2)));
    }

    #[test]
    fn a_retired_member_makes_room_and_may_join_again() {
        let [founder, visitor, next] = [1, 2, 3].map(|byte| NodeId([byte; 32]));
        let mut roster = Roster::new(&[founder]);
        roster.seat(visitor, Origin(1), Height(5));
        roster.retire(Origin(1), Height(50));
        assert_eq!(roster.free_places(Height(50)).next(), Some(Origin(2)));
        roster.seat(visitor, Origin(2), Height(60));
        let decoded =
            rumormill_base::codec::decode::<Roster, 1024>(&rumormill_base::codec::encode(&roster));
        assert_eq!(decoded.unwrap(), roster);

        assert_eq!(roster.free_places(Height(51)).next(), Some(Origin(1)));
        roster.seat(next, Origin(1), Height(90));
        assert_eq!(
            [89, 90].map(|height| roster.is_vacant(Origin(1), Height(height))),
            [true, false]
        );
        assert_eq!(
            [next, visitor].map(|id| roster.origin(&id)),
            [Some(Origin(1)), Some(Origin(2))]
        );
    }
}
