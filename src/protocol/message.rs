//! What travels between nodes: frames on an edge, requests and answers.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::stored::StoredHeight;
use crate::base::codec::{self, DecodeError, FRAME_LEN_MAX, RESPONSE_LEN_MAX};
use crate::base::id::{NodeId, RunId};
use crate::consensus::blob::{BlobId, Piece};
use crate::consensus::block::{CertifiedBlock, Control, Proposal};
use crate::consensus::genesis::{Founding, Presence};
use crate::consensus::header::Header;
use crate::consensus::ledger::{Evidence, SegmentDelta};
use crate::consensus::result::SignedResult;
use crate::consensus::simplex::{View, VoteKind, VoteSignature};
use crate::consensus::tally::VoteRequest;
use crate::consensus::ticket::{Pass, Revocation};
use crate::run::manifest::Manifest;
use crate::run::name::SignedName;
use crate::run::upgrade::Statement;

/// A frame of the exchange protocol.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Frame {
    /// First on every new link, in both directions.
    Hello {
        /// The run that the sender takes part in.
        manifest: Box<Manifest>,
        /// How the run has started at the sender, if it has.
        start: Option<Start>,
        /// The sender has not received the receiver's hello, and asks for it.
        answer: bool,
    },
    /// Sent while a run gathers its founders.
    Start {
        /// Nodes that are present.
        present: Vec<Presence>,
        /// The founders, once they are known.
        founding: Option<Founding>,
    },
    /// A part of an exchange, which begins when an edge clock fires.
    Exchange(Exchange),
    /// News or a piece of a large record. Only runs of the sparse method have these.
    Transfer(Transfer),
    /// The sender has a link to every member, so it wants votes and small records from their
    /// authors. Only runs with `sparse.fit.direct_neighbors_max` have these.
    Direct {
        /// The sender's lowest open height. `None` if it has lost such a link, and needs gossip.
        height: Option<u64>,
    },
    /// The sender has finished the run, and can send its final model. Only runs of SPSA have these.
    Result {
        /// That model, with the signatures that the sender has.
        result: SignedResult,
        /// The headers that have changed the voters since the receiver's last height.
        handovers: Vec<Header>,
    },
}

/// What neighbors tell each other about blobs.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Transfer {
    /// The sender holds pieces of these blobs. A bit stands for each piece, and no bits for all of them.
    Have(Vec<(BlobId, Vec<u8>)>),
    /// The sender asks what the receiver holds of these blobs.
    Ask(Vec<BlobId>),
    /// The sender asks for these pieces.
    Want(Vec<(BlobId, Vec<u32>)>),
    /// A piece that was asked for, or pushed.
    Piece(Piece),
    /// All pieces of this small blob follow, because the receiver has sent [`Frame::Direct`].
    Push(BlobId),
}

/// How a run has started. This tells apart two starts with the same manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Start {
    /// The identity that signatures name ([`Protocol::genesis_id`](crate::protocol::Protocol::genesis_id)).
    pub genesis_id: RunId,
    /// The first founder: the node that made the run.
    pub creator: NodeId,
    /// Members so far.
    pub members: u16,
}

/// The stage of an exchange. An exchange takes one and a half round trips.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Stage {
    /// The initiator says what it holds.
    Open,
    /// The other node sends what the initiator lacks, and says what it holds itself.
    Answer,
    /// The initiator sends what the other node lacks.
    Close,
}

/// One frame of an exchange. Every list may be empty. What does not fit waits for the next exchange.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Exchange {
    /// Frames sent on this link so far, modulo 256: a gap means that frames were lost.
    pub sequence: u8,
    /// The stage.
    pub stage: Stage,
    /// Whether `have` is complete. Otherwise it contains only changes since the last frame.
    pub full: bool,
    /// The sender has lost track of what the receiver holds and wants a full `have`.
    pub ask_full: bool,
    /// Number of heights certified at the sender.
    pub certified: u64,
    /// The lower of both nodes' certified heights, as far as the sender knows.
    pub common: u64,
    /// First bytes of the sender's digest chain at that height. The receiver's must be the same.
    pub tag: [u8; 4],
    /// What the sender holds.
    pub have: Vec<Have>,
    /// What the receiver lacks.
    pub segments: Vec<SegmentDelta>,
    /// What the sender wants to be told of its decision.
    pub wish: VoteRequest,
    /// Ballots about the height that the receiver decides on.
    pub ballots: Vec<Ballots>,
    /// Proposals that ballots name, with their height.
    pub proposals: Vec<(u64, Arc<Proposal>)>,
    /// Control records, with their height.
    pub controls: Vec<(u64, Control)>,
    /// Proofs of equivocation in uncertified heights.
    pub evidence: Vec<Evidence>,
    /// Segments that the sender wants from their start: (height, origin).
    pub wanted: Vec<(u64, u16)>,
    /// Hashes of the sender's records, if a proposal counts other records. A neighbor with other records sends
    /// them. Both together prove that their origin contradicted itself.
    pub sums: Vec<Sums>,
}

