//! Numbers of bytes, and bytes per second, as people write them.

use std::fmt;
use std::str::FromStr;

/// A limit on a number of bytes, such as `20GB`. `none` is infinite.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Bytes(pub f64);

/// A limit on the bytes per second, such as `2Mbit/s` or `250kB/s`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rate(pub f64);

/// Below this number of bytes per second, the handshake of a connection takes too long.
const RATE_MIN: f64 = 4000.0;

impl FromStr for Bytes {
    type Err = String;

    fn from_str(text: &str) -> Result<Bytes, String> {
        if text == "none" {
            return Ok(Bytes(f64::INFINITY));
        }
        let size = text
            .parse::<bytesize::ByteSize>()
            .ok()
            .filter(|size| size.0 >= 1000 && text.ends_with(char::is_alphabetic));
        size.map(|size| Bytes(size.0 as f64)).ok_or_else(|| {
            "expected at least 1kB with its unit, such as 500MB or 20GB, or none".into()
        })
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        let amount = ["/s", "ps"].iter().find_map(|unit| text.strip_suffix(unit)).unwrap_or(text);
        let bytes = match ["bit", "Bit", "b"].iter().find_map(|unit| amount.strip_suffix(unit)) {
            Some(bits) => format!("{bits}B").parse().map(|Bytes(bits)| bits / 8.0),
            None => amount.parse().map(|Bytes(bytes)| bytes),
        };
        let rate = bytes.ok().filter(|rate| *rate >= RATE_MIN);
        rate.map(Rate).ok_or_else(|| {
            "expected at least 32kbit/s with its unit, such as 2Mbit/s or 250kB/s, or none".into()
        })
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.is_finite() {
            true => bytesize::ByteSize(self.0 as u64).display().si().fmt(f),
            false => f.write_str("none"),
        }
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", Bytes(self.0), if self.0.is_finite() { "/s" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_are_no_bytes() {
        for text in ["2Mbit/s", "2 Mbps", "2000kbit", "2Mb/s", "250kB/s", "0.25 MB", "250k"] {
            assert_eq!(text.parse(), Ok(Rate(250_000.0)), "{text}");
        }
        assert_eq!("1.5 GiB".parse(), Ok(Bytes(f64::from(3 << 29))));
    }

    #[test]
    fn what_has_no_unit_or_is_too_small_is_refused() {
        for text in ["", "100000", "-1GB", "0GB", "NaN GB", "1,5GB", "fast", "5B"] {
            assert!(text.parse::<Bytes>().is_err() && text.parse::<Rate>().is_err(), "{text}");
        }
    }

    #[test]
    fn what_is_written_is_read_again() {
        for rate in (0..12)
            .map(|power| Rate(12_500.0 * 10f64.powi(power)))
            .step_by(3)
            .chain([Rate(f64::INFINITY)])
        {
            assert_eq!(rate.to_string().parse(), Ok(rate));
        }
    }
}
