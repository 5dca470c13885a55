//! The directives of Redis 5 to 8 and Valkey 7 to 9 that have no setting in kvorum.

use std::collections::HashSet;

use super::Conversion;
use super::network::TLS_DIRECTIVES;
use super::source::{Directive, Directives};

/// The directives that the other modules convert, besides [`TLS_DIRECTIVES`].
const CONVERTED: &str = "acl-pubsub-default aclfile appendfsync appendonly bind cluster-enabled \
    databases dir log-format loglevel maxclients maxmemory maxmemory-clients maxmemory-policy \
    notify-keyspace-events port protected-mode proto-max-bulk-len rename-command requirepass \
    tls-port unixsocket unixsocketperm user";

/// Reasons, each with the directives that it makes unnecessary.
const UNNEEDED: &[(&str, &str)] = &[
    (
        "kvorum manages its own log and snapshots",
        "aof-disable-auto-gc aof-load-corrupt-tail-max-size aof-load-truncated \
         aof-rewrite-incremental-fsync aof-timestamp-enabled aof-use-rdb-preamble appenddirname \
         appendfilename auto-aof-rewrite-min-size auto-aof-rewrite-percentage dbfilename \
         no-appendfsync-on-rewrite rdb-del-sync-files rdb-save-incremental-fsync rdb-version-check \
         rdbchecksum rdbcompression save stop-writes-on-bgsave-error",
    ),
    (
        "Raft replaces Redis's replication",
        "dual-channel-replication-enabled import-mode min-replicas-max-lag min-slaves-max-lag \
         propagation-error-behavior repl-backlog-size repl-backlog-ttl repl-disable-tcp-nodelay \
         repl-diskless-load repl-diskless-sync repl-diskless-sync-delay \
         repl-diskless-sync-max-replicas repl-mptcp repl-ping-replica-period \
         repl-ping-slave-period repl-rdb-channel repl-timeout replica-announced \
         replica-full-sync-buffer-limit replica-ignore-disk-write-errors replica-ignore-maxmemory \
         replica-lazy-flush replica-serve-stale-data slave-ignore-maxmemory slave-lazy-flush \
         slave-serve-stale-data",
    ),
    (
        "followers forward writes to the leader, unless follower_writes = \"redirect\"",
        "replica-read-only slave-read-only",
    ),
    (
        "nodes authenticate with `cluster_secret_file` or `peer_tls`",
        "masterauth masteruser primaryauth primaryuser tls-client-cert-file tls-client-key-file \
         tls-client-key-file-pass",
    ),
    (
        "kvorum has no slots to assign and no cluster bus",
        "cluster-allow-pubsubshard-when-down cluster-allow-reads-when-down \
         cluster-allow-replica-migration cluster-announce-bus-port cluster-announce-human-nodename \
         cluster-blacklist-ttl cluster-compatibility-sample-ratio cluster-config-file \
         cluster-config-save-behavior cluster-databases cluster-link-sendbuf-limit \
         cluster-manual-failover-timeout cluster-message-gossip-perc cluster-migration-barrier \
         cluster-ping-interval cluster-port cluster-preferred-endpoint-type \
         cluster-replica-validity-factor cluster-require-full-coverage \
         cluster-slave-validity-factor cluster-slot-migration-handoff-max-lag-bytes \
         cluster-slot-migration-log-max-len cluster-slot-migration-max-archived-tasks \
         cluster-slot-migration-sync-buffer-drain-timeout \
         cluster-slot-migration-write-pause-timeout cluster-slot-stats-enabled \
         slot-migration-max-failover-repl-bytes",
    ),
    ("`election_timeout_ms` determines the failover time", "cluster-node-timeout"),
    (
        "kvorum chooses its own encodings",
        "array-slice-size array-sparse-kmax array-sparse-kmin hash-max-listpack-entries \
         hash-max-listpack-value hash-max-ziplist-entries hash-max-ziplist-value \
         hll-sparse-max-bytes list-compress-depth list-max-listpack-size list-max-ziplist-entries \
         list-max-ziplist-size list-max-ziplist-value set-max-intset-entries \
         set-max-listpack-entries set-max-listpack-value stream-node-max-bytes \
         stream-node-max-entries zset-max-listpack-entries zset-max-listpack-value \
         zset-max-ziplist-entries zset-max-ziplist-value",
    ),
    (
        "kvorum's expiry, eviction and allocator have no tuning",
        "active-defrag-cycle-max active-defrag-cycle-min active-defrag-cycle-us \
         active-defrag-ignore-bytes active-defrag-max-scan-fields active-defrag-threshold-lower \
         active-defrag-threshold-upper active-expire-effort activedefrag activerehashing \
         disable-thp dynamic-hz hash-seed hz jemalloc-bg-thread lazyexpire-nested-arbitrary-keys \
         lazyfree-lazy-eviction lazyfree-lazy-expire lazyfree-lazy-server-del \
         lazyfree-lazy-user-del lazyfree-lazy-user-flush lfu-decay-time lfu-log-factor \
         maxmemory-eviction-tenacity maxmemory-samples",
    ),
    (
        "kvorum's threads and sockets have no tuning",
        "events-per-io-thread io-threads io-threads-always-active io-threads-do-reads lookahead \
         max-new-connections-per-cycle max-new-tls-connections-per-cycle \
         min-io-threads-avoid-copy-reply min-string-size-avoid-copy-reply \
         min-string-size-avoid-copy-reply-threaded prefetch-batch-max-size tcp-backlog \
         tcp-keepalive tls-prefer-server-ciphers tls-session-cache-size tls-session-cache-timeout \
         tls-session-caching",
    ),
    ("kvorum reloads changed certificates", "tls-auto-reload-interval"),
    (
        "kvorum stays in the foreground, and leaves the process to the service manager",
        "always-show-logo aof-rewrite-cpulist aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist \
         bio-cpulist bio_cpulist daemonize oom-score-adj oom-score-adj-values pidfile \
         proc-title-template server-cpulist server_cpulist set-proc-title shutdown-on-sigint \
         shutdown-on-sigterm shutdown-timeout supervised",
    ),
    (
        "kvorum logs to standard error, which systemd writes to the journal",
        "log-timestamp-format logfile syslog-enabled syslog-facility syslog-ident",
    ),
    (
        "kvorum has no DEBUG, MODULE LOAD or protected settings",
        "debug-context enable-debug-assert enable-debug-command enable-module-command \
         enable-protected-configs",
    ),
    (
        "these concern the diagnostics and tests of Redis itself",
        "crash-log-enabled crash-memcheck-enabled extended-redis-compatibility ignore-warnings \
         key-load-delay loading-process-events-interval-bytes rdb-key-save-delay use-exit-on-panic \
         watchdog-period",
    ),
    ("RESTORE always validates its payload", "sanitize-dump-payload"),
    ("a script is always one atomic log entry", "lua-replicate-commands"),
    (
        "`INFO` and the metrics have a fixed set of statistics",
        "key-memory-histograms latency-tracking latency-tracking-info-percentiles",
    ),
];

