//! Helpers for the RESP tests: fixed node information and a reply parser.
#![allow(dead_code, reason = "each test binary uses its part")]

use std::sync::LazyLock;

use kvorum_commands::acl::Denials;
use kvorum_commands::keyspace::KeyCount;
use kvorum_commands::{
    ClientFacts, ClusterFacts, CommandStats, ConnectionState, Facts, Fsync, HotKeys, LeaderFacts,
    LocalSettings, LogLevel, MemberFacts, Mode, NodeRole, ReplicaFacts, ServerFacts, SlowLog,
    SnapshotFacts, SocketFacts, StatsFacts, Topology, UserFacts, VersionFacts,
};
use kvorum_protocol::{ClusterId, LogIndex, NodeId, Notices, Quorum, Term};

/// The leader of a cluster of three, as `protocol/vectors/resp.txt` describes it.
pub fn facts() -> Facts<'static> {
    Facts {
        client: client(7),
        remote_clients: &|_| {},
        subscribers: &|_, _| 0,
        each_subscription: &|_, _| {},
        is_master: true,
        other_clients: &|visit| visit(client(8), &ConnectionState::default()),
        versions: &|| VersionFacts {
            in_effect: 8,
            held: Some(8),
            members: vec![(NodeId(1), 8), (NodeId(2), 9)],
        },
        cluster: ClusterFacts {
            cluster_id: ClusterId(0xabc),
            node_id: NodeId(1),
            role: NodeRole::Leader,
            term: Term(5),
            leader: Some(LeaderFacts {
                node_id: NodeId(1),
                address: "10.0.0.1:6379",
                connected: true,
                silent_s: 0,
            }),
            commit: LogIndex(12),
            applied: LogIndex(12),
            last: LogIndex(14),
            durable: LogIndex(13),
            voters: &[NodeId(1), NodeId(2), NodeId(3)],
            learners: &[],
            replicas: &[
                ReplicaFacts {
                    address: "10.0.0.2:6379",
                    durable: LogIndex(12),
                    connected: true,
                    silent_s: 2,
                },
                ReplicaFacts {
                    address: "10.0.0.3:6379",
                    durable: LogIndex(2),
                    connected: false,
                    silent_s: 90,
                },
            ],
            write_quorum: Quorum::Majority,
            read_quorum: Quorum::Count(1),
            relaxed: &["r"],
        },
        mode: Mode::Standalone,
        topology: &|| {
            let (id, address) = (NodeId(1), "10.0.0.1:6379".to_owned());
            let master = MemberFacts { id, address, sentinel_address: None, is_reachable: true };
            let name = "mymaster".into();
            Topology {
                name,
                master,
                replicas: vec![],
                election_timeout_ms: 300,
                map: None,
                is_suspended: false,
            }
        },
        each_key: &|_, _| {},
        server: ServerFacts {
            version: "0.1.0",
            run_id: "0123456789abcdef0123456789abcdef01234567",
            process_id: 99,
            zone: None,
            tcp_port: 6379,
            unix_time_us: 1_700_000_000_000_042,
            uptime_s: 100_000,
            fsync: Fsync::Always,
            data_dir: "/data",
            connections_max: 10_000,
            memory_max: None,
            memory_policy: "noeviction",
            value_bytes_max: 8 << 20,
            loading: false,
        },
        stats: StatsFacts {
            keys: 3,
            used_memory: 1_800_000,
            snapshots: SnapshotFacts { saved_at_s: 1_700_000_000, ..SnapshotFacts::default() },
            ..StatsFacts::default()
        },
        databases: &[KeyCount { keys: 3, with_deadline: 0 }],
        database_use: &[],
        database_limits: Box::leak(Box::default()),
        users: UserFacts {
            login: Some(true),
            needs_login: false,
            default_is_open: true,
            has: &|name| name == b"default",
            may_read: &|_, _| true,
            may_read_all: true,
            readable_words: &<[_]>::to_vec,
            sees_others: true,
            denials: &DENIALS,
            draw: &|bytes| bytes.fill(7),
        },
        slow_log: &SLOW_LOG,
        commands: &COMMANDS,
        hot_keys: &HOT_KEYS,
        connections_room: 10_000,
        client_output_max: 256 << 20,
        notices: Notices::default(),
        script_steps_max: kvorum_protocol::limits::SCRIPT_STEPS_DEFAULT,
        forwarded_writes: None,
        bind: "10.0.0.1",
        executable: "/usr/bin/kvorum",
        settings: &SETTINGS,
        log_level: LogLevel::Notice,
        subscription_room_bytes: 1 << 20,
        tiering: &Vec::new,
        resources: &Default::default,
        delays: &Vec::new,
        indexes: &Vec::new,
    }
}

