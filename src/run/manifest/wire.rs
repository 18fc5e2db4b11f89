//! How a manifest travels: as its version, and then its JSON.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode, impl_borrow_decode};
use serde::Deserialize;

use super::{Admission, JSON_LEN_MAX, Manifest, PROTOCOL_VERSION};

/// What this program reads of a later version's manifest, to list its run.
#[derive(Deserialize)]
struct Outline {
    name: String,
    model: String,
    data: String,
    admission: Admission,
}

impl Encode for Manifest {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.version, self.json()).encode(encoder)
    }
}

impl<Context> Decode<Context> for Manifest {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (version, json) = <(u16, String)>::decode(decoder)?;
        if json.len() > JSON_LEN_MAX {
            return Err(DecodeError::Other("the manifest is too long"));
        }
        if version > PROTOCOL_VERSION {
            return Ok(of_later_version(version, &json));
        }
        match serde_json::from_str::<Manifest>(&json) {
            Ok(manifest) if manifest.version == version => Ok(manifest),
            _ if version < PROTOCOL_VERSION => Err(DecodeError::Other(
                "the other node has rumormill 0.8.0 or older, and needs an update",
            )),
            _ => Err(DecodeError::Other("the settings of the manifest are malformed")),
        }
    }
}

impl_borrow_decode!(Manifest);

/// Stands in for a manifest with unknown settings. [`Manifest::check`] asks for an update.
fn of_later_version(version: u16, json: &str) -> Manifest {
    let unknown = Manifest { version, ..Manifest::template() };
    match serde_json::from_str(json) {
        Ok(Outline { name, model, data, admission }) => {
            Manifest { name, model, data, admission, ..unknown }
        }
        Err(_) => unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::codec;
    use crate::base::id::NodeId;
    use crate::consensus::roster::ROSTER_LEN_MAX;
    use crate::run::failure::Baseline;
    use crate::run::manifest::Founders;

    fn decoded(bytes: &[u8]) -> Result<Manifest, codec::DecodeError> {
        codec::decode::<Manifest, { codec::FRAME_LEN_MAX }>(bytes)
    }

    #[test]
    fn a_manifest_arrives_as_it_was_sent() {
        let baseline = Some(Baseline { rows: 3, loss: 0.7, score: 0.5, trial_score: Some(0.9) });
        let founders = Founders::Members(vec![NodeId([7; 32]); ROSTER_LEN_MAX]);
        for manifest in [
            Manifest { baseline, ..Manifest::template() },
            Manifest { founders, ..Manifest::template() },
            Manifest { version: 19, validation_rows: 7, ..Manifest::template() },
        ] {
            assert_eq!(decoded(&codec::encode(&manifest)), Ok(manifest));
        }
    }

    #[test]
    fn unknown_settings_ask_for_an_update_if_they_are_of_a_later_version() {
        let named = Manifest { name: "ours".into(), ..Manifest::template() };
        let json = named.json().replace("window", "vindow");
        let later = |json: &str| decoded(&codec::encode(&(PROTOCOL_VERSION + 1, json))).unwrap();
        assert_eq!(later(&json).name, "ours");
        for manifest in [later(&json), later("no JSON")] {
            let error = manifest.check().unwrap_err();
            assert!(error.problem.ends_with("update the program"), "{error}");
        }
        assert!(decoded(&codec::encode(&(PROTOCOL_VERSION, json))).is_err());
    }

    #[test]
    fn both_versions_of_a_manifest_must_agree() {
        let later = Manifest { version: PROTOCOL_VERSION + 1, ..Manifest::template() };
        assert!(decoded(&codec::encode(&(PROTOCOL_VERSION, later.json()))).is_err());
    }

    /// Its bytes have the run's name in the place of the JSON.
    #[test]
    fn a_node_of_an_earlier_release_is_said_to_need_an_update() {
        let error = decoded(&codec::encode(&(25_u16, "rumormill", 1_u64))).unwrap_err();
        assert!(error.to_string().contains("needs an update"), "{error}");
    }
}
