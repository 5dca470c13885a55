//! Internal crate, no stable API. The Redis commands: their table, their implementation,
//! permissions and the state of a RESP connection. This crate uses no sockets, files or clock.
//!
//! A RESP connection processes its input in a loop:
//!
//! 1. The [`Decoder`](kvorum_protocol::resp::Decoder) finds the next command.
//! 2. [`dispatch()`] authorizes it and maps it to an action.
//!    - [`Action::Request`]: submit the request to the node, and encode the responses in request
//!      order.
//!    - [`Action::Reply`]: the reply is already encoded, and is sent after the earlier replies.
//!    - [`Action::Barrier`]: leave the command in the input and stop reading. When all earlier
//!      commands are answered, decode it again and call [`execute()`] with the node's [`Facts`].
//! 3. Drop the consumed bytes.
//!
//! Each connection needs a decoder and a [`ConnectionState`]. All connections can share `Args`, the
//! scratch buffer of `dispatch` and the output buffer of an event loop iteration. Check the
//! connection's output limit after each command, because the 24 bytes of `COMMAND DOCS` produce
//! kilobytes.
//!
//! The state machine calls [`run()`] to apply a command and [`run_read`] to answer a read, and
//! passes its store as a [`keyspace`].
//!
//! Reading order: `table`, where each command is one row and one function in `data` or `admin`;
//! then `dispatch` and `connection`. `run` executes commands on the keyspace, and `script` does so
//! for scripts. `effects` has their effects on the node, and `command_error` the error texts.
//! [`acl`] has users and permissions.

pub mod acl;
mod admin;
mod command_error;
mod connection;
mod data;
mod dispatch;
mod effects;
mod glob;
pub mod keyspace;
mod memory;
pub mod rdb;
pub mod reach;
mod read_only;
mod run;
mod script;
mod stats;
mod table;
mod words;

pub use admin::client::describe_client;
pub use admin::config::replicate_call;
pub use admin::connection::{REDIS_VERSION, credentials};
pub use admin::parameters::LocalSettings;
pub use admin::publish::is_subscription;
pub use admin::records::Record;
pub use admin::replication::host_and_port;
pub use admin::sentinel;
pub use command_error::code_of_refusal;
pub use connection::ConnectionState;
pub use connection::blocking::each_push;
pub use connection::keyless::{may_need_all_keys, runs_keyless_script};
pub use connection::pause::counts_as_write;
pub use connection::push::Push;
pub use connection::queue::{LocalCommand, TransactionLimits};
pub use connection::routing::{Destination, Mode, SLOT_NOT_SERVED, reject_by_mode};
pub use connection::subscriptions::SubscriptionKind;
pub use connection::tracking::{Tracking, TrackingMode, each_read_key};
pub use data::changes;
pub use data::export::{ExportCommand, ExportOptions};
pub use data::functions::moves::{
    deleted_libraries, libraries_version, lists_deleted_libraries, receive_library,
};
pub use data::hyperloglog::hyperloglog_registers;
pub use data::import::{HELD_HASH_SUFFIX, IMPORT_FAILED, IMPORT_RECORD, remove_expired_import};
pub use data::keys::delete_one;
pub use data::pop::{Blocking, Pop, blocking_of};
pub use data::range::lists_keys;
pub use data::scripts::cached_scripts;
pub use data::shards::load_command;
pub use dispatch::{Action, After, Wait, describe_node, dispatch, execute};
pub use effects::{
    EvictionPolicy, LogLevel, NOTIFY_KEYSPACE_EVENTS, SCRIPT_STEPS_MAX, ServerEffect, Setting,
};
pub use glob::matches;
pub use memory::MemoryNeed;
pub use read_only::{FOLLOWED_PREFIX, conflicts_with_import, may_begin_import};
pub use run::{
    is_forwardable, is_message, run, run_long_read, run_read, run_read_transaction, run_slice,
    run_transaction,
};
pub use script::{ScriptKeys, Writes, run_for_script, table_work};
pub use stats::commands::{CommandStats, CommandUse, ErrorReply, Work, is_rejection};
pub use stats::facts::{
    ClientFacts, ClientVisitor, ClusterFacts, Facts, Fsync, LeaderFacts, NodeRole, ReplicaFacts,
    ServerFacts, SnapshotFacts, SocketFacts, StatsFacts, UserFacts, VersionFacts,
};
pub use stats::hot_keys::{HotKey, HotKeys, REQUESTS_PER_SAMPLE};
pub use stats::observed::{AuditClass, CommandNumber, Observed};
pub use stats::script_trace::{ScriptCalls, ScriptTrace};
pub use stats::slow_log::{SlowCommand, SlowLog};
pub use stats::spelled::{Spelled, command_of};
pub use stats::topology::{MemberFacts, Topology};
pub use table::traits::Role;
pub use table::{
    cluster_version_of, data_commands, first_key, is_command, likely_element, likely_read,
    reports_leader, role_of,
};
