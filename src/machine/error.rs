//! The errors of this crate.

use kvorum_server::ServeError;

use crate::replies::describe_with_remedy;

/// The reason that a machine has stopped, or that an operation on a store has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request or the settings are invalid for this store.
    #[error("{0}")]
    Refused(String),
    /// A valid operation could not be completed.
    #[error("{0}")]
    Failed(String),
    /// A call of the client has failed.
    #[error("{}", describe_with_remedy(.0))]
    Call(#[from] kvorum_client::Error),
    /// The operation needs a leader.
    #[error("the cluster has no leader; try again")]
    NoLeader,
    /// The machine cannot use a file, a port or another resource of its host.
    #[error("{0}")]
    Serve(#[from] ServeError),
    /// A member has failed, and has logged the cause. Holds the machine's exit code.
    #[error("a member exited with code {0}")]
    MemberExited(u8),
}
