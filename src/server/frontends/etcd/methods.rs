//! The supported methods, and the paths that select them.

use kvorum_commands::AuditClass;
use kvorum_etcd::Code;

use super::status::Status;

/// Defines [`Method`] from rows of a variant, an audit class, a gRPC path and gateway paths.
macro_rules! methods {
    ($($variant:ident $class:ident $grpc:literal $($json:literal)*,)*) => {
        /// A supported method.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Method {
            $($variant,)*
        }

        impl Method {
            /// Returns the name in metrics and in the audit log.
            pub fn name(self) -> &'static str {
                match self {
                    $(Method::$variant => stringify!($variant),)*
                }
            }

            /// Returns the class in the audit log.
            pub fn class(self) -> AuditClass {
                match self {
                    $(Method::$variant => AuditClass::$class,)*
                }
            }

            /// Returns the method with this gRPC path.
            pub fn of_grpc(path: &str) -> Option<Method> {
                match path {
                    $($grpc => Some(Method::$variant),)*
                    _ => None,
                }
            }

            /// Returns the method with this gateway path, given without the API version.
            pub fn of_json(path: &str) -> Option<Method> {
                match path {
                    $($($json => Some(Method::$variant),)*)*
                    _ => None,
                }
            }
        }
    };
}

methods! {
    Range Read "/etcdserverpb.KV/Range" "kv/range",
    Put Change "/etcdserverpb.KV/Put" "kv/put",
    DeleteRange Change "/etcdserverpb.KV/DeleteRange" "kv/deleterange",
    Txn Change "/etcdserverpb.KV/Txn" "kv/txn",
    Compact Administration "/etcdserverpb.KV/Compact" "kv/compaction",
    Watch Read "/etcdserverpb.Watch/Watch" "watch",
    LeaseGrant Change "/etcdserverpb.Lease/LeaseGrant" "lease/grant",
    LeaseRevoke Change "/etcdserverpb.Lease/LeaseRevoke" "lease/revoke" "kv/lease/revoke",
    LeaseKeepAlive Other "/etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive",
    LeaseTimeToLive Read "/etcdserverpb.Lease/LeaseTimeToLive"
        "lease/timetolive" "kv/lease/timetolive",
    LeaseLeases Read "/etcdserverpb.Lease/LeaseLeases" "lease/leases" "kv/lease/leases",
    Lock Change "/v3lockpb.Lock/Lock" "lock/lock",
    Unlock Change "/v3lockpb.Lock/Unlock" "lock/unlock",
    Campaign Change "/v3electionpb.Election/Campaign" "election/campaign",
    Proclaim Change "/v3electionpb.Election/Proclaim" "election/proclaim",
    Leader Read "/v3electionpb.Election/Leader" "election/leader",
    Observe Read "/v3electionpb.Election/Observe" "election/observe",
    Resign Change "/v3electionpb.Election/Resign" "election/resign",
    MemberList Other "/etcdserverpb.Cluster/MemberList" "cluster/member/list",
    Status Other "/etcdserverpb.Maintenance/Status" "maintenance/status",
    Alarm Other "/etcdserverpb.Maintenance/Alarm" "maintenance/alarm",
    Defragment Other "/etcdserverpb.Maintenance/Defragment" "maintenance/defragment",
    Authenticate Login "/etcdserverpb.Auth/Authenticate" "auth/authenticate",
    Import Administration "/kvorum.Migration/Import",
}

impl Method {
    /// Whether the response is a stream of messages.
    pub fn streams(self) -> bool {
        matches!(self, Method::Watch | Method::LeaseKeepAlive | Method::Observe)
    }

    /// Whether a call may last indefinitely.
    pub fn is_long(self) -> bool {
        self.streams() || matches!(self, Method::Lock | Method::Campaign)
    }

    /// Whether a client may call it without credentials. Clients need the members and the version
    /// before they authenticate.
    pub fn is_public(self) -> bool {
        matches!(self, Method::MemberList | Method::Status | Method::Authenticate)
    }
}

/// Parts of the paths of unsupported methods, in lower case, and kvorum's replacement.
const REPLACEMENTS: [(&[&str], &str); 6] = [
    (&["member"], "change the members with `kvorum member`"),
    (&["auth"], "manage users with `kvorum user` or ACL SETUSER"),
    (&["snapshot"], "make backups with `kvorum backup`"),
    (&["moveleader", "transfer-leadership"], "transfer leadership with `kvorum transfer`"),
    (&["hash"], "the members compare their state hashes continuously; see `kvorum status`"),
    (&["rangestream"], "use Range"),
];

/// Returns the status for a path that selects no supported method.
pub fn unimplemented(path: &str) -> Status {
    let lower = path.to_ascii_lowercase();
    let found = REPLACEMENTS.iter().find(|(parts, _)| parts.iter().any(|it| lower.contains(it)));
    let remedy = found.map_or("see the page \"etcd clients\" of the manual", |(_, it)| it);
    let path: String = path.chars().take(128).collect();
    Status::new(Code::Unimplemented, format!("kvorum does not implement {path}; {remedy}"))
}