/// Features that kvorum lacks: the advice, and the directives. A value after `=` leaves the feature
/// off or at its default, so the directive is then not needed. `/` stands for a space.
const UNSUPPORTED: &[(&str, &str)] = &[
    (
        "list all nodes in `member`, or use `kvorum member add`; `kvorum import --from` copies a \
         running Redis",
        "replicaof=no/one slaveof=no/one",
    ),
    (
        "a write waits for a majority of the voters, or for `write_quorum`; a single node has no \
         replicas to wait for",
        "min-replicas-to-write=0 min-slaves-to-write=0",
    ),
    (
        "any voter can become the leader; list a node that must not in `learner`",
        "cluster-replica-no-failover=no cluster-slave-no-failover=no replica-priority=100 \
         slave-priority=100",
    ),
    (
        "set `advertise`, or `cluster_advertise` for cluster clients",
        "cluster-announce-client-ipv4= cluster-announce-client-ipv6= \
         cluster-announce-client-port=0 cluster-announce-client-tls-port=0 \
         cluster-announce-hostname= cluster-announce-ip= cluster-announce-port=0 \
         cluster-announce-tls-port=0 replica-announce-ip= replica-announce-port=0 \
         slave-announce-ip= slave-announce-port=0",
    ),
    (
        "every node answers Sentinel's commands; set `sentinel_name` to the master's name",
        "sentinel",
    ),
    (
        "set peer_tls = \"required\" when you add nodes, or their traffic is not encrypted",
        "tls-cluster=no tls-replication=no",
    ),
    (
        "kvorum has a fixed list of AEAD ciphers",
        "tls-ciphers= tls-ciphersuites= tls-dh-params-file=",
    ),
    ("kvorum does not close idle connections", "timeout=0"),
    (
        "`client_output_max` limits all clients together; see also `memory_per_user_max` and \
         `memory_per_address_max`",
        "client-output-buffer-limit client-query-buffer-limit",
    ),
    (
        "a script cannot be killed; it ends at the limit of `CONFIG SET script-steps-max`",
        "busy-reply-threshold=5000 lua-time-limit=5000",
    ),
    (
        "the file has no such setting; `CONFIG SET` changes it until the node restarts",
        "latency-monitor-threshold=0 slowlog-log-slower-than=10000 slowlog-max-len=128 \
         tracking-table-max-keys=1000000 commandlog-execution-slower-than=10000 \
         commandlog-large-reply-max-len=128 commandlog-large-request-max-len=128 \
         commandlog-reply-larger-than=1048576 commandlog-request-larger-than=1048576 \
         commandlog-slow-execution-max-len=128",
    ),
    (
        "an entry of `SLOWLOG` keeps at most 32 arguments of 128 bytes each",
        "slowlog-entry-max-argc=32 slowlog-entry-max-string-len=128",
    ),
    ("`ACL LOG` has a fixed length; `audit_log_file` records every denial", "acllog-max-len=128"),
    ("the log can contain the names of keys", "hide-user-data-from-log=no"),
    ("`zone` has this effect, and makes the node a machine", "availability-zone="),
    ("the socket has the group of the server's process", "unixsocketgroup="),
    ("all nodes must sort alike, so kvorum compares bytes", "locale-collate="),
    ("kvorum loads no modules", "loadmodule vset-force-single-threaded-execution=no"),
    (
        "kvorum does not have this feature",
        "bind-source-addr= gopher-enabled=no lua-enable-deprecated-api=no \
         lua-enable-insecure-api=no mptcp=no rdma-bind= rdma-completion-vector=-1 rdma-port=0 \
         rdma-rx-size=1048576 socket-mark-id=0 stream-idmp-duration=100 stream-idmp-maxsize=100",
    ),
    // An `include` is left over only in this case.
    ("no file matches the pattern; check that you convert on the Redis host", "include"),
];

