//! The requests that depend on the client's user: logins and `flush_all`.

use kvorum_commands::acl::PROTECTED_MODE;
use kvorum_commands::command_of;
use kvorum_memcached::{Encoder, Failure, Keys, Operation, RequestResult};
use kvorum_protocol::command::Call;
use kvorum_protocol::request::Password;
use kvorum_protocol::{ErrorCode, Request, Response};
use kvorum_state::store::Item;

use super::{Exchange, MemcachedFrontend, PROTOCOL};
use crate::request::{self, Lifecycle, Pause, RequestOptions, Submitted};

/// The key with which text clients commonly log in.
const LOGIN_KEY: &[u8] = b"auth";

impl MemcachedFrontend {
    /// Authenticates a client that has no pending request. Returns false for a wrong password.
    pub(super) fn log_in(
        &mut self,
        exchange: &mut Exchange<'_, '_>,
        user: &[u8],
        password: &[u8],
    ) -> Result<bool, Pause> {
        let request = Request::Auth { user, password: Password(password) };
        let encoder = Encoder { style: exchange.style, echo: b"", out: exchange.out };
        // A client that expects an open server may have sent an item.
        let failure = match exchange.client.access.is_protected {
            true => Failure::Refused(ErrorCode::Denied, PROTECTED_MODE),
            false => Failure::WrongPassword,
        };
        let mut is_wrong = false;
        let emit = |response: &Response<'_>, _: Option<&Item>| {
            is_wrong = matches!(response, Response::Error { code: ErrorCode::Denied, .. });
            encoder.finish(match is_wrong {
                true => RequestResult::Failed(failure),
                false => RequestResult::of(response, |_| {}),
            });
        };
        let Exchange { client, turn, .. } = exchange;
        let lifecycle = Lifecycle::begin_request(turn, client, command_of(&request), &request);
        let outcome = client.execute(turn, 0, &request, &RequestOptions::default(), emit);
        if outcome == request::Execution::Password {
            return Err(Pause::Password);
        }
        lifecycle.finish(
            turn,
            client,
            Submitted { protocol: PROTOCOL, request: &request, waits: false },
        );
        Ok(!is_wrong)
    }

    /// Whether a `set` needs [`try_login`](Self::try_login).
    #[inline]
    pub(super) fn may_log_in(&self, operation: &Operation<'_>) -> bool {
        !self.is_past_login || matches!(operation.keys, Keys::One(LOGIN_KEY))
    }

    /// Answers a `set` that is a login, although the connection needs none. Returns false for an
    /// item. Only a correct password or the usual key can distinguish the two.
    #[cold]
    pub(super) fn try_login(
        &mut self,
        exchange: &mut Exchange<'_, '_>,
        operation: &Operation<'_>,
    ) -> Result<bool, Pause> {
        let users = &exchange.turn.server.users;
        let may_have_users = users.is_configured() || users.lacks_data();
        let credentials = operation.credentials(exchange.style).filter(|_| may_have_users);
        if let Some((user, password)) = credentials {
            let may_exist = users.has(user) || users.lacks_data();
            let is_declared = !self.is_past_login
                && (operation.keys.eq([LOGIN_KEY]) || may_exist && operation.keys.eq([user]));
            if is_declared || users.hashes(user, password).is_some_and(|all| !all.is_empty()) {
                if !self.replies.is_empty() {
                    return Err(Pause::Replies);
                }
                let start = exchange.out.len();
                if self.log_in(exchange, user, password)? || is_declared {
                    self.is_past_login = exchange.client.access.has_logged_in();
                    return Ok(true);
                }
                exchange.out.truncate(start);
            }
        }
        self.is_past_login = true;
        Ok(false)
    }
}

/// Limits an `MCFLUSH` to the keys that the client may write. Returns `None` if the usual
/// authorization applies.
#[cold]
pub(super) fn authorize_flush(exchange: &Exchange<'_, '_>, call: Call<'_>) -> Option<Vec<u8>> {
    let mut patterns = exchange.client.access.rules()?.flushed_patterns(call.database())?;
    if patterns.contains(&&b"*"[..]) {
        patterns.clear();
    } else {
        patterns.insert(0, b"MATCH");
    }
    let (words, mut encoded) = (Vec::from_iter(call.iter().chain(patterns)), Vec::new());
    Call::encode(call.database(), words.into_iter(), &mut encoded);
    Some(encoded)
}
