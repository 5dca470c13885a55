//! Every bound that the protocols and the log share, with the relations between them asserted.
//!
//! A length from the network or the disk is compared with a bound here before anything is
//! allocated for it.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The longest key, in bytes: `key_length` is a `u16`.
pub const KEY_BYTES_MAX: usize = 65_535;

/// The default of `--value-bytes-max`, unless a container's memory is too small for it.
pub const VALUE_BYTES_DEFAULT: usize = VALUE_BYTES_MAX;

/// The longest value for which a node keeps space ready, in its log and in any container. Tools
/// also size their batches by it.
pub const VALUE_BYTES_ORDINARY: usize = 8 << 20;

/// The longest value that `--value-bytes-max` may allow.
pub const VALUE_BYTES_MAX: usize = 64 << 20;

/// The most bytes of a log command other than a transaction: the largest SET, or one SET_MANY.
pub const COMMAND_BYTES_MAX: usize = VALUE_BYTES_MAX + KEY_BYTES_MAX + 64;

/// The most bytes of a hash field's name and value together, and of a stream entry.
pub const RECORD_BYTES_MAX: usize = VALUE_BYTES_MAX + (1 << 20);

/// The most bytes of one piece of a collection in a snapshot: the largest record with its framing.
pub const PIECE_BYTES_MAX: usize = RECORD_BYTES_MAX + (64 << 10);

/// The most bytes of a `SHARD PIECE` command: the largest piece, after the usual amount of others.
pub const PIECE_COMMAND_BYTES_MAX: usize = PIECE_BYTES_MAX + (1 << 20);

/// The most keys in one GET_MANY, SET_MANY or DELETE_MANY.
pub const KEYS_PER_REQUEST_MAX: usize = 65_536;

/// The most keys in one RESP read, as in Redis. Reads need not fit in a log entry.
pub const KEYS_PER_READ_MAX: usize = 1 << 20;

/// The most keys in one page of LIST, so that a page does not stall other clients.
pub const PAGE_KEYS_MAX: usize = 4096;

/// The most bytes of one page of LIST, unless a single key and its value have more.
pub const PAGE_BYTES_MAX: usize = 1 << 20;

/// The number of databases, as in a default Redis. Only database 0 exists before cluster version 2.
pub const DATABASES: u8 = 16;

/// The internal database of loaded scripts. Clients cannot select internal databases.
pub const LIBRARY: u8 = DATABASES;

/// The internal database of function libraries.
pub const FUNCTIONS: u8 = DATABASES + 1;

/// The internal database of leases.
pub const LEASES: u8 = DATABASES + 2;

/// The internal database of users.
pub const USERS: u8 = DATABASES + 3;

/// Holds the replicated settings, from cluster version 4 on.
pub const SETTINGS: u8 = DATABASES + 4;

/// Holds the etcd keyspace, from cluster version 7 on.
pub const ETCD: u8 = DATABASES + 5;

/// Holds Consul's catalog, sessions and locks, from cluster version 9 on.
pub const CONSUL: u8 = DATABASES + 6;

/// The number of databases in a store, including the internal ones.
pub const DB_SLOTS: usize = CONSUL as usize + 1;

/// The most commands of one transaction before cluster version 9.
pub const TRANSACTION_CALLS_MAX: usize = 1 << 17;

/// The most commands of one transaction: it is one entry of the log, applied at once.
pub const LARGE_TRANSACTION_CALLS_MAX: usize = 1 << 21;

/// The default of `--transaction-bytes-max`.
pub const TRANSACTION_BYTES_DEFAULT: usize = 128 << 20;

/// The most bytes of queued commands that `--transaction-bytes-max` may allow.
pub const TRANSACTION_BYTES_MAX: usize = 256 << 20;

/// The most bytes of a transaction in the log, with its watched keys. Before cluster version 9,
/// [`COMMAND_BYTES_MAX`] applies.
pub const TRANSACTION_ENTRY_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + (16 << 20);

