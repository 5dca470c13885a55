//! kvorum's wire and log formats, as pure functions over bytes: no I/O, clock or global state.
//!
//! Internal crate, no stable API, except for the types that `kvorum-client` exports.
//!
//! Reading order: [`types`] and [`limits`]; [`command`], [`membership`] and [`batch`] for the log;
//! [`request`] and [`response`]; then the three client protocols, which decode and encode those
//! same requests and responses: [`binary`], [`text`] and [`resp`]. The [`catalog`] has what these
//! formats and the client must know about the Redis commands.

pub mod batch;
pub mod binary;
mod call;
pub mod catalog;
pub mod cluster_mark;
pub mod cluster_version;
pub mod command;
pub mod detail;
pub mod duration;
pub mod error;
pub mod event;
pub mod facts;
pub mod hash;
pub mod limits;
pub mod members_line;
pub mod membership;
pub mod notices;
pub mod peer;
pub mod request;
pub mod resp;
pub mod response;
pub mod shards;
pub mod size;
pub mod text;
pub mod types;

pub use batch::{Batch, BatchBuilder, BatchHeader};
pub use cluster_mark::{ClusterMark, Kinship};
pub use command::{Command, KeyList, Op, PairList, SessionSequence};
pub use error::{DecodeError, ErrorCode};
pub use event::{ChangeKind, Event, KeyChange, What};
pub use limits::Limits;
pub use members_line::MembersLine;
pub use membership::{Change, ChangeError, Member, MemberList, MembershipError, Role};
pub use notices::{Class, Notices};
pub use request::{Password, Read, Request, SnapshotRead, Watch};
pub use response::{Copies, Response, ValueList, ValueListBuilder};
pub use types::{ClusterId, LogIndex, LogTimeMs, Lsn, NodeId, Quorum, Term};
