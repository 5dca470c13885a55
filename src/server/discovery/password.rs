//! Stores the password of most voters in the `default` user. If the leader's own applied, one node
//! with an old file would bring back a replaced password after a failover.

use std::time::Duration;

use kvorum_commands::acl::{DEFAULT, PASSWORD_FILE, User};
use kvorum_core::{Instant, Options};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::USERS;
use kvorum_protocol::{Command, Op};

use super::Recorder;
use super::records::{RECORDS, RETRY_INTERVAL, of_most_voters};
use super::warning::DelayedWarning;
use crate::auth::has_own_users;

/// The time in which a new password normally takes effect.
const WARNING_DELAY: Duration = Duration::from_secs(2);

/// The progress of storing a password.
#[derive(Debug, Default)]
pub struct PasswordState {
    next_write: Instant,
    /// The warning that this node's password is not in effect.
    warning: DelayedWarning,
}

impl PasswordState {
    /// Whether this node has a new password, and the cluster has not had the time to store it.
    #[inline]
    pub fn is_changing(&self) -> bool {
        matches!(self.warning, DelayedWarning::DueAt(_))
    }
}

/// Writes the password of most voters if this node is the leader, and the log has another.
#[cold]
pub fn store_password(recorder: &mut Recorder<'_>) {
    let node = &*recorder.node;
    let default = node.store().item(USERS, DEFAULT.as_bytes()).map(|it| User::parse(it.value()));
    let stored = default.as_ref().and_then(User::file_password);
    warn_if_overruled(recorder, stored);
    let node = &*recorder.node;
    let may_write = node.is_ready()
        && node.suspension().is_none()
        && has_own_users(node)
        && node.replicated().versions().stores_password_file()
        && recorder.now.monotonic >= recorder.discovery.password.next_write;
    let agreed = of_most_voters(recorder.directory(), |it| it.password).flatten();
    let Some(hash) = agreed.filter(|hash| may_write && Some(*hash) != stored) else { return };
    let rule = format!("{PASSWORD_FILE}{hash}");
    let mut bytes = Vec::new();
    Call::encode(0, ["ACL", "SETUSER", DEFAULT, &rule].into_iter().map(str::as_bytes), &mut bytes);
    let command = Command::new(Op::Call(Call::written(&bytes)));
    recorder.discovery.password.next_write = recorder.now.monotonic.after(RETRY_INTERVAL);
    recorder.node.write_as(recorder.now, RECORDS, &command, &Options::default(), None);
}

fn warn_if_overruled(
    Recorder { now, node, discovery, .. }: &mut Recorder<'_>,
    stored: Option<&str>,
) {
    let own = discovery.own.password.as_deref();
    let can_store = node.replicated().versions().stores_password_file() && node.applied().0 > 0;
    let is_overruled = own.is_some() && own != stored && can_store;
    if discovery.password.warning.update(is_overruled, now.monotonic, WARNING_DELAY) {
        log::warn!(
            "this node's password for the user `default` is not that of the cluster; a password \
             takes effect once most voters have it"
        );
    }
}
