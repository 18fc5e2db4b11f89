//! Tickets: one line with which a friend finds a run and joins it.

use anyhow::{Context, Result, bail};
use libp2p::{Multiaddr, PeerId};
use rumormill::base::codec;
use rumormill::base::id::RunId;
use rumormill::base::keys::{Keys, Signature};
use rumormill::consensus::ticket::{self, Guest, Terms};

use crate::net::{reach, with_peer};

/// What a ticket's text begins with.
const PREFIX: &str = "rumor";

/// The prefix of the invitation in a run file.
const INVITATION_PREFIX: &str = "invite";

/// Version of the text.
const VERSION: u8 = 1;

/// A ticket has an address of each kind, and further ones up to this number.
const ADDRESSES: usize = 4;

/// Maximum number of addresses that are read.
const ADDRESSES_MAX: usize = 8;

/// Maximum length of a ticket, in bytes.
const LEN_MAX: usize = 1024;

/// A ticket.
#[derive(Clone, Debug, PartialEq)]
pub struct TicketLine {
    /// First bytes of the run's identity.
    run: [u8; RunId::SHORT],
    /// The node that invites.
    pub inviter: PeerId,
    /// Where it can be reached, with its peer id.
    pub addresses: Vec<Multiaddr>,
    /// What makes the friend a member that votes; `None` if the inviter does not have the run's key.
    pub secret: Option<TicketSecret>,
}

/// The secret part of a ticket.
#[derive(Clone, Copy, derive_more::Debug, PartialEq, Eq)]
pub struct TicketSecret {
    #[debug(skip)]
    seed: [u8; 16],
    terms: Terms,
    signature: Signature,
}

/// The fields as they are encoded: run, inviter, addresses, secret.
type Encoded = ([u8; RunId::SHORT], Vec<u8>, Vec<Vec<u8>>, Option<([u8; 16], Terms, Signature)>);

impl TicketSecret {
    /// Signs an invitation with these terms.
    pub fn new(run: &RunId, run_key: &Keys, seed: [u8; 16], terms: Terms) -> TicketSecret {
        let guest = Guest::new(run, run_key, keys_of(&seed), terms);
        TicketSecret { seed, terms, signature: guest.ticket.signature }
    }

    /// The invitation, as a node uses it.
    pub fn guest(&self) -> Guest {
        let keys = keys_of(&self.seed);
        let ticket =
            ticket::Ticket { key: keys.id(), terms: self.terms, signature: self.signature };
        Guest { ticket, keys }
    }

    /// The secret as one word, as it is written in a run file.
    pub fn to_text(&self) -> String {
        let bytes = codec::encode(&(self.seed, self.terms, self.signature));
        format!("{INVITATION_PREFIX}{}", bs58::encode(bytes).with_check().into_string())
    }
}

impl std::str::FromStr for TicketSecret {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<TicketSecret, &'static str> {
        let damaged = "the invitation is damaged; copy the run file from its creator again";
        let word = text.trim().strip_prefix(INVITATION_PREFIX).ok_or(damaged)?;
        if word.len() > LEN_MAX {
            return Err(damaged);
        }
        let bytes = bs58::decode(word).with_check(None).into_vec().map_err(|_| damaged)?;
        let (seed, terms, signature) = codec::decode::<_, LEN_MAX>(&bytes).map_err(|_| damaged)?;
        Ok(TicketSecret { seed, terms, signature })
    }
}

fn keys_of(seed: &[u8; 16]) -> Keys {
    Keys::from_seed(&blake3::derive_key("rumormill v1 key of a ticket", seed))
}

impl TicketLine {
    /// A ticket with the best of the inviter's addresses: the first one of each kind, then others.
    pub fn new(
        run: &RunId,
        inviter: PeerId,
        addresses: &[Multiaddr],
        secret: Option<TicketSecret>,
    ) -> TicketLine {
        let is_first = |index: &usize| {
            addresses[..*index].iter().all(|before| reach(before) != reach(&addresses[*index]))
        };
        let (first, rest): (Vec<usize>, Vec<usize>) = (0..addresses.len()).partition(is_first);
        let count = first.len().max(ADDRESSES);
        let best = first.into_iter().chain(rest).take(count);
        let addresses = best.map(|index| with_peer(addresses[index].clone(), inviter)).collect();
        let run = std::array::from_fn(|index| run.0[index]);
        TicketLine { run, inviter, addresses, secret }
    }

    /// The run, in the short form of its identity.
    pub fn run(&self) -> String {
        hex::encode(self.run)
    }

