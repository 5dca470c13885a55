//! The Redis commands: their table, their implementation, permissions and the state of a RESP
//! connection.
//!
//! Internal crate, no stable API. This crate uses no sockets, files or clock.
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
//! Each module uses only those before it:
//!
//! | modules | contents |
//! |---|---|
//! | `denials`, `command_error`, `words` | errors, and the parsing of arguments |
//! | [`keyspace`], `connection`, `effects`, `stats` | what a handler can read and change |
//! | `spec` | a row: one command's handler and metadata |
//! | `admin`, `data` | the rows and handlers, by family |
//! | `table` | the index of all rows, and what names them: `COMMAND` and [`acl`] |
//! | `classify` | the properties of a request, such as its keys and its need for memory |
//! | `dispatch`, `run`, `script` | execution for a connection, a log entry and a script |
//! | `replay` | the behaviour of earlier cluster versions, which stored logs need |

mod admin;
mod classify;
mod command_error;
mod connection;
pub mod consul;
mod data;
mod database_limits;
mod denials;
mod dispatch;
mod dry_run;
mod effects;
mod glob;
pub mod key_order;
pub mod keyspace;
pub mod rdb;
mod replay;
mod run;
mod score;
mod script;
mod spec;
mod stats;
mod table;
mod words;

pub use admin::client::describe_client;
pub use admin::config::replicate_call;
pub use admin::connection::credentials;
pub use admin::consul_database::ConsulDatabase;
pub use admin::limits::GroupLimit;
pub use admin::pause::ClientPause;
pub use admin::publish::is_subscription;
pub use admin::records::Record;
pub use classify::blocking::{Pop, blocking_of, each_push};
pub use classify::each_read_key;
pub use classify::memory::{Frees, MemoryNeed, frees, has_database, may_store_more};
pub use classify::observed::{AuditClass, Observed, would_log_password};
pub use classify::read_only::{
    FOLLOWED_PREFIX, conflicts_with_import, is_write_command, may_begin_import,
};
pub use classify::replies::Returned;
pub use classify::values::each_needed_value;
pub use classify::{
    document_writes, may_need_all_keys, may_run_script, needs_sync, runs_keyless_script,
};
pub use classify::{pause, reach};
pub use command_error::{code_of_refusal, host_and_port};
pub use connection::libraries::Workaround;
pub use connection::push::{NEW_REPLICA, Push, REPLICA_DOWN, REPLICA_UP, SWITCH_MASTER};
pub use connection::queue::{LocalCommand, MissingKey, TransactionLimits, WatchToken};
pub use connection::subscriptions::SubscriptionKind;
pub use connection::tracking::{Tracking, TrackingMode};
pub use connection::{CLIENT_ID_BITS, CommandNumber, ConnectionState, Mode};
pub use data::changes;
pub use data::export::{ExportCommand, ExportOptions};
pub use data::functions::function_counts;
pub use data::functions::moves::{
    deleted_libraries, libraries_version, lists_deleted_libraries, receive_library,
};
pub use data::hyperloglog::hyperloglog_registers;
pub use data::import::{HELD_HASH_SUFFIX, IMPORT_FAILED, IMPORT_RECORD, remove_expired_import};
pub use data::keys::delete_one;
pub use data::memcached;
pub use data::range::{ListedPage, listed_page, lists_keys};
pub use data::scripts::cached_scripts;
pub use data::search::{deletion_step, drops_index, reads_index};
pub use data::shards::{PLACEMENT_RECORD, load_command};
pub use data::transactions::missing_stamp;
pub use database_limits::{DatabaseLimit, DatabaseLimits, DatabaseUse, EvictionPolicy};
pub use dispatch::routing::{Destination, SLOT_NOT_SERVED, reject_by_mode};
pub use dispatch::{describe_node, dispatch, execute, only_reports};
pub use dry_run::{DryKeyspace, dry_run_class, run_dry, run_dry_transaction};
pub use effects::{
    Action, After, LogKind, LogLevel, NOTIFY_KEYSPACE_EVENTS, SCRIPT_STEPS_MAX, ServerEffect,
    Setting, Wait,
};
pub use glob::matches;
pub use replay::pipeline::Pipeline;
pub use run::{
    is_forwardable, is_message, run, run_around_searches, run_long_read, run_read,
    run_read_transaction, run_slice, run_transaction,
};
pub use script::subscribers::encode_subscribers;
pub use script::trace::{ScriptCalls, ScriptTrace};
pub use script::{ScriptKeys, Writes, run_for_script, table_work};
pub use spec::needed::{Needed, Part};
pub use spec::traits::{Blocking, Role};
pub use stats::commands::{CommandStats, CommandUse, ErrorReply, Work, is_rejection};
pub use stats::facts::{
    ClientFacts, ClientVisitor, ClusterFacts, Facts, Fsync, LeaderFacts, LocalSettings,
    MachineMemory, NodeRole, REDIS_VERSION, ReplicaFacts, ResourceFacts, ServerFacts,
    SnapshotFacts, SocketFacts, StatsFacts, UserFacts, VersionFacts,
};
pub use stats::hot_keys::{HotKey, HotKeys, REQUESTS_PER_SAMPLE};
pub use stats::indexes::IndexFacts;
pub use stats::slow_log::{SlowCommand, SlowLog};
pub use stats::topology::{MemberFacts, Topology};
pub use table::acl;
pub use table::plain::PlainCommand;
pub use table::spelled::{Spelled, command_of};
pub use table::{
    cluster_version_of, data_commands, first_key, is_command, is_valid_call, likely_element,
    reports_leader, reports_memory, role_of,
};
