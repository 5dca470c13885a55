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
            /// All methods.
            pub const ALL: &[Method] = &[$(Method::$variant),*];

            /// Returns the gRPC path.
            pub fn path(self) -> &'static str {
                match self {
                    $(Method::$variant => $grpc,)*
                }
            }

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
    MemberRemove Administration "/etcdserverpb.Cluster/MemberRemove" "cluster/member/remove",
    MemberPromote Administration "/etcdserverpb.Cluster/MemberPromote" "cluster/member/promote",
    MoveLeader Administration "/etcdserverpb.Maintenance/MoveLeader"
        "maintenance/transfer-leadership",
    Snapshot Administration "/etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot",
    HashKv Read "/etcdserverpb.Maintenance/HashKV" "maintenance/hashkv",
    Status Other "/etcdserverpb.Maintenance/Status" "maintenance/status",
    Alarm Other "/etcdserverpb.Maintenance/Alarm" "maintenance/alarm",
    Defragment Other "/etcdserverpb.Maintenance/Defragment" "maintenance/defragment",
    Authenticate Login "/etcdserverpb.Auth/Authenticate" "auth/authenticate",
    AuthEnable Administration "/etcdserverpb.Auth/AuthEnable" "auth/enable",
    AuthDisable Administration "/etcdserverpb.Auth/AuthDisable" "auth/disable",
    AuthStatus Other "/etcdserverpb.Auth/AuthStatus" "auth/status",
    UserAdd Administration "/etcdserverpb.Auth/UserAdd" "auth/user/add",
    UserGet Administration "/etcdserverpb.Auth/UserGet" "auth/user/get",
    UserList Administration "/etcdserverpb.Auth/UserList" "auth/user/list",
    UserDelete Administration "/etcdserverpb.Auth/UserDelete" "auth/user/delete",
    UserChangePassword Administration "/etcdserverpb.Auth/UserChangePassword" "auth/user/changepw",
    UserGrantRole Administration "/etcdserverpb.Auth/UserGrantRole" "auth/user/grant",
    UserRevokeRole Administration "/etcdserverpb.Auth/UserRevokeRole" "auth/user/revoke",
    RoleAdd Administration "/etcdserverpb.Auth/RoleAdd" "auth/role/add",
    RoleGet Administration "/etcdserverpb.Auth/RoleGet" "auth/role/get",
    RoleList Administration "/etcdserverpb.Auth/RoleList" "auth/role/list",
    RoleDelete Administration "/etcdserverpb.Auth/RoleDelete" "auth/role/delete",
    RoleGrantPermission Administration "/etcdserverpb.Auth/RoleGrantPermission" "auth/role/grant",
    RoleRevokePermission Administration "/etcdserverpb.Auth/RoleRevokePermission"
        "auth/role/revoke",
    HealthCheck Other "/grpc.health.v1.Health/Check",
    HealthWatch Other "/grpc.health.v1.Health/Watch",
    Import Administration "/kvorum.Migration/Import",
    Limits Other "/kvorum.Migration/Limits",
}

impl Method {
    /// Whether the response is a stream of messages.
    pub fn streams(self) -> bool {
        self.receives_stream()
            || matches!(self, Method::Observe | Method::Snapshot | Method::HealthWatch)
    }

    /// Whether the request is a stream of messages.
    pub fn receives_stream(self) -> bool {
        matches!(self, Method::Watch | Method::LeaseKeepAlive)
    }

    /// Whether a call may last indefinitely.
    pub fn is_long(self) -> bool {
        self.streams() || matches!(self, Method::Lock | Method::Campaign)
    }

    /// Whether a client may call it without credentials. Clients need the members and the version
    /// before they authenticate.
    pub fn is_public(self) -> bool {
        matches!(
            self,
            Method::MemberList
                | Method::Status
                | Method::HealthCheck
                | Method::HealthWatch
                | Method::Authenticate
                | Method::AuthStatus
        )
    }
}

/// Parts of the paths of unsupported methods, in lower case, and kvorum's replacement.
const REPLACEMENTS: [(&str, &str); 5] = [
    ("member", "add or replace members with `kvorum member`"),
    ("auth", "manage users with `kvorum user` or ACL SETUSER"),
    ("downgrade", "keep a downgrade possible with `kvorum serve --hold-cluster-version`"),
    ("hash", "use HashKV, or see the comparison of state hashes in `kvorum status`"),
    ("rangestream", "use Range"),
];

/// Returns the status for a path that selects no supported method.
pub fn unimplemented(path: &str) -> Status {
    let lower = path.to_ascii_lowercase();
    let found = REPLACEMENTS.iter().find(|(part, _)| lower.contains(part));
    let remedy = found.map_or("see the page \"etcd clients\" of the manual", |(_, it)| it);
    let path: String = path.chars().take(128).collect();
    Status::new(Code::Unimplemented, format!("kvorum does not implement {path}; {remedy}"))
}
