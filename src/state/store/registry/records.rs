//! The records of Consul's API. Each is the value of an item, as a protobuf [`Envelope`].

use std::collections::BTreeMap;

/// A machine in the catalog.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Node {
    /// Its unique name.
    #[prost(string, tag = 1)]
    pub name: String,
    /// Its IP address or host name.
    #[prost(string, tag = 2)]
    pub address: String,
    /// The UUID that a client has given it, if any.
    #[prost(string, tag = 3)]
    pub id: String,
    /// Its further addresses.
    #[prost(btree_map = "string, string", tag = 4)]
    pub tagged_addresses: BTreeMap<String, String>,
    /// Its labels.
    #[prost(btree_map = "string, string", tag = 5)]
    pub meta: BTreeMap<String, String>,
    /// Whether `/v1/agent/` refers to this node for the clients at its address.
    #[prost(bool, tag = 6)]
    pub is_agent: bool,
}

/// An instance of a service.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Service {
    /// The name of its node.
    #[prost(string, tag = 1)]
    pub node: String,
    /// Its id, which is unique on the node.
    #[prost(string, tag = 2)]
    pub id: String,
    /// The name of the service, in which case is ignored.
    #[prost(string, tag = 3)]
    pub name: String,
    /// Its IP address or host name; empty for that of the node.
    #[prost(string, tag = 4)]
    pub address: String,
    /// Its port, or 0.
    #[prost(uint32, tag = 5)]
    pub port: u32,
    /// Its tags.
    #[prost(string, repeated, tag = 6)]
    pub tags: Vec<String>,
    /// Its labels.
    #[prost(btree_map = "string, string", tag = 7)]
    pub meta: BTreeMap<String, String>,
    /// The weight of its SRV record while all checks pass.
    #[prost(uint32, tag = 8)]
    pub passing_weight: u32,
    /// The weight while a check warns.
    #[prost(uint32, tag = 9)]
    pub warning_weight: u32,
    /// `EnableTagOverride`, which is only stored.
    #[prost(bool, tag = 10)]
    pub enables_tag_override: bool,
    /// Its further addresses.
    #[prost(message, repeated, tag = 11)]
    pub tagged_addresses: Vec<TaggedAddress>,
    /// The path of its Unix socket, if any.
    #[prost(string, tag = 12)]
    pub socket_path: String,
    /// The addresses of other nodes that have registered it too, as those of a load balancer do.
    #[prost(string, repeated, tag = 13)]
    pub callers: Vec<String>,
}

/// A further address of an instance.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TaggedAddress {
    /// Its purpose, such as `wan`.
    #[prost(string, tag = 1)]
    pub tag: String,
    /// The IP address or host name.
    #[prost(string, tag = 2)]
    pub address: String,
    /// The port.
    #[prost(uint32, tag = 3)]
    pub port: u32,
}

/// The result of a check, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum Status {
    /// The instance must not be used.
    Critical = 0,
    /// The instance is still in DNS.
    Warning = 1,
    /// The instance is healthy.
    Passing = 2,
}

impl Status {
    /// All statuses.
    pub const ALL: [Status; 3] = [Status::Critical, Status::Warning, Status::Passing];

    /// Returns its name in Consul's API.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["critical", "warning", "passing"][self as usize]
    }

    /// Returns the status with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Status> {
        Status::ALL.into_iter().find(|it| it.name() == name)
    }
}

/// A health check. Without a TTL or a probe, its status is only stored.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Check {
    /// The name of its node.
    #[prost(string, tag = 1)]
    pub node: String,
    /// Its id, which is unique on the node.
    #[prost(string, tag = 2)]
    pub id: String,
    /// Its title.
    #[prost(string, tag = 3)]
    pub name: String,
    /// The id of its instance; empty if it applies to the whole node.
    #[prost(string, tag = 4)]
    pub service: String,
    /// Its last result.
    #[prost(enumeration = "Status", tag = 5)]
    pub status: i32,
    /// The details of that result.
    #[prost(string, tag = 6)]
    pub output: String,
    /// Its description.
    #[prost(string, tag = 7)]
    pub notes: String,
    /// It becomes critical this long after its last update; 0 for never.
    #[prost(uint64, tag = 8)]
    pub ttl_ms: u64,
    /// Its instance is removed after it has been critical for this long; 0 for never.
    #[prost(uint64, tag = 9)]
    pub deregister_ms: u64,
    /// The connection that determines its status.
    #[prost(message, optional, tag = 10)]
    pub probe: Option<Probe>,
    /// The user that has registered it, if that is known.
    #[prost(string, tag = 11)]
    pub owner: String,
    /// The longest output; 0 for the default.
    #[prost(uint32, tag = 12)]
    pub output_bytes_max: u32,
    /// The JSON with which another program runs it, if any.
    #[prost(string, tag = 13)]
    pub definition: String,
}