enum Verdict {
    Unneeded(&'static str),
    Unsupported { advice: &'static str, default: Option<&'static str> },
}

/// Returns whether Redis or Valkey has a directive of this name.
#[must_use]
pub fn is_directive(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut converted = CONVERTED.split(' ').chain(TLS_DIRECTIVES.split(' '));
    converted.any(|known| known == name) || verdict(&name).is_some()
}

/// Adds the directives that have not been converted to the report.
pub(super) fn explain(directives: Directives, conversion: &mut Conversion) {
    let mut seen = HashSet::new();
    let mut rest: Vec<Directive> = directives.into_rest();
    rest.reverse();
    // The last of each name is in effect, but each module and pattern deserves its own line.
    let is_repeatable = |it: &Directive| ["loadmodule", "include"].contains(&&*it.name);
    rest.retain(|directive| is_repeatable(directive) || seen.insert(directive.name.clone()));
    for directive in rest.iter().rev() {
        let value = directive.arguments.join(&b'/');
        match verdict(&directive.name) {
            _ if loads_built_in_module(directive) => {
                conversion.omits(directive, "JSON, search and Bloom filters are built in");
            }
            Some(Verdict::Unneeded(reason)) => conversion.omits(directive, reason),
            Some(Verdict::Unsupported { default: Some(default), .. })
                if value.eq_ignore_ascii_case(default.as_bytes()) =>
            {
                conversion.omits(directive, "these are off or have their default values");
            }
            Some(Verdict::Unsupported { advice, .. }) => conversion.lacks(directive, advice),
            None => conversion.lacks(
                directive,
                "unknown directive; it may be misspelled, or belong to a module or a newer release",
            ),
        }
    }
}

fn loads_built_in_module(directive: &Directive) -> bool {
    let is_built_in = |path: &Vec<u8>| {
        ["json.so", "search.so", "bloom.so"].iter().any(|it| path.ends_with(it.as_bytes()))
    };
    directive.name == "loadmodule" && directive.arguments.first().is_some_and(is_built_in)
}

fn verdict(name: &str) -> Option<Verdict> {
    let unneeded = UNNEEDED.iter().find(|(_, names)| names.split(' ').any(|known| known == name));
    unneeded.map(|(reason, _)| Verdict::Unneeded(reason)).or_else(|| {
        UNSUPPORTED.iter().find_map(|(advice, entries)| {
            let mut suffixes = entries.split(' ').filter_map(|entry| entry.strip_prefix(name));
            let suffix = suffixes.find(|suffix| suffix.is_empty() || suffix.starts_with('='))?;
            Some(Verdict::Unsupported { advice, default: suffix.strip_prefix('=') })
        })
    })
}
