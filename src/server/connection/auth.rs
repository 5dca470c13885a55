//! The connection's side of authentication.

use kvorum_core::Node;
use kvorum_protocol::binary::{PREFACE, decode_request};
use kvorum_protocol::limits::BYTES_BEFORE_LOGIN_MAX;
use kvorum_protocol::{Limits, Request};

use super::Connection;
use crate::auth::{Answer, Users};
use crate::frontends::Protocol as _;
use crate::output::OutboxPool;
use crate::request::{PasswordCheck, Pause, is_group_login};

impl Connection {
    /// Closes an unauthenticated connection whose request exceeds `BYTES_BEFORE_LOGIN_MAX`.
    pub(super) fn limit_unauthenticated_input(&mut self, pool: &mut OutboxPool) {
        let Pause::NeedMore { at_least } = self.pause else { return };
        if at_least.max(self.inbox.len()) <= BYTES_BEFORE_LOGIN_MAX {
            return;
        }
        self.frontend.encode_unauthenticated(self.outbox.buffer(pool));
        self.inbox = Vec::new();
        self.pause = Pause::Close;
    }

    /// Makes the next request take the slow path, on which it is checked.
    pub fn check_requests(&mut self) {
        self.client.access.is_checked = true;
    }

    /// Stores the result of a password job. The connection must then be served again.
    pub fn wake(&mut self, answer: Answer) {
        self.client.password_check = Some(Box::new(PasswordCheck::Answered(answer)));
    }

    /// Confirms a provisional login that precedes the barrier with this number.
    pub fn confirm_login(&mut self, barrier: u64) {
        self.client.access.confirm(barrier);
    }

    /// Updates the permissions after the users have changed. Returns false if the connection must
    /// close. `watches` is whether it has key watches.
    pub fn renew_access(&mut self, users: &Users, watches: bool) -> bool {
        let modes = self.frontend.modes();
        let listens = watches || modes.is_subscribed || modes.is_tracking;
        let renewed = users.renew(&self.client.access, listens);
        // A service checks the users of its requests itself.
        let stays_open = renewed.is_some() || self.frontend.service().is_some();
        self.client.access = renewed.unwrap_or_else(|| users.anonymous_access());
        stays_open
    }
}

/// Whether the first input of a connection is the login of another group.
pub(super) fn opens_link(first: &[u8], node: &Node) -> bool {
    let frame = first.strip_prefix(&PREFACE[..]).map(|rest| decode_request(rest, &Limits::MAX));
    let Some(Ok(Some((frame, _)))) = frame else { return false };
    let Ok(Request::Auth { user, password }) = frame.request else { return false };
    is_group_login(node, user, password.0)
}