/// The memory of the script interpreter. Each buffer that a script fills outside of it, for a
/// string, a command or the reply, has the same bound.
pub const SCRIPT_MEMORY_BYTES_MAX: usize = 128 << 20;

/// The most checks of one transaction.
pub const CHECKS_MAX: usize = 1 << 16;

/// The most scripts cached by `EVAL` alone, as in Redis 7.4; beyond it the oldest is evicted.
/// `SCRIPT LOAD` has no such limit.
pub const EVALUATED_SCRIPTS_MAX: u64 = 500;

/// The longest script that `EVAL` and `SCRIPT LOAD` cache while the memory is full.
pub const SCRIPT_BYTES_MAX_WHEN_FULL: usize = 16 << 10;

/// The size of the record of a key's use, and of all records in one message between nodes.
pub const USAGE_RECORD_BYTES: usize = 10;
/// See [`USAGE_RECORD_BYTES`].
pub const USAGE_BYTES_MAX: usize = 8192 * USAGE_RECORD_BYTES;

/// The default of `script-steps-max`: the steps that the scripts of one entry or one read may take.
/// It amounts to one to four seconds.
pub const SCRIPT_STEPS_DEFAULT: i64 = 200_000_000;

/// The values that `script-steps-max` may have. The highest stays within [`LONG_COMMAND_MAX`].
pub const SCRIPT_STEPS_RANGE: RangeInclusive<i64> = 100_000..=2_000_000_000;

/// The most bytes of keys, values and messages that one script may write.
pub const SCRIPT_WRITE_BYTES_MAX: usize = 512 << 20;

/// A node whose reactor executes commands for this long without a break stops sending keepalives.
pub const LONG_COMMAND_MAX: Duration = Duration::from_secs(60);

/// The most leases that a cluster keeps.
pub const LEASES_MAX: usize = 1 << 20;

/// The most keys attached to one lease. They expire together, in one log entry.
pub const KEYS_PER_LEASE_MAX: usize = KEYS_PER_REQUEST_MAX;

/// The most leases that one command renews.
pub const LEASES_PER_RENEWAL_MAX: usize = 1024;

/// The minimum lease TTL, in milliseconds. It exceeds the routine delays of a renewal.
pub const LEASE_TTL_MIN_MS: u64 = 1000;

/// The maximum lease TTL: one year.
pub const LEASE_TTL_MAX_MS: u64 = 365 * 86_400_000;

/// The time that a lease gets for reconnecting after an outage, at most once between two renewals.
pub const LEASE_GRACE_MS: u64 = 2000;

/// The longest value of a lock. A waiter's value is stored in its lease.
pub const LOCK_VALUE_BYTES_MAX: usize = 4096;

/// The most users.
pub const USERS_MAX: usize = 10_000;

/// The longest name of a user.
pub const USER_BYTES_MAX: usize = 255;

/// The longest valid password.
pub const PASSWORD_BYTES_MAX: usize = 4096;

/// The most bytes of an incomplete request on a connection that has yet to authenticate.
pub const BYTES_BEFORE_LOGIN_MAX: usize = 16 << 10;

/// The most bytes that a command such as BITOP, ZUNION or SORT processes, because the command
/// blocks every node while it runs.
pub const COMBINED_BYTES_MAX: usize = 1 << 30;

/// The most elements that a command such as ZUNION or SORT visits or looks up.
pub const COMBINED_ELEMENTS_MAX: usize = 1 << 24;

/// The most bytes that the payload of RESTORE may decompress to: four times the longest payload.
pub const RESTORED_BYTES_MAX: usize = 256 << 20;

/// The levels of arrays and objects in a JSON document, as in Redis.
pub const JSON_DEPTH_MAX: usize = 127;

/// The length of a JSON path.
pub const JSON_PATH_BYTES_MAX: usize = 64 << 10;