    /// The ticket in a message, without the signs that people and chats put around it. Any other text stays as it is.
    pub fn found_in(text: &str) -> String {
        let word = text.trim_matches(|letter: char| !letter.is_alphanumeric());
        match word.split_at_checked(PREFIX.len()) {
            Some((prefix, rest))
                if prefix.eq_ignore_ascii_case(PREFIX)
                    && rest.len() > 20
                    && !rest.contains(['/', ':', '.']) =>
            {
                format!("{PREFIX}{rest}")
            }
            _ => text.into(),
        }
    }

    /// Whether this text looks like a ticket, not like an address.
    pub fn is_named(text: &str) -> bool {
        text.trim().starts_with(PREFIX) && !text.contains(['/', ':', '.'])
    }

    /// The ticket as one word.
    pub fn to_text(&self) -> String {
        let address = |address: &Multiaddr| {
            let mut address = address.clone();
            address.pop();
            address.to_vec()
        };
        let content: Encoded = (
            self.run,
            self.inviter.to_bytes(),
            self.addresses.iter().map(address).collect(),
            self.secret.map(|secret| (secret.seed, secret.terms, secret.signature)),
        );
        let text = bs58::encode(codec::encode(&content)).with_check_version(VERSION);
        format!("{PREFIX}{}", text.into_string())
    }

    /// Reads a ticket.
    ///
    /// # Errors
    /// The text is no ticket, or a part of it is missing.
    pub fn parse(text: &str) -> Result<TicketLine> {
        let text = text.trim().strip_prefix(PREFIX).filter(|text| text.len() < 2 * LEN_MAX);
        let bytes = text.and_then(|text| bs58::decode(text).with_check(None).into_vec().ok());
        let Some((version, content)) = bytes.as_deref().and_then(<[u8]>::split_first) else {
            bail!(
                "invalid ticket: it is incomplete or has a typo; copy the whole word that begins with '{PREFIX}' again"
            );
        };
        if *version != VERSION {
            bail!("this ticket is of another version of rumormill; install the same one");
        }
        let malformed = "this ticket was made by another version of rumormill";
        let content = codec::decode::<Encoded, LEN_MAX>(content).context(malformed)?;
        let (run, inviter, addresses, secret) = content;
        let inviter = PeerId::from_bytes(&inviter).context(malformed)?;
        let address =
            |bytes: Vec<u8>| Multiaddr::try_from(bytes).map(|address| with_peer(address, inviter));
        let addresses = addresses.into_iter().take(ADDRESSES_MAX).map(address);
        let addresses: Result<Vec<Multiaddr>, _> = addresses.collect();
        Ok(TicketLine {
            run,
            inviter,
            addresses: addresses.context(malformed)?,
            secret: secret.map(|(seed, terms, signature)| TicketSecret { seed, terms, signature }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rumormill::base::keys::Scheme;

    #[test]
    fn a_ticket_reads_back_and_parts_of_it_are_refused() {
        let (run, run_key) = (RunId([7; 32]), Keys::from_seed(&[2; 32]));
        let inviter = PeerId::random();
        let relay = format!("/ip4/198.51.100.7/tcp/7117/p2p/{}/p2p-circuit", PeerId::random());
        let all = ["/ip4/203.0.113.5/tcp/4001", "/ip4/203.0.113.6/tcp/4001", &relay]
            .into_iter()
            .chain(["/ip4/192.168.1.20/tcp/4001", "/ip4/10.0.0.20/tcp/4001"]);
        let all: Vec<Multiaddr> = all.map(|address| address.parse().unwrap()).collect();
        let secret = TicketSecret::new(&run, &run_key, [3; 16], Terms::lasting(5));
        let ticket = TicketLine::new(&run, inviter, &all, Some(secret));
        let kept = [0, 2, 3, 1].map(|index: usize| with_peer(all[index].clone(), inviter));
        assert_eq!((&*ticket.run(), &ticket.addresses[..]), ("070707070707", &kept[..]));
        let text = ticket.to_text();
        assert!(text.len() < 400 && TicketLine::is_named(&text), "{text}");
        assert_eq!(TicketLine::parse(&format!(" {text}\n")).unwrap(), ticket);
        assert_eq!(secret.to_text().parse(), Ok(secret));
        assert!(secret.to_text()[..60].parse::<TicketSecret>().is_err());
        assert!(!format!("{ticket:?}").contains("seed"));
        let guest = secret.guest();
        assert!(guest.ticket.is_valid(&run, Scheme::Ed25519, &run_key.id()));
        let (start, end) = text.split_at(text.len() / 2);
        let other = if end.starts_with('a') { "b" } else { "a" };
        for wrong in [
            &text[..text.len() - 1],
            &text[1..],
            "",
            "rumor",
            "rumor3QJmnh",
            &format!("{start}{other}{}", &end[1..]),
        ] {
            let error = TicketLine::parse(wrong).unwrap_err().to_string();
            assert!(error.contains("invalid ticket"), "{error}");
        }
    }
}
