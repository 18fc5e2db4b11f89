//! What the members of a run have to share about the head of a linear probe.

use std::fmt;
use std::num::NonZeroUsize;
use std::str::FromStr;

use super::Standardization;
use super::standardization::DAMAGED;

/// The most tokens whose logits a head changes. With one class for all other tokens, the classes are a
/// power of two, with which probes share the most work.
pub const HEAD_TOKENS: usize = 63;

/// The inputs and outputs of a head. The default stands for one that the run's creator has not measured yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinearHead {
    /// That of the last hidden states.
    pub standardization: Standardization,
    /// The tokens whose logits it changes, in increasing order. A classifier has none.
    pub tokens: Vec<u32>,
    /// The training rows of all members, from which a classifier's penalty follows. Heads of
    /// releases up to 0.8.0 lack them.
    pub rows: Option<NonZeroUsize>,
}

impl LinearHead {
    /// Whether the run's creator has measured it.
    pub fn is_measured(&self) -> bool {
        self.standardization.features().len() > 0
    }
}

impl fmt::Display for LinearHead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.standardization.fmt(f)?;
        self.tokens.iter().try_for_each(|token| write!(f, ",{token}"))?;
        self.rows.map_or(Ok(()), |rows| write!(f, "/{rows}"))
    }
}

impl FromStr for LinearHead {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<LinearHead, &'static str> {
        let (text, rows) = match text.split_once('/') {
            Some((text, rows)) => (text, Some(rows.parse().map_err(|_| DAMAGED)?)),
            None => (text, None),
        };
        let mut parts = text.split(',');
        let standardization = parts.next().unwrap_or_default().parse()?;
        let tokens: Option<Vec<u32>> = parts.map(|token| token.parse().ok()).collect();
        let tokens = tokens
            .filter(|tokens| tokens.len() <= HEAD_TOKENS && tokens.is_sorted_by(|a, b| a < b))
            .ok_or(DAMAGED)?;
        Ok(LinearHead { standardization, tokens, rows })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_few_and_in_order() {
        let tokens = |text: &str| text.parse::<LinearHead>().map(|head| head.tokens).ok();
        assert_eq!(tokens("3f804000,2,17"), Some(vec![2, 17]));
        let with_rows = "3f804000,2/4000";
        assert_eq!(with_rows.parse::<LinearHead>().unwrap().to_string(), with_rows);
        let many = (0..=HEAD_TOKENS).fold(String::new(), |text, token| format!("{text},{token}"));
        for damaged in [",17,2", ",2,2", ",", ",-1", ",x", "/0", "/", &many] {
            assert_eq!(tokens(&format!("3f804000{damaged}")), None, "{damaged}");
        }
    }
}
