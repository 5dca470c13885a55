//! TLS detection and the handshake. The first two bytes identify TLS; the protocol is then detected
//! from the decrypted input.

use std::io::{ErrorKind, Read as _};

use kvorum_core::Instant;
use kvorum_protocol::ErrorCode;
use kvorum_tls::Session;

use super::{CloseState, Connection, Next};
use crate::admission::TOO_MANY_OF_USER;
use crate::auth::Users;
use crate::frontends::{Frontend, Port};
use crate::output::OutboxPool;
use crate::request::{Login, Pause, Served, TurnContext};
use crate::stats::observers::DONE;

/// How TLS begins: with a handshake record of major version 3 (RFC 8446, section 5.1).
const TLS_HANDSHAKE: [u8; 2] = [0x16, 0x03];

const NO_TLS: &str = "this server has no TLS certificate; connect without TLS";
const ONLY_TLS: &str = "this server requires TLS (--tls); connect with TLS";

/// The TLS state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TlsState {
    /// It is not yet known whether the client uses TLS.
    Unknown,
    /// The handshake is in progress.
    Handshake,
    /// TLS is established, or the connection is plaintext.
    Settled,
}

impl Connection {
    /// Checks the first bytes for TLS. Returns `None` if they should go to a protocol.
    #[cold]
    pub(super) fn detect_tls(
        &mut self,
        turn: &mut TurnContext<'_>,
        first: &[u8],
        pool: &mut OutboxPool,
    ) -> Option<Served> {
        let Some(begins_tls) = begins_tls(first) else {
            let pause = Pause::NeedMore { at_least: first.len() + 1 };
            return Some(Served { consumed: 0, pause });
        };
        self.tls_state = TlsState::Settled;
        let offers_http_2 = self.frontend.service().is_some_and(|it| it.borrow().offers_http_2());
        let pause = match &turn.server.tls {
            Some(tls) if begins_tls => match tls.accept(first, offers_http_2) {
                Ok(session) => {
                    self.stream.secure(session);
                    self.tls_state = TlsState::Handshake;
                    // The session holds the bytes already read, so no event will announce them.
                    self.readable = true;
                    Pause::NeedMore { at_least: 1 }
                }
                Err(failure) => {
                    log::warn!("{}: cannot start a TLS session: {failure}", self.client.peer);
                    Pause::Abort
                }
            },
            Some(tls) if tls.is_required => {
                let error = self.frontend.rejection(first, ErrorCode::Denied, ONLY_TLS);
                self.outbox.buffer(pool).extend(error);
                Pause::Close
            }
            None if begins_tls => {
                // Without a reply the TLS client would wait forever.
                let error = Port::Main.rejection(b"", ErrorCode::BadRequest, NO_TLS);
                self.outbox.buffer(pool).extend(error);
                Pause::Close
            }
            _ => return None,
        };
        Some(Served { consumed: first.len(), pause })
    }

    /// Advances the handshake, within the turn's budget. Returns `None` when it is complete; input
    /// that followed it is in `pending_input`.
    #[cold]
    pub(super) fn continue_handshake(
        &mut self,
        turn: &mut TurnContext<'_>,
        read_buffer: &mut [u8],
    ) -> Option<Next> {
        let now = turn.now.monotonic;
        let tls = turn.server.tls.as_mut().expect("a handshake starts only with TLS configured");
        if !self.readable {
            return Some(Next::Wait);
        }
        if !tls.handshakes.take() {
            return Some(Next::Again);
        }
        let space = read_buffer.len();
        match self.read_into(space, |stream| stream.read(read_buffer)) {
            Ok(count) => self.pending_input.push(&read_buffer[..count]),
            Err(error) => {
                if error.kind() != ErrorKind::InvalidData {
                    return Some(Next::Drop);
                }
                tls.log_failure(self.client.peer, &error, now);
                return Some(self.fail_handshake(now));
            }
        }
        if self.stream.session().is_some_and(|session| session.is_handshaking()) {
            self.unfinished_since = self.unfinished_since.or(Some(now));
            return Some(match self.readable {
                _ if self.input_ended => Next::Drop,
                true => Next::Again,
                false => Next::Wait,
            });
        }
        self.tls_state = TlsState::Settled;
        self.unfinished_since = None;
        let certified = self.certified_user(&turn.server.users);
        if let Frontend::Service(it) = &mut self.frontend {
            it.endpoint.is_secure = true;
            it.endpoint.certified = certified;
        }
        if self.rejection.is_none() {
            self.log_in_by_certificate(turn);
        }
        None
    }

    /// Returns the user as whom the client's certificate authenticates, who may not exist.
    pub(super) fn certified_user(&self, users: &Users) -> Option<String> {
        let session = self.stream.session().filter(|_| !users.protection.ignores_certificates);
        session.and_then(Session::user)
    }

    /// Notes that the user of the client's certificate may still arrive at this node.
    pub(super) fn await_certified_user(&mut self, users: &Users) {
        self.client.access.is_undecided |= self.client.access.needs_login() && !users.are_known();
    }

    /// Authenticates the user that a trusted certificate names, if that user exists.
    fn log_in_by_certificate(&mut self, turn: &mut TurnContext<'_>) {
        let Some(name) = self.certified_user(&turn.server.users) else { return };
        let Some(access) = turn.server.users.admit(&name) else {
            return self.await_certified_user(&turn.server.users);
        };
        let login = self.client.switch_user(turn.server, access, turn.now.monotonic);
        let outcome = if login == Login::Done {
            DONE
        } else {
            self.rejection = Some(TOO_MANY_OF_USER);
            ErrorCode::Busy.word()
        };
        turn.server.observers.note_certificate(
            turn.now,
            self.client.user(),
            self.client.peer,
            &name,
            outcome,
        );
    }

    /// Closes after a failed handshake, leaving the client time to read the alert.
    pub(super) fn fail_handshake(&mut self, now: Instant) -> Next {
        self.frontend = Frontend::Abandoned;
        self.close_state = CloseState::AfterReplies;
        self.unfinished_since = Some(now);
        Next::Again
    }
}

/// Whether the first bytes begin TLS; `None` while too few of them have arrived.
fn begins_tls(first: &[u8]) -> Option<bool> {
    let seen = first.len().min(TLS_HANDSHAKE.len());
    match first[..seen] == TLS_HANDSHAKE[..seen] {
        true if seen < TLS_HANDSHAKE.len() => None,
        begins => Some(begins),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_bytes_identify_tls() {
        for (first, expected) in [
            (&b"\x16"[..], None),
            (b"\x16\x03\x01\x02", Some(true)),
            (b"\x16x", Some(false)),
            (b"PING", Some(false)),
        ] {
            assert_eq!(begins_tls(first), expected, "{}", first.escape_ascii());
        }
    }
}
