//! RESP, the protocol of Redis, versions 2 and 3: the commands that `protocol/RESP.md` lists, from
//! bytes to [`Request`](crate::Request) and from [`Response`](crate::Response) to bytes. Pure: no
//! sockets, no clock.
//!
//! How a connection drives it, once it has unconsumed input:
//!
//! 1. [`Decoder::decode`] finds the next command and leaves its arguments in [`Args`].
//! 2. [`dispatch()`] says what it asks for.
//!    - [`Action::Request`]: hand the request to the node; when the response comes, print it with
//!      [`encode()`] in the order of the requests.
//!    - [`Action::Reply`]: the reply is written; it waits for the replies before it.
//!    - [`Action::Barrier`]: leave the command in the input and stop reading commands. When all
//!      earlier ones are answered, decode it again and call [`execute()`] with the node's
//!      [`Facts`].
//! 3. Drop the consumed bytes, and go on.
//!
//! So a connection needs a [`Decoder`] and a [`ConnectionState`]; `Args`, the scratch of `dispatch`
//! and the output of a turn can be shared by all connections. Replies have to be counted against
//! the connection's bound on output after each command: `COMMAND DOCS` answers 24 bytes with
//! kilobytes.
//!
//! Reading order: `decode` (with `args` and `inline`), `dispatch`, `shape` and `encode`; then
//! `commands`, where each command is one row and one function, with `connection_state`, `facts` and
//! `info`; `run`, where they meet the state, and `script`, where scripts call them; `orders`, what
//! they tell the node to do, and `push` what clients hear unasked; `command_error` has all error
//! texts.
//!
//! [`acl`] has users and their rights, and judges each command before it is dispatched.

pub mod acl;
mod args;
mod command_error;
mod commands;
mod connection_state;
mod decimal;
mod decode;
mod dispatch;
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
mod orders;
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
pub use encode::{BULK_END, Version, encode, encode_bulk, encode_bulk_head};
pub use facts::{
    ClientFacts, ClientVisitor, ClusterFacts, Facts, Fsync, LeaderFacts, NodeRole, ReplicaFacts,
    ServerFacts, SnapshotFacts, StatsFacts, UserFacts,
};
pub use glob::matches;
pub use hot_keys::{HotKey, HotKeys, REQUESTS_PER_SAMPLE};
pub use memory::{MemoryNeed, OUT_OF_MEMORY};
pub use observed::{CommandNumber, CommandStats, CommandUse, Deed, Observed, Work};
pub use orders::{LogLevel, NOTIFY_KEYSPACE_EVENTS, Order, SCRIPT_STEPS_MAX, Setting};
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
