//! What a machine has heard, as a code that people send to another machine. There, `doctor` compares both.

use std::collections::BTreeSet;
use std::net::IpAddr;

use libp2p::Multiaddr;
use serde::{Deserialize, Serialize};

use super::finding::Finding;
use crate::net::{Reach, ip_of, is_same_network, reach};

/// Maximum length of a code. Decoding takes time by its square.
const CODE_LEN_MAX: usize = 8192;

/// Seconds by which the other machine's clock may be ahead.
const CLOCK_AHEAD_S_MAX: u64 = 600;

/// What a machine knows of itself and its network. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Findings {
    /// The newest protocol of its program.
    pub(super) protocol: u16,
    pub(super) unix_s: u64,
    /// The short identity of its run.
    pub(super) run: Option<String>,
    /// Whether a node runs there. Then the addresses are that node's.
    pub(super) running: bool,
    pub(super) addresses: Vec<Multiaddr>,
    /// The machines whose nodes it has heard by multicast.
    pub(super) heard: BTreeSet<IpAddr>,
}

impl Findings {
    pub(super) fn to_code(&self) -> String {
        bs58::encode(serde_json::json!(self).to_string()).with_check().into_string()
    }

    pub(super) fn from_code(code: &str) -> Result<Findings, &'static str> {
        let code: String = code.split_whitespace().collect();
        let bytes = (code.len() <= CODE_LEN_MAX)
            .then(|| bs58::decode(code).with_check(None).into_vec().ok())
            .flatten();
        bytes
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .ok_or("copy the whole last line of `rumormill doctor` on the other machine")
    }

    fn ips(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses
            .iter()
            .filter(|address| matches!(reach(address), Reach::Public | Reach::Vpn | Reach::Private))
            .filter_map(ip_of)
    }

    /// What differs between this machine and the other one, by subject.
    pub(super) fn compare(&self, other: &Findings) -> Vec<(&'static str, Finding)> {
        let mut findings =
            vec![("both runs", self.runs(other)), ("both networks", self.networks(other))];
        if self.protocol != other.protocol {
            let older = if self.protocol < other.protocol { "this" } else { "the other" };
            findings.push((
                "both programs",
                Err(format!("{older} machine has an older rumormill: update it")),
            ));
        }
        if other.unix_s > self.unix_s + CLOCK_AHEAD_S_MAX {
            let minutes = (other.unix_s - self.unix_s) / 60;
            findings.push((
                "both clocks",
                Err(format!(
                    "the other machine's clock is {minutes} minutes ahead: set the wrong one"
                )),
            ));
        }
        findings
    }

    fn runs(&self, other: &Findings) -> Finding {
        match (&self.run, &other.run) {
            (Some(ours), Some(theirs)) if ours != theirs => Err(format!(
                "this machine has run {ours}, the other one {}: copy one run.toml to both, or use a ticket",
                theirs.escape_debug()
            )),
            _ if !self.running && !other.running => {
                Err("no node runs on either machine: start one, and compare again".into())
            }
            (Some(run), Some(_)) => Ok(format!("both machines have run {run}")),
            _ => Ok("one machine has no run yet; give it run.toml or a ticket".into()),
        }
    }

    fn networks(&self, other: &Findings) -> Finding {
        let hears = |listener: &Findings, speaker: &Findings| {
            speaker
                .ips()
                .any(|ip| listener.heard.contains(&ip) && listener.ips().all(|own| own != ip))
        };
        let is_open = |survey: &Findings| {
            survey.addresses.iter().any(|address| reach(address) <= Reach::Relayed)
        };
        let deaf = |machine: &str| {
            Err(format!(
                "multicast arrives in one direction only: allow UDP port 5353 in the firewall of {machine} machine"
            ))
        };
        match (hears(self, other), hears(other, self)) {
            (true, false) if self.running => deaf("the other"),
            (false, true) if other.running => deaf("this"),
            (true, _) | (_, true) => Ok("both machines are in one network, and multicast arrives".into()),
            _ if is_open(self) || is_open(other) => Ok("neither machine hears the other by multicast, but one has a public address or a relay: join by its ticket".into()),
            _ if self.ips().any(|ours| other.ips().any(|theirs| is_same_network(ours, theirs))) => Err(
                "the addresses look alike, but neither machine hears the other: in one network, turn off 'client isolation' in the router, or \
                join by ticket; two homes need `share --public-relays`".into(),
            ),
            _ => Err("the machines are in different private networks: start the inviting node with `share --public-relays`, or with the --relay ADDRESS of a `rumormill relay`".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(ip: &str, heard: &str) -> Findings {
        let addresses = vec![format!("/ip4/{ip}/tcp/1").parse().unwrap()];
        Findings {
            addresses,
            running: true,
            heard: heard.parse().into_iter().collect(),
            ..Findings::default()
        }
    }

    #[test]
    fn what_each_machine_heard_names_the_cause() {
        let (ours, deaf) = (machine("10.0.0.1", "10.0.0.2"), machine("10.0.0.2", ""));
        assert!(ours.networks(&machine("10.0.0.2", "10.0.0.1")).is_ok());
        assert!(ours.networks(&deaf).unwrap_err().contains("of the other machine"));
        assert!(deaf.networks(&ours).unwrap_err().contains("of this machine"));
        assert!(deaf.networks(&machine("10.0.0.3", "")).unwrap_err().contains("client isolation"));
        assert!(
            deaf.networks(&machine("192.168.1.3", "")).unwrap_err().contains("different private")
        );
    }

    #[test]
    fn only_a_whole_code_is_read() {
        let survey = machine("10.0.0.1", "10.0.0.2");
        let code = survey.to_code();
        assert_eq!(Findings::from_code(&code), Ok(survey));
        assert!((0..code.len()).all(|len| Findings::from_code(&code[..len]).is_err()));
    }
}