impl Exchange {
    /// A frame without content, from a node with this number of certified heights. It names no history yet.
    pub fn empty(stage: Stage, certified: u64) -> Exchange {
        Exchange {
            sequence: 0,
            stage,
            full: false,
            ask_full: false,
            certified,
            common: u64::MAX,
            tag: [0; 4],
            have: Vec::new(),
            segments: Vec::new(),
            wish: VoteRequest::Everything,
            ballots: Vec::new(),
            proposals: Vec::new(),
            controls: Vec::new(),
            evidence: Vec::new(),
            wanted: Vec::new(),
            sums: Vec::new(),
        }
    }
}

/// Lengths of the segments that a node holds of a height.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Have {
    /// The height.
    pub height: u64,
    /// (origin, bytes held).
    pub lens: Vec<(u16, u32)>,
}

/// Hashes of a height's segments.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Sums {
    /// The height.
    pub height: u64,
    /// (origin, bytes, first bytes of their hash).
    pub sums: Vec<(u16, u32, [u8; 8])>,
}

/// Ballots that say the same in the same view.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ballots {
    /// The height.
    pub height: u64,
    /// The view.
    pub view: View,
    /// What the voters said.
    pub kind: VoteKind,
    /// Voters and their signatures.
    pub signatures: Vec<(u16, VoteSignature)>,
}

/// A question to a neighbor, outside the exchange.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Request {
    /// The manifest of the neighbor's run, for a node that joins by address.
    Manifest,
    /// The founders of the run.
    Founders,
    /// Certified heights from this one on, as many as fit.
    History {
        /// The first height wanted.
        from: u64,
    },
    /// Headers from this height on, up to the newest height in which voters named a model.
    Headers {
        /// The first height whose voters the sender does not know.
        from: u64,
    },
    /// A piece of a file with which a node can begin.
    Checkpoint {
        /// Number of certified heights, a multiple of [`MODEL_EVERY`](crate::consensus::block::MODEL_EVERY) or all of a run.
        certified: u64,
        /// Which file.
        part: Part,
        /// The first byte wanted.
        offset: u64,
    },
    /// This node is at work, as the process with this random number. Neighbors answer with [`Response::Twin`] if another
    /// process with the same identity is, too.
    Here {
        /// The process.
        process: u64,
    },
    /// This node has a ticket. The answer is [`Response::Nothing`] if it counts, and otherwise [`Response::Refused`].
    Pass(Pass),
    /// Where other members are.
    Addresses,
    /// The [summary](crate::data::summary::Summary) of a founder's rows, as JSON, for a creator that is [`Response::Gathering`].
    /// In a run of scripts, it is a summary of a member's input features, for its neighbors.
    Summary(String),
    /// This node cannot join. The receiver tells its user.
    Unfit(Misfit),
    /// The receiver is to keep these names, and to pass them on.
    Names(Vec<SignedName>),
    /// A piece of the list of files that [`Manifest::code`] names. The answer is a [`Response::Checkpoint`].
    Listing {
        /// The first byte wanted.
        offset: u64,
    },
    /// A piece of these files, which follow each other in one stream. The answer is a [`Response::Checkpoint`].
    Project {
        /// The first byte wanted.
        offset: u64,
    },
    /// How far this friend is. The receiver tells its user.
    Stage(super::stage::StageReport),
    /// The run's creator has revoked these tickets and members, and that is not certified yet.
    Revoked(Vec<Revocation>),
    /// This node has finished the run, and has met the members at these places of the roster at its
    /// end. The answer is a [`Response::Present`].
    Finished(Vec<u16>),
    /// What the voters of a run of an earlier release have said about its successor. The answer is
    /// a [`Response::Upgrade`].
    Upgrade,
}

/// Why a node does not fit a run. Only its own user learns the details, because they may show its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, derive_more::Display)]
pub enum Misfit {
    /// Its file cannot be read with the run's columns.
    #[display("its file is unreadable, or lacks the run's columns")]
    Columns,
    /// Its rows do not make a dataset.
    #[display("its labels do not fit the run's, or it has too few rows")]
    Labels,
    /// It lacks the run's data.
    #[display("it has other data than the run, or none")]
    Data,
    /// Its weights, its program or its script are not the run's.
    #[display("its weights, program or script are not those of the run")]
    Model,
    /// Its rows seem to be [encoded differently](crate::data::mismatch) from the founders'.
    #[display("its file seems to use different units or class numbers from the founders'")]
    Mismatch,
}

