//! RESP2 and RESP3, the Redis protocol: decodes the commands in `protocol/RESP.md` to a
//! [`Request`](crate::Request), and encodes a [`Response`](crate::Response). Uses no sockets or
//! clock.
//!
//! A connection processes its input in a loop:
//!
//! 1. [`Decoder::decode`] finds the next command and stores its arguments in [`Args`].
//! 2. [`dispatch()`] maps it to an action.
//!    - [`Action::Request`]: submit the request to the node, and [`encode()`] the responses in
//!      request order.
//!    - [`Action::Reply`]: the reply is already encoded, and is sent after the earlier replies.
//!    - [`Action::Barrier`]: leave the command in the input and stop reading. When all earlier
//!      commands are answered, decode it again and call [`execute()`] with the node's [`Facts`].
//! 3. Drop the consumed bytes.
//!
//! Each connection needs a [`Decoder`] and a [`ConnectionState`]. All connections can share `Args`,
//! the scratch buffer of `dispatch` and the output buffer of an event loop iteration. Check the
//! connection's output limit after each command, because the 24 bytes of `COMMAND DOCS` produce
//! kilobytes.
//!
//! Reading order: `decode` (with `args` and `inline`), `dispatch`, `shape` and `encode`. Then
//! `commands`, where each command is one table entry and one function, with `connection_state`,
//! `facts` and `info`. `run` executes commands on the keyspace, and `script` does so for scripts.
//! `effects` has their effects on the node, `push` the push messages, and `command_error` the error
//! texts.
//!
//! [`acl`] has users and permissions, and authorizes each command before dispatch.

pub mod acl;
mod args;
mod command_error;
mod commands;
mod connection_state;
mod decimal;
mod decode;
mod dispatch;
mod effects;
mod encode;
mod extended;
mod facts;
mod function_dump;
mod glob;
mod hot_keys;
mod info;
mod inline;
mod memory;
mod neutral;
mod observed;
mod push;
mod queue;
mod run;
mod script;
mod shape;
mod slice;
mod slow_log;
mod spelled;
mod subscriptions;
mod tracking;

pub use args::{Args, Arguments};
pub use command_error::code_of_refusal;
pub(crate) use commands::cluster_version_of;
pub use commands::{
    ExportCommand, ExportOptions, REDIS_VERSION, credentials, data_commands, delete_one,
    is_subscription, lists_keys, replicate_call,
};
pub use connection_state::ConnectionState;
pub use decimal::{encode_number, parse_integer};
pub use decode::{Decoded, Decoder, ProtocolError};
pub use dispatch::{Action, After, Wait, dispatch, execute, tell_of_node};
pub use effects::{LogLevel, NOTIFY_KEYSPACE_EVENTS, SCRIPT_STEPS_MAX, ServerEffect, Setting};
pub use encode::{BULK_END, Version, encode, encode_bulk, encode_bulk_head};
pub use facts::{
    ClientFacts, ClientVisitor, ClusterFacts, Facts, Fsync, LeaderFacts, NodeRole, ReplicaFacts,
    ServerFacts, SnapshotFacts, StatsFacts, UserFacts,
};
pub use glob::matches;
pub use hot_keys::{HotKey, HotKeys, REQUESTS_PER_SAMPLE};
pub use memory::{MemoryNeed, OUT_OF_MEMORY};
pub use observed::{CommandNumber, CommandStats, CommandUse, Deed, Observed, Work};
pub use push::Push;
pub use run::{
    check_call, grows_data, is_alone, is_forwardable, is_message, is_read, look, look_at_all, run,
    run_slice, run_transaction,
};
pub use script::{ScriptKeys, Writes, run_for_script, table_work};
pub use shape::Shape;
pub use slice::Slice;
pub use slow_log::SlowLog;
pub use spelled::{Spelled, command_of};
pub use subscriptions::SubscriptionKind;
pub use tracking::{Tracking, TrackingMode, each_read_key};
