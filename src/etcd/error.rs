//! The errors of etcd's API. Clients match them by their exact text.

use std::fmt;

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Code {
    /// Success.
    Ok = 0,
    /// The caller has canceled the call.
    Canceled = 1,
    /// An error without a more specific code.
    Unknown = 2,
    /// The request is invalid in any state.
    InvalidArgument = 3,
    /// The call's deadline has passed.
    DeadlineExceeded = 4,
    /// The requested object does not exist.
    NotFound = 5,
    /// The user lacks a permission.
    PermissionDenied = 7,
    /// A limit is reached.
    ResourceExhausted = 8,
    /// The request is invalid in the current state.
    FailedPrecondition = 9,
    /// A number is outside its valid range.
    OutOfRange = 11,
    /// The method is not supported.
    Unimplemented = 12,
    /// The protocol was violated.
    Internal = 13,
    /// A retry may succeed.
    Unavailable = 14,
    /// The credentials are invalid.
    Unauthenticated = 16,
}

/// Defines [`Error`] from rows of a number, a variant, a code and a text.
macro_rules! errors {
    ($($number:literal $variant:ident $code:ident $text:literal,)*) => {
        /// The reason why a request has failed. Its number identifies it in the reply of an entry.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Error {
            $(#[doc = concat!("`", $text, "`")] $variant = $number,)*
        }

        impl Error {
            /// Returns the gRPC status code.
            #[must_use]
            pub fn code(self) -> Code {
                match self {
                    $(Error::$variant => Code::$code,)*
                }
            }

            /// Returns the text of the gRPC status.
            #[must_use]
            pub fn message(self) -> &'static str {
                match self {
                    $(Error::$variant => $text,)*
                }
            }

            /// Returns the error with this number.
            #[must_use]
            pub fn from_number(number: u8) -> Option<Error> {
                match number {
                    $($number => Some(Error::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

errors! {
    1 EmptyKey InvalidArgument "etcdserver: key is not provided",
    2 KeyNotFound InvalidArgument "etcdserver: key not found",
    3 ValueProvided InvalidArgument "etcdserver: value is provided",
    4 LeaseProvided InvalidArgument "etcdserver: lease is provided",
    5 TooManyOps InvalidArgument "etcdserver: too many operations in txn request",
    6 DuplicateKey InvalidArgument "etcdserver: duplicate key given in txn request",
    7 InvalidSortOption InvalidArgument "etcdserver: invalid sort option",
    8 RequestTooLarge InvalidArgument "etcdserver: request is too large",
    9 Compacted OutOfRange "etcdserver: mvcc: required revision has been compacted",
    10 FutureRevision OutOfRange "etcdserver: mvcc: required revision is a future revision",
    11 NoSpace ResourceExhausted "etcdserver: mvcc: database space exceeded",
    12 LeaseNotFound NotFound "etcdserver: requested lease not found",
    13 LeaseExists FailedPrecondition "etcdserver: lease already exists",
    14 LeaseTtlTooLarge OutOfRange "etcdserver: too large lease TTL",
    15 TooManyRequests ResourceExhausted "etcdserver: too many requests",
    16 AuthFailed InvalidArgument "etcdserver: authentication failed, invalid user ID or password",
    17 UserEmpty InvalidArgument "etcdserver: user name is empty",
    18 PermissionDenied PermissionDenied "etcdserver: permission denied",
    19 AuthNotEnabled FailedPrecondition "etcdserver: authentication is not enabled",
    20 InvalidAuthToken Unauthenticated "etcdserver: invalid auth token",
    21 NoLeader Unavailable "etcdserver: no leader",
    22 LeaderChanged Unavailable "etcdserver: leader changed",
    23 Timeout Unavailable "etcdserver: request timed out",
    24 Stopped Unavailable "etcdserver: server stopped",
    25 NotCapable FailedPrecondition "etcdserver: not capable",
    26 ElectionNotLeader Unknown "election: not leader",
    27 ElectionNoLeader Unknown "election: no leader",
    28 MissingLeaderKey Unknown "\"leader\" field must be provided",
    29 SessionExpired Unknown "mutex: session is expired",
    35 NotLeader FailedPrecondition "etcdserver: not leader",
    36 BadLeaderTransferee FailedPrecondition "etcdserver: bad leader transferee",
    37 MemberNotFound NotFound "etcdserver: member not found",
    38 MemberNotLearner FailedPrecondition "etcdserver: can only promote a learner member",
    39 LearnerNotReady FailedPrecondition
        "etcdserver: can only promote a learner member which is in sync with leader",
    40 UserExists FailedPrecondition "etcdserver: user name already exists",
    41 UserNotFound FailedPrecondition "etcdserver: user name not found",
    42 RoleExists FailedPrecondition "etcdserver: role name already exists",
    43 RoleNotFound FailedPrecondition "etcdserver: role name not found",
    44 RoleEmpty InvalidArgument "etcdserver: role name is empty",
    45 RoleNotGranted FailedPrecondition "etcdserver: role is not granted to the user",
    46 PermissionNotGiven InvalidArgument "etcdserver: permission not given",
    47 PermissionNotGranted FailedPrecondition "etcdserver: permission is not granted to the role",
    48 RootUserNotFound FailedPrecondition "etcdserver: root user does not exist",
    49 RootRoleNotFound FailedPrecondition "etcdserver: root user does not have root role",
    50 InvalidAuthManagement InvalidArgument "etcdserver: invalid auth management",
    // The remaining errors are kvorum's own.
    30 Malformed InvalidArgument "kvorum: the request is not a valid protobuf message",
    31 ResponseTooLarge ResourceExhausted
        "kvorum: the response is too large; set a limit, or read the keys outside a transaction",
    32 NotEmpty FailedPrecondition
        "kvorum: the etcd keyspace is not empty; delete its keys, or import into a new cluster",
    33 Importing Unavailable
        "kvorum: an import into the etcd keyspace is unfinished; wait for it, or run it again",
    34 InvalidImport InvalidArgument
        "kvorum: the batch does not belong to the current import; run the import again",
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for Error {}