/// Why a run that is not open does not admit a node that has shown a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, derive_more::Display)]
pub enum Refusal {
    /// The run's key has not signed the ticket.
    #[display("the ticket is for another run")]
    Foreign,
    /// As many members as it allows have joined with it.
    #[display("the ticket is used up")]
    UsedUp,
    /// Its time is over.
    #[display("the ticket has expired")]
    Expired,
    /// The run's creator has withdrawn it.
    #[display("the ticket was withdrawn")]
    Withdrawn,
    /// The run's creator has removed this member.
    #[display("this member was removed from the run")]
    Removed,
}

/// The files with which a node can begin: those of the state after some certified heights, and the training data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Part {
    /// The [snapshot](crate::protocol::Snapshot).
    Snapshot,
    /// The model, as a safetensors file.
    Model,
    /// The training data, if the neighbor shares them. Instead of a height, the request has 0, or the key of a copy that the
    /// neighbor has fetched.
    Data,
    /// The hashes of the model's pieces, with which they can come from other neighbors.
    Pieces,
    /// The same hashes for the shared data. The key of their copies follows from these.
    DataPieces,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Response {
    /// The manifest.
    Manifest(Box<Manifest>),
    /// The signed list of the founders. `None` if the manifest names them, or they are not known yet.
    Founders(Option<Founding>),
    /// Certified heights in order.
    History(Vec<CertifiedBlock>),
    /// The neighbor keeps only the certified heights from this one on.
    HistoryFrom(u64),
    /// Headers in order. The last one names a model, unless more headers follow.
    Headers(Vec<Header>),
    /// A part of a file.
    Checkpoint {
        /// Length of the whole file, in bytes.
        total: u64,
        /// Bytes from the requested offset on.
        bytes: Vec<u8>,
    },
    /// The neighbor does not have what was asked for.
    Nothing,
    /// Two processes with the asking node's identity are at work.
    Twin,
    /// The run is not open, and the asking node is no member and has shown no valid ticket.
    Private,
    /// Members, each with its addresses in the binary form of libp2p.
    Addresses(Vec<(NodeId, Vec<Vec<u8>>)>),
    /// The ticket does not count.
    Refused(Refusal),
    /// There is no manifest yet, because the run's creator waits for the summaries of the founders' rows.
    Gathering {
        /// The run's [outline](crate::data::schema::Outline), as JSON. `None` once the asking node's summary is there.
        outline: Option<String>,
        /// The number of founders that are still missing.
        missing: u16,
    },
    /// Certified heights in order, with their verdicts.
    JudgedHistory(Vec<StoredHeight>),
    /// The members that the neighbor knows to be there, by their places in the roster.
    Present(Vec<u16>),
    /// The asking founder's summary is refused, because of this [mismatch](crate::data::mismatch).
    Mismatch(String),
    /// The statements of an [upgrade](crate::run::upgrade). A node of the successor has only the votes.
    Upgrade(Vec<Statement>),
}

impl Frame {
    /// The frame's bytes.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// A frame from a peer's bytes.
    ///
    /// # Errors
    /// Not a frame, or larger than [`FRAME_LEN_MAX`].
    pub fn decode(bytes: &[u8]) -> Result<Frame, DecodeError> {
        codec::decode::<Frame, FRAME_LEN_MAX>(bytes)
    }
}

impl Request {
    /// The request's bytes.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// A request from a peer's bytes.
    ///
    /// # Errors
    /// Not a request.
    pub fn decode(bytes: &[u8]) -> Result<Request, DecodeError> {
        codec::decode::<Request, { crate::data::summary::SUMMARY_LEN_MAX + 256 }>(bytes)
    }
}

impl Response {
    /// The answer's bytes.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// An answer from a peer's bytes.
    ///
    /// # Errors
    /// Not an answer, or larger than [`RESPONSE_LEN_MAX`].
    pub fn decode(bytes: &[u8]) -> Result<Response, DecodeError> {
        codec::decode::<Response, RESPONSE_LEN_MAX>(bytes)
    }
}

impl Response {
    /// The answer with these heights.
    pub fn of_heights(heights: Vec<StoredHeight>) -> Response {
        match heights.iter().all(|height| height.verdict.is_empty()) {
            true => Response::History(heights.into_iter().map(|height| height.block).collect()),
            false => Response::JudgedHistory(heights),
        }
    }

    /// Its certified heights, if it is history.
    pub fn into_heights(self) -> Vec<StoredHeight> {
        match self {
            Response::History(blocks) => blocks.into_iter().map(Into::into).collect(),
            Response::JudgedHistory(heights) => heights,
            _ => Vec::new(),
        }
    }
}
