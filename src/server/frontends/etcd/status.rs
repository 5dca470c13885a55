//! The status with which a call fails.

use std::borrow::Cow;
use std::fmt::Display;

use kvorum_etcd::{Code, Error};

use kvorum_commands::acl::PROTECTED_MODE;
use kvorum_core::Refusal;
use kvorum_core::conditions::Conditions;

/// A gRPC status other than OK.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: Cow<'static, str>,
}

impl Status {
    /// The client has reset the stream.
    pub const CANCELED: Status = Status::fixed(Code::Canceled, "context canceled");

    /// The time in `grpc-timeout` has passed.
    pub const DEADLINE_EXCEEDED: Status =
        Status::fixed(Code::DeadlineExceeded, "context deadline exceeded");

    /// The node has not submitted a write. This is the text after which etcd's clients for Go and
    /// Java repeat a write at their next endpoint.
    pub const NOT_SENT: Status =
        Status::fixed(Code::Unavailable, "there is no connection available");

    /// The keyspace does not exist yet.
    pub const OLD_MEMBERS: Status = Status::fixed(
        Code::Unavailable,
        "kvorum: this call needs a newer cluster version; upgrade all members, or remove \
         members that no longer exist",
    );

    /// The credentials of a long call are no longer valid. Clients reopen it after this code.
    pub const USER_CHANGED: Status =
        Status::fixed(Code::Unavailable, "kvorum: the user has changed; authenticate again");

    /// A remote client has presented no password.
    pub const PROTECTED_MODE: Status = Status::fixed(Code::PermissionDenied, PROTECTED_MODE);

    /// Like `PROTECTED_MODE`, in a store whose other ports need a password.
    pub const AUTH_DISABLED: Status = Status::fixed(
        Code::PermissionDenied,
        "kvorum is running in protected mode, which serves etcd clients without a password only \
         over loopback; run `etcdctl auth enable` and authenticate, or open the etcd port to all \
         hosts with --protected-mode=false",
    );

    /// The node's group does not have the keyspace.
    pub const NOT_ROOT: Status = Status::fixed(
        Code::FailedPrecondition,
        "kvorum: in a sharded store, only group 1 serves the etcd API; connect to its members",
    );

    pub const fn fixed(code: Code, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message) }
    }

    pub fn new(code: Code, message: String) -> Status {
        Status { code, message: Cow::Owned(message) }
    }

    /// Returns the status of a request that kvorum refuses for a reason that etcd does not have.
    pub fn refused(reason: impl Display) -> Status {
        Status::new(Code::FailedPrecondition, format!("kvorum: {reason}"))
    }

    /// Replaces the error of a request that a condition has held back until its timeout.
    pub fn with_cause(self, conditions: Conditions) -> Status {
        let cause = conditions.blocker().filter(|_| self == Error::TooManyRequests.into());
        cause.map_or(self, |cause| Status::new(Code::Unavailable, format!("kvorum: {cause}")))
    }

    /// Whether the core refuses a write with this status if its user has changed. Such a write is
    /// not applied.
    pub fn is_denied_or_busy(&self) -> bool {
        self.is_denied() || *self == Error::TooManyRequests.into()
    }

    /// Whether the caller lacks a permission.
    pub fn is_denied(&self) -> bool {
        *self == Error::PermissionDenied.into()
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        Status::fixed(error.code(), error.message())
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Status {
        match refusal {
            // etcd's `leader changed` would promise that a write is not applied.
            Refusal::LeaderChanged => Error::Timeout.into(),
            Refusal::OldMembers => Status::OLD_MEMBERS,
            other => Error::from(other).into(),
        }
    }
}