/// The definition of an HTTP, TCP or gRPC check.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Probe {
    /// The URL, or else `HOST:PORT`, which for gRPC may be followed by `/SERVICE`.
    #[prost(string, tag = 1)]
    pub target: String,
    /// Whether the target is a URL.
    #[prost(bool, tag = 2)]
    pub is_http: bool,
    /// The IP address of the client that has registered it.
    #[prost(string, tag = 3)]
    pub source: String,
    /// The time between two attempts.
    #[prost(uint64, tag = 4)]
    pub interval_ms: u64,
    /// The longest time of an attempt.
    #[prost(uint64, tag = 5)]
    pub timeout_ms: u64,
    /// The HTTP method.
    #[prost(string, tag = 6)]
    pub method: String,
    /// The HTTP headers, each as `Name: value`.
    #[prost(string, repeated, tag = 7)]
    pub headers: Vec<String>,
    /// The HTTP body.
    #[prost(string, tag = 8)]
    pub body: String,
    /// Whether any certificate is accepted.
    #[prost(bool, tag = 9)]
    pub skips_verification: bool,
    /// The name in the certificate; empty for the host of the URL.
    #[prost(string, tag = 10)]
    pub server_name: String,
    /// The number of consecutive successes that change the status.
    #[prost(uint32, tag = 11)]
    pub successes_before_passing: u32,
    /// The number of consecutive failures that change the status.
    #[prost(uint32, tag = 12)]
    pub failures_before_critical: u32,
    /// Whether a redirect is a failure.
    #[prost(bool, tag = 13)]
    pub ignores_redirects: bool,
    /// Whether the target is a gRPC server.
    #[prost(bool, tag = 14)]
    pub is_grpc: bool,
    /// Whether a TCP or gRPC check uses TLS.
    #[prost(bool, tag = 15)]
    pub uses_tls: bool,
    /// The number of consecutive failures after which a passing check warns; 0 for never.
    #[prost(uint32, tag = 16)]
    pub failures_before_warning: u32,
}

impl Probe {
    /// Returns the name of its protocol.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Probe { is_http: true, .. } => "http",
            Probe { is_grpc: true, .. } => "grpc",
            _ => "tcp",
        }
    }
}

/// The owner of locks.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Session {
    /// Its UUID.
    #[prost(string, tag = 1)]
    pub id: String,
    /// Its title.
    #[prost(string, tag = 2)]
    pub name: String,
    /// The name of its node, which need not be in the catalog.
    #[prost(string, tag = 3)]
    pub node: String,
    /// The TTL as the client has written it.
    #[prost(string, tag = 4)]
    pub ttl: String,
    /// The session expires this long after its last renewal; 0 for never.
    #[prost(uint64, tag = 5)]
    pub ttl_ms: u64,
    /// Its keys cannot be acquired for this long after its end.
    #[prost(uint64, tag = 6)]
    pub lock_delay_ns: u64,
    /// Whether its end deletes its keys, instead of releasing them.
    #[prost(bool, tag = 7)]
    pub deletes_keys: bool,
    /// It ends when one of these becomes critical or is removed.
    #[prost(message, repeated, tag = 8)]
    pub checks: Vec<SessionCheck>,
    /// The user that has created it, if that is known.
    #[prost(string, tag = 9)]
    pub owner: String,
}

/// A check that a session depends on.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SessionCheck {
    /// The name of its node.
    #[prost(string, tag = 1)]
    pub node: String,
    /// Its id.
    #[prost(string, tag = 2)]
    pub id: String,
    /// Whether the client has listed it in `ServiceChecks`.
    #[prost(bool, tag = 3)]
    pub is_of_service: bool,
}

/// The fields of a key that has been acquired. They are apart from its item, so that writes of
/// other protocols keep them, and the lock delay outlasts the key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Lock {
    /// The store index of the key's database.
    #[prost(uint32, tag = 1)]
    pub db_index: u32,
    /// The key.
    #[prost(string, tag = 2)]
    pub key: String,
    /// The entry that created the key. A later key with this name has no holder or count.
    #[prost(uint64, tag = 3)]
    pub created: u64,
    /// `LockIndex`: the number of acquisitions.
    #[prost(uint64, tag = 4)]
    pub count: u64,
    /// The id of the holder; empty if there is none.
    #[prost(string, tag = 5)]
    pub session: String,
    /// The log time at which the lock delay ends.
    #[prost(uint64, tag = 6)]
    pub delayed_until_ms: u64,
}

/// Any record.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
#[expect(missing_docs, reason = "the variants are named after their types")]
pub enum Record {
    #[prost(message, tag = 1)]
    Node(Node),
    #[prost(message, tag = 2)]
    Service(Service),
    #[prost(message, tag = 3)]
    Check(Check),
    #[prost(message, tag = 4)]
    Session(Session),
    #[prost(message, tag = 5)]
    Lock(Lock),
    /// The name of a [`Topic`](super::Topic). The item's version is the index of that topic.
    #[prost(string, tag = 6)]
    Topic(String),
}

/// The value of an item.
#[derive(prost::Message)]
pub struct Envelope {
    /// Its only field.
    #[prost(oneof = "Record", tags = "1, 2, 3, 4, 5, 6")]
    pub record: Option<Record>,
}