/// The consecutive steps of a JSON path.
pub const JSON_PATH_STEPS_MAX: usize = 256;

/// The nested filters and parentheses of a JSON path.
pub const JSON_FILTER_DEPTH_MAX: usize = 8;

/// The values that a JSON path selects.
pub const JSON_MATCHES_MAX: usize = 1 << 21;

/// The bytes that a JSON command may scan however small its documents are.
pub const JSON_WORK_MIN: usize = 64 << 20;

/// The search indexes of a cluster. Each write compares its key with the prefixes of all.
pub const SEARCH_INDEXES_MAX: usize = 1024;

/// The size of all their definitions.
pub const SEARCH_CATALOG_BYTES_MAX: usize = 2 << 20;

/// The fields or the prefixes of an index, and the columns of a result.
pub const SEARCH_FIELDS_MAX: usize = 1024;

/// The elements of a vector.
pub const VECTOR_DIMENSIONS_MAX: usize = 32_768;

/// The size of a search command, and of its query with each use of a parameter.
pub const QUERY_BYTES_MAX: usize = 1 << 20;

/// The terms of a query, and the arguments of its command.
pub const QUERY_TERMS_MAX: usize = 16_384;

/// The nested operators of a query or an expression.
pub const QUERY_DEPTH_MAX: usize = 128;

/// The length of a prefix, a wildcard or a fuzzy term.
pub const QUERY_PATTERN_BYTES_MAX: usize = 1024;

/// The comparisons with which a query tests one document, which happens in one step.
pub const DOCUMENT_TESTS_MAX: usize = 1 << 22;

/// The size of all values that the expressions of an aggregation compute for one row.
pub const EXPRESSION_BYTES_MAX: usize = 16 << 20;

/// The offset and the count of `LIMIT` in `FT.SEARCH`, as in Redis.
pub const SEARCH_RESULTS_MAX: usize = 1_000_000;

/// The cursors of a node, and their memory.
pub const CURSORS_MAX: usize = 4096;
/// See [`CURSORS_MAX`].
pub const CURSOR_BYTES_MAX: usize = 128 << 20;

/// The memory of the results of a search, and of those of all running searches.
pub const SEARCH_BYTES_MAX: usize = 512 << 20;

/// The layers of a Bloom filter.
pub const BLOOM_LAYERS_MAX: u32 = 1024;

/// The hash functions of one layer. The lowest error rate that a float can hold needs fewer.
pub const BLOOM_HASHES_MAX: u32 = 1100;

/// The most libraries in the payload of FUNCTION RESTORE. Storing one takes time for each that
/// exists.
pub const RESTORED_LIBRARIES_MAX: usize = 1024;

/// The most elements that a negative count of SRANDMEMBER, HRANDFIELD or ZRANDMEMBER may ask for.
/// They may repeat, so the size of the collection does not bound the work.
pub const REPEATED_PICKS_MAX: usize = 1 << 20;

/// A batch is sealed at the first entry that takes it past this many bytes.
pub const BATCH_BYTES_SOFT: usize = 1 << 20;

/// The most bytes of one sealed batch: a soft-full one plus the largest command.
pub const BATCH_BYTES_MAX: usize = BATCH_BYTES_SOFT + TRANSACTION_ENTRY_BYTES_MAX + 4096;

/// The most bytes that one reply may carry; a GET_MANY beyond it is refused.
pub const REPLY_BYTES_MAX: usize = 128 << 20;

/// A range of a collection with this many bytes is encoded in parts while the client reads it, and
/// is then not subject to [`REPLY_BYTES_MAX`]. Encoding this much takes about a millisecond.
pub const LONG_REPLY_BYTES_MIN: usize = 1 << 20;

/// The most sessions in a cluster. Opening another evicts the least recently used one.
pub const SESSIONS_MAX: usize = 65_536;

