//! Attacks as the command line names them.

use std::str::FromStr;

use rumormill::fault::{Fault, FaultKind};

/// Factors that a search tries: multiples of σ for alie, multiples of the mean for foe.
const ALIE_FACTORS: [f64; 5] = [0.5, 1.0, 1.5, 2.0, 3.0];
const FOE_FACTORS: [f64; 5] = [0.1, 0.5, 1.0, 2.0, 4.0];

/// What faulty nodes do. With several faults, the worst one counts.
#[derive(Clone, Debug)]
pub(super) struct NamedAttack {
    /// The name as given on the command line.
    pub(super) name: String,
    faults: Vec<Fault>,
}

impl NamedAttack {
    /// The faults to try; `None` if there are no faulty nodes.
    pub(super) fn faults(attack: Option<&NamedAttack>) -> Vec<Option<Fault>> {
        attack.map_or(vec![None], |attack| attack.faults.iter().copied().map(Some).collect())
    }
}

impl FromStr for NamedAttack {
    type Err = String;

    fn from_str(text: &str) -> Result<NamedAttack, String> {
        let name = text.to_owned();
        let Some(kind) = text.strip_suffix(":search") else {
            let fault =
                text.parse().map_err(|error: rumormill::fault::FaultError| error.to_string())?;
            return Ok(NamedAttack { name, faults: vec![fault] });
        };
        let kind: FaultKind =
            kind.parse().map_err(|error: rumormill::base::names::UnknownName| error.to_string())?;
        let factors = match kind {
            FaultKind::Alie => ALIE_FACTORS,
            FaultKind::Foe => FOE_FACTORS,
            _ => return Err(format!("{kind} has no factor to search for; alie and foe have")),
        };
        let fault = |factor| Fault { kind, factor: Some(factor) };
        Ok(NamedAttack { name, faults: factors.map(fault).to_vec() })
    }
}