static COMMANDS: LazyLock<CommandStats> = LazyLock::new(CommandStats::default);
static SETTINGS: LazyLock<LocalSettings> = LazyLock::new(LocalSettings::default);
static HOT_KEYS: LazyLock<HotKeys> = LazyLock::new(HotKeys::default);
static DENIALS: LazyLock<Denials> = LazyLock::new(Denials::default);

static SLOW_LOG: LazyLock<SlowLog> = LazyLock::new(SlowLog::default);

fn client(id: u64) -> ClientFacts<'static> {
    ClientFacts {
        id,
        user: "default",
        address: "10.0.0.9:50000",
        local_address: "10.0.0.1:6379",
        age_s: 60,
        idle_s: 1,
        is_blocked: false,
        socket: SocketFacts { descriptor: 9, ..SocketFacts::default() },
    }
}

/// One reply, read strictly by the RESP3 specification.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Simple(String),
    Error(String),
    Integer(i128),
    Double(f64),
    Bulk(Vec<u8>),
    Null,
    Verbatim(String),
    Array(Vec<Value>),
    Set(Vec<Value>),
    Push(Vec<Value>),
    Map(Vec<(Value, Value)>),
}

/// Whether a command is answered with one reply; or, when it subscribes, with one for each name.
/// `SHUTDOWN` has no reply, and the server writes that of `SHARD STATUS` and `SHARD AWARE`.
pub fn is_answered(command: &[Vec<u8>], reply: &[u8]) -> bool {
    if reply.is_empty() {
        let name = command.join(&b' ').to_ascii_lowercase();
        return command[0].eq_ignore_ascii_case(b"shutdown")
            || matches!(&name[..], b"shard status" | b"shard aware");
    }
    let subscribes = command[0].to_ascii_lowercase().ends_with(b"subscribe");
    let names = if subscribes && !reply.starts_with(b"-") { command.len() - 1 } else { 1 };
    let rest = (0..names.max(1)).try_fold(reply, |reply, _| Some(read_reply(reply)?.1));
    rest == Some(b"")
}

/// Reads one reply and returns what is behind it; `None` for bytes that are no reply.
pub fn read_reply(bytes: &[u8]) -> Option<(Value, &[u8])> {
    let (&kind, rest) = bytes.split_first()?;
    let end = rest.windows(2).position(|pair| pair == b"\r\n")?;
    let line = &rest[..end];
    let rest = &rest[end + 2..];
    if line.contains(&b'\r') || line.contains(&b'\n') {
        return None;
    }
    let text = String::from_utf8_lossy(line).into_owned();
    let value = match kind {
        b'+' => Value::Simple(text),
        b'-' => Value::Error(text),
        b':' => Value::Integer(text.parse().ok()?),
        b',' => Value::Double(text.parse().ok()?),
        b'#' if text == "t" || text == "f" => Value::Integer((text == "t").into()),
        b'(' => Value::Bulk(text.into()),
        b'_' if text.is_empty() => Value::Null,
        b'$' | b'*' if text == "-1" => Value::Null,
        b'$' | b'=' => {
            let (content, rest) = rest.split_at_checked(text.parse().ok()?)?;
            let rest = rest.strip_prefix(b"\r\n")?;
            let value = if kind == b'$' {
                Value::Bulk(content.to_vec())
            } else {
                let content = content.strip_prefix(b"txt:")?;
                Value::Verbatim(String::from_utf8(content.to_vec()).ok()?)
            };
            return Some((value, rest));
        }
        b'*' | b'~' | b'>' | b'%' => {
            let count: usize = text.parse().ok()?;
            let mut items = Vec::new();
            let mut rest = rest;
            for _ in 0..count * if kind == b'%' { 2 } else { 1 } {
                let item;
                (item, rest) = read_reply(rest)?;
                items.push(item);
            }
            let value = match kind {
                b'*' => Value::Array(items),
                b'~' => Value::Set(items),
                b'>' => Value::Push(items),
                _ => Value::Map(
                    items.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect(),
                ),
            };
            return Some((value, rest));
        }
        _ => return None,
    };
    Some((value, rest))
}