/// The largest session window: the number of writes that a session may have in flight.
pub const SESSION_WINDOW_MAX: u32 = 8192;

/// The maximum sum of all session windows, enforced like `SESSIONS_MAX`.
pub const SESSION_SLOTS_MAX: usize = 1 << 22;

/// A session expires after this many milliseconds of log time without a write.
pub const SESSION_IDLE_MAX_MS: u64 = 3_600_000;

/// The most voters of a cluster (quorum arithmetic runs on a stack array).
pub const VOTERS_MAX: u8 = 63;

/// The most members of a cluster, learners included.
pub const MEMBERS_MAX: usize = 255;

/// The most ids of former members that a list keeps one by one; all lower ones count as used.
pub const RETIRED_IDS_MAX: usize = 64;

/// The most watches that one connection may have.
pub const WATCHES_PER_CONNECTION_MAX: usize = 4096;

/// The most bytes that the watches of all clients of a node may take: some 200,000.
pub const WATCH_BYTES_MAX: usize = 64 << 20;

/// The longest `host:port` of a member, in bytes: its length is a `u8`.
pub const ADDRESS_BYTES_MAX: usize = 255;

/// The most arguments of a RESP command: as many pairs as a read may have keys, and a name.
pub const RESP_ARGS_MAX: usize = 2 * KEYS_PER_READ_MAX + 1;

/// The most bytes that RESP spends on one argument beside its content: `$`, a length of at most
/// nine digits, and two line ends.
pub const RESP_ARG_FRAMING_BYTES_MAX: usize = 14;

/// The bytes that each argument beyond the first [`KEYS_PER_REQUEST_MAX`] adds to a RESP command's
/// size limit, so that a million keys of 30 bytes fit.
pub const RESP_FURTHER_ARG_BYTES: usize = 16;

/// The most that arguments add to the size limit, including framing: a million pairs of 28 bytes
/// fit. The leader admits a command in one event loop iteration, and a 60 MB command would cost it
/// its leadership.
pub const RESP_ARGS_BYTES_MAX: usize = 32 << 20;

/// A RESP argument of this size is accepted even if the key and value limits are lower, so that
/// command names and options always fit.
pub const RESP_BULK_BYTES_MIN: usize = 1024;

/// The longest RESP inline command (a line of words instead of an array), as in Redis.
pub const RESP_INLINE_BYTES_MAX: usize = 64 << 10;

/// The longest name that a RESP client may give itself or its library; a node keeps them.
pub const RESP_NAME_BYTES_MAX: usize = 256;

/// The most operations in a transaction of a Consul client.
pub const CONSUL_OPERATIONS_MAX: usize = 16_384;

/// The most operations on whole prefixes in such a transaction.
pub const CONSUL_TREE_OPERATIONS_MAX: usize = 128;

/// Longest body of such a transaction, unless a single value needs more.
pub const CONSUL_TRANSACTION_BYTES_MAX: usize = 32 << 20;

/// Longest body of any other Consul request, except for a value.
pub const CONSUL_BODY_BYTES_MAX: usize = 1 << 20;

/// Longest name or id in Consul's catalog, and longest key of a lock.
pub const CONSUL_NAME_BYTES_MAX: usize = 4096;

/// The most checks in one registration or session.
pub const CONSUL_CHECKS_MAX: usize = 256;

/// The most tags of an instance. Each is a name in DNS.
pub const CONSUL_TAGS_MAX: usize = 1024;

/// Longest total of the tags. Responses repeat them for each check of the instance.
pub const CONSUL_TAG_BYTES_MAX: usize = 64 << 10;

/// The output of a check is truncated to this length.
pub const CONSUL_OUTPUT_BYTES_MAX: usize = 4096;

/// Longest key of a Memcached client.
pub const MEMCACHED_KEY_BYTES_MAX: usize = 250;

