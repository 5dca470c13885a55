//! The connection's side of authentication.

use kvorum_protocol::limits::BYTES_BEFORE_LOGIN_MAX;
use kvorum_protocol::text::{self, Shape};
use kvorum_protocol::{ErrorCode, Response};

use super::{Connection, Protocol};
use crate::server::auth::{Answer, PasswordCheck, Users};
use crate::server::connection::outbox::OutboxPool;
use crate::server::frontends::resp::RespFrontend;
use crate::server::request::turn::Pause;

impl Connection {
    /// Closes an unauthenticated connection whose request exceeds `BYTES_BEFORE_LOGIN_MAX`.
    pub(super) fn limit_unauthenticated_input(&mut self, pool: &mut OutboxPool) {
        let Pause::NeedMore { at_least } = self.pause else { return };
        if at_least.max(self.inbox.len()) <= BYTES_BEFORE_LOGIN_MAX {
            return;
        }
        let out = self.outbox.buffer(pool);
        let message = "so long a request needs a login first: AUTH user password; closing";
        match &self.protocol {
            Protocol::Text(_) => {
                let response = Response::Error { code: ErrorCode::LoginRequired, message };
                text::encode(out, Shape::Done, &response);
            }
            Protocol::Resp(_) => {
                out.extend_from_slice(b"-ERR Protocol error: unauthenticated bulk length\r\n");
            }
            Protocol::Unknown { .. } | Protocol::Binary(_) | Protocol::Abandoned => {}
        }
        self.inbox = Vec::new();
        self.pause = Pause::Close;
    }

    /// Stores the result of a password job. The connection must then be served again.
    pub fn wake(&mut self, answer: Answer) {
        self.client.password_check = Some(Box::new(PasswordCheck::Answered(answer)));
    }

    /// Updates the permissions after the users have changed. Returns false if the connection must
    /// close. `watches` is whether it has key watches.
    pub fn renew_access(&mut self, users: &Users, watches: bool) -> bool {
        let is_listening =
            |resp: &RespFrontend| resp.state().is_subscribed() || resp.state().tracking().is_some();
        let listens = watches || self.resp().is_some_and(is_listening);
        let renewed = users.renew(&self.client.access, listens);
        let stays_open = renewed.is_some();
        self.client.access = renewed.unwrap_or_else(|| users.anonymous_access());
        stays_open
    }
}