/// Longest incomplete line of a Memcached client, unless it lists keys.
pub const MEMCACHED_LINE_BYTES_MAX: usize = 2048;

/// Longest line of Memcached's `get` and `gat`. Each key takes at least two bytes.
pub const MEMCACHED_GET_LINE_BYTES_MAX: usize = 2 * KEYS_PER_READ_MAX;

/// The memory limit for all subscriptions on a node, in bytes: several million channels, or 65,000
/// patterns.
pub const SUBSCRIPTION_BYTES_MAX: usize = 512 << 20;

/// The longest pattern of channels: each message is compared with all of them.
pub const CHANNEL_PATTERN_BYTES_MAX: usize = 1024;

/// The most bytes of batches in one Append, unless a single batch is larger.
pub const APPEND_BYTES_SOFT: usize = 1 << 20;

/// The minimum log growth between two snapshots. A shorter log replays too quickly at startup to
/// justify a snapshot.
pub const LOG_BYTES_BETWEEN_SNAPSHOTS_MIN: u64 = 128 << 20;

/// The minimum log growth when the disk has ample free space. If few keys are rewritten repeatedly,
/// snapshots then write a fifth as much as the log instead of just as much.
pub const LOG_BYTES_BETWEEN_SNAPSHOTS_ROOMY: u64 = 512 << 20;

/// Replaces both for incremental snapshots, which are small.
pub const INCREMENTAL_LOG_BYTES_MIN: u64 = 32 << 20;

/// The maximum log growth between two snapshots, whatever the data size. The disk needs this much
/// space in addition to the snapshots.
pub const LOG_BYTES_BETWEEN_SNAPSHOTS_MAX: u64 = 4 << 30;

/// An older snapshot and the log after it are kept while they fit in this size, so that a single
/// node can recover if the newest snapshot is corrupt.
pub const OLDER_SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// The most memory that writes may retain for a snapshot that has not reached their keys yet.
/// Beyond it, the snapshot is aborted and retried later.
pub const STRAY_BYTES_MAX: usize = 256 << 20;

/// The most bytes of a snapshot in one message.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 256 << 10;

/// Exports in progress on one node. Each has a thread and keeps a snapshot open.
pub const EXPORTS_MAX: usize = 8;

/// An export ends when its client has not read from it for this long.
pub const EXPORT_IDLE_MAX: std::time::Duration = std::time::Duration::from_secs(10 * 60);

/// A node takes no further write to forward while it holds this many bytes, or this many writes.
pub const FORWARDING_BYTES_SOFT: usize = 16 << 20;
/// See [`FORWARDING_BYTES_SOFT`].
pub const FORWARDING_WRITES_MAX: usize = 1 << 16;

/// The most bytes of one peer frame: a soft-full Append, plus the largest batch and the header.
pub const PEER_FRAME_BYTES_MAX: usize = APPEND_BYTES_SOFT + BATCH_BYTES_MAX + 64;

/// The most bytes of a handshake frame: the fixed fields, a rejection message and every member's
/// incarnation.
pub const HANDSHAKE_FRAME_BYTES_MAX: usize = 4096 + MEMBERS_MAX * 10;

/// The highest term accepted from a peer. A thousand elections per second would reach it after nine
/// thousand years, so a higher one is an attempt to exhaust the terms.
pub const TERM_MAX: u64 = 1 << 48;

/// The highest log index accepted from a peer.
pub const LOG_INDEX_MAX: u64 = 1 << 60;

/// The configured part of the bounds, which a decoder must be given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Longest key accepted, at most [`KEY_BYTES_MAX`].
    pub key_bytes_max: usize,
    /// Longest value accepted, at most [`VALUE_BYTES_MAX`].
    pub value_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { key_bytes_max: KEY_BYTES_MAX, value_bytes_max: VALUE_BYTES_DEFAULT }
    }
}

impl Limits {
    /// No server accepts more than this, however it is configured.
    pub const MAX: Limits =
        Limits { key_bytes_max: KEY_BYTES_MAX, value_bytes_max: VALUE_BYTES_MAX };

    /// Returns these limits without the values over [`VALUE_BYTES_ORDINARY`].
    #[must_use]
    pub fn ordinary(&self) -> Limits {
        Limits { value_bytes_max: self.value_bytes_max.min(VALUE_BYTES_ORDINARY), ..*self }
    }

    /// The most bytes of one request in any protocol: the largest SET, or as much in a SET_MANY.
    /// At least 1 MiB, so that small values still come many to a request.
    #[inline]
    #[must_use]
    pub fn request_bytes_max(&self) -> usize {
        (self.key_bytes_max + self.value_bytes_max + 64).max(1 << 20)
    }

    /// Returns the maximum encoded size of a RESP command with this many arguments.
    #[inline]
    #[must_use]
    pub fn resp_command_bytes_max(&self, args: usize) -> usize {
        let further = args.saturating_sub(KEYS_PER_REQUEST_MAX) * RESP_FURTHER_ARG_BYTES;
        let framing = RESP_ARG_FRAMING_BYTES_MAX * (args + 1);
        self.request_bytes_max() + (framing + further).min(RESP_ARGS_BYTES_MAX)
    }
}

/// A cluster client refreshes its member list when the list is older than this.
pub const MEMBERS_AGE_MAX: Duration = Duration::from_millis(1500);

/// A removed node redirects its clients for this long before it stops, so that each client
/// refreshes its member list first.
pub const RETIREMENT: Duration = Duration::from_secs(2);

const _: () = assert!(RETIREMENT.as_millis() > MEMBERS_AGE_MAX.as_millis());
const _: () = assert!(KEY_BYTES_MAX == u16::MAX as usize);
const _: () = assert!(PIECE_COMMAND_BYTES_MAX <= TRANSACTION_ENTRY_BYTES_MAX);
const _: () = assert!(COMMAND_BYTES_MAX >= 1 << 20);
const _: () = assert!(COMMAND_BYTES_MAX <= TRANSACTION_BYTES_DEFAULT);
const _: () = assert!(BATCH_BYTES_MAX < u32::MAX as usize / 4);
const _: () = assert!(ADDRESS_BYTES_MAX <= u8::MAX as usize);
const _: () = assert!(MEMBERS_MAX >= VOTERS_MAX as usize && MEMBERS_MAX <= u16::MAX as usize);
const _: () = assert!(MEMBERS_MAX * (2 * ADDRESS_BYTES_MAX + 8) < BATCH_BYTES_SOFT);
const _: () =
    assert!(APPEND_BYTES_SOFT >= BATCH_BYTES_SOFT && APPEND_BYTES_SOFT <= BATCH_BYTES_MAX);
const _: () = assert!(PEER_FRAME_BYTES_MAX < u32::MAX as usize / 4);
const _: () = assert!(HANDSHAKE_FRAME_BYTES_MAX < PEER_FRAME_BYTES_MAX);
const _: () = assert!(SESSION_WINDOW_MAX as usize <= SESSION_SLOTS_MAX);
const _: () = assert!(REPLY_BYTES_MAX > PIECE_BYTES_MAX);
const _: () = assert!(VALUE_BYTES_MAX < 1_000_000_000, "a RESP length has at most nine digits");
const _: () = assert!((RESP_ARGS_MAX + 1) * RESP_ARG_FRAMING_BYTES_MAX <= RESP_ARGS_BYTES_MAX);
const _: () = assert!(COMMAND_BYTES_MAX + RESP_ARGS_BYTES_MAX < u32::MAX as usize / 4);

/// The size of an encoded command's header.
pub(crate) const COMMAND_HEADER_BYTES: usize = 4;

/// The size of the session ID and the sequence number in an encoded command.
pub(crate) const COMMAND_SESSION_BYTES: usize = 16;
