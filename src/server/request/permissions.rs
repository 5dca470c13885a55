//! Authentication and authorization of a connection, for all protocols. Each command of a
//! restricted user is checked; unrestricted users skip the check.

use kvorum_commands::acl::{
    self, Context, Denial, EtcdUse, PROTECTED_MODE, Reason, Refusal, USERS_OUTDATED,
};
use kvorum_core::Instant;
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::PASSWORD_BYTES_MAX;
use kvorum_protocol::resp::Arguments;
use kvorum_protocol::shards::GROUP_USER;
use kvorum_protocol::{Command, ErrorCode, Op, Request, Response};

use crate::admission::QuotaHandle;
use crate::auth::{
    Access, Answer, DELEGATION, Digest, EtcdNeed, Job, Target, Ticket, Verdict, check_modifier,
    is_same_secret,
};
use crate::request::{ClientState, ServerContext, TurnContext};
use crate::shards::{self, Routing};

/// A connection's request to the password hash thread.
#[derive(Debug)]
pub enum PasswordCheck {
    /// The connection waits for the result for this digest.
    Asked(Digest),
    /// The result, which the command consumes when it is retried.
    Answered(Answer),
}

/// The result of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    /// The client is authenticated.
    Done,
    /// The user is unknown or disabled, or the password is wrong.
    Denied,
    /// This node cannot accept the password, but its users may be outdated.
    UsersOutdated,
    /// The user has no password, and the client does not connect over loopback.
    ProtectedMode,
    /// The user has reached its connection limit.
    TooMany,
}

/// Why an `ACL SETUSER` cannot become a log entry now.
#[derive(Clone, Copy, Debug)]
pub enum Unhashed {
    /// Its passwords are being hashed; the command must be repeated when that is done.
    Pending,
    /// It sets a password that could never log in, for this reason.
    Unusable(&'static str),
}

impl ClientState {
    #[inline]
    fn quotas(&self) -> impl Iterator<Item = &QuotaHandle> {
        [&self.address_quota, &self.access.quota].into_iter().flatten()
    }

    /// Whether the client's address or user is over its rate limit.
    #[inline]
    pub fn is_rate_limited(&self, now: Instant) -> bool {
        self.quotas().any(|quota| quota.is_rate_limited(now))
    }

    /// Charges `count` requests to the rate limits.
    #[inline]
    pub fn note_requests(&self, count: u64, now: Instant) {
        self.quotas().for_each(|quota| quota.note_requests(count, now));
    }

    /// Returns the remaining memory quota; `None` if unlimited.
    #[inline]
    pub fn memory_left(&self) -> Option<usize> {
        self.quotas().filter_map(QuotaHandle::memory_left).min()
    }

    /// Records the current size of the connection's buffers.
    #[inline]
    pub fn count_buffers(&self, bytes: usize) {
        self.quotas().for_each(|quota| quota.count_buffers(bytes));
    }

    /// Returns the name of the authenticated user, or `default`.
    pub fn user(&self) -> &str {
        self.access.user()
    }

    /// Authorizes a RESP command before it is executed or queued. Returns the refusal, if any.
    #[inline]
    pub fn authorize(
        &self,
        turn: &mut TurnContext<'_>,
        args: Arguments<'_>,
        database: u8,
        is_queued: bool,
    ) -> Option<Refusal> {
        let refusal = self.refusal_of(args, database);
        if let Some(Refusal::Denied(denial)) = &refusal {
            let context = if is_queued { Context::Multi } else { Context::TopLevel };
            self.note_denial(turn, self.user(), denial, context);
        }
        refusal
    }

    /// Like `authorize`, without an entry in `ACL LOG`.
    #[inline]
    pub fn refusal_of(&self, args: Arguments<'_>, database: u8) -> Option<Refusal> {
        if self.access.is_restricted {
            match acl::authorize(self.access.rules(), args, database)? {
                Refusal::LoginRequired => Some(self.access.login_refusal()),
                refusal => Some(refusal),
            }
        } else {
            None
        }
    }

    /// Whether a command is a subscription that the user may make on a Sentinel port.
    #[cold]
    pub fn may_follow_sentinel(&self, args: Arguments<'_>) -> bool {
        self.access.rules().is_some_and(|it| it.permits_sentinel_subscription(args))
    }

    /// Whether the applied users permit a request of any protocol.
    pub fn permits(&self, request: &Request<'_>) -> bool {
        matches!(request, Request::Auth { .. })
            || self.access.rules().is_some_and(|user| user.permits_request(request).is_ok())
    }

    /// Authorizes a request of any protocol. Returns the refusal, if any.
    pub fn authorize_request(
        &self,
        turn: &mut TurnContext<'_>,
        request: &Request<'_>,
    ) -> Option<Refusal> {
        let user = match self.access.rules() {
            _ if matches!(request, Request::Auth { .. }) => return None,
            Some(user) => user,
            None => return Some(self.access.login_refusal()),
        };
        let denial = user.permits_request(request).err()?;
        self.note_denial(turn, self.user(), &denial, Context::TopLevel);
        Some(Refusal::Denied(denial))
    }

    /// Checks that `access`, the user of one of this connection's calls, may make a request.
    pub fn authorize_as(
        &self,
        turn: &mut TurnContext<'_>,
        access: &Access,
        request: &Request<'_>,
    ) -> bool {
        let Some(denial) = access.denial_of(request) else { return true };
        self.note_denial(turn, access.user(), &denial, Context::TopLevel);
        false
    }

    /// Whether the user may read snapshots, as far as the etcd keyspace in them is concerned.
    #[cold]
    pub fn may_read_snapshots(&self, turn: &mut TurnContext<'_>) -> bool {
        let need = turn.node.replicated().has_etcd_data().then_some(EtcdNeed::All(EtcdUse::Read));
        let Some(denial) = self.access.etcd_denial_of(need) else { return true };
        self.note_denial(turn, self.user(), &denial, Context::TopLevel);
        false
    }

    fn note_denial(
        &self,
        turn: &mut TurnContext<'_>,
        user: &str,
        denial: &Denial,
        context: Context,
    ) {
        turn.server.users.denials.note(denial, context, user, &self.describe(), turn.now.wall_ms);
    }

    /// Describes the client for `ACL LOG`, in the format of `CLIENT INFO`.
    pub fn describe(&self) -> String {
        format!("id={} addr={} user={}", self.number, self.peer, self.user())
    }

    /// Authenticates a user. Returns `None` while the password is being checked; the caller must
    /// then retry the command.
    pub fn log_in(
        &mut self,
        turn: &mut TurnContext<'_>,
        name: &[u8],
        password: &[u8],
    ) -> Option<Login> {
        if name == GROUP_USER.as_bytes() {
            return Some(self.log_in_as_group(turn, password));
        }
        let users = &mut turn.server.users;
        // The user may have got a password that this node has yet to apply, as an unknown one may.
        let is_refused = users.refuses_login(name, self.peer.ip());
        let hashes = if is_refused { Some(Vec::new()) } else { users.hashes(name, password) };
        let kind: &[u8] = if hashes.is_some() { b"passwords" } else { b"nopass" };
        let known = hashes.iter().flatten().map(|hash| hash.as_bytes());
        let digest = users.digest([name, password, kind].into_iter().chain(known));
        let ticket = Ticket { connection: self.id, digest };
        let verdict = match (self.password_check.take().map(|check| *check), hashes) {
            (Some(PasswordCheck::Asked(asked)), _) if asked == digest => None,
            (Some(PasswordCheck::Answered(Answer::Confirmed(to, is_confirmed))), _)
                if to == digest =>
            {
                return Some(self.finish_login(turn, name, is_confirmed));
            }
            (Some(PasswordCheck::Answered(Answer::Checked(to, verdict))), _) if to == digest => {
                Some(verdict)
            }
            (_, None) => Some(Verdict::Correct),
            (_, Some(hashes)) => {
                let (now, user) = (turn.now.monotonic, users.digest([name].into_iter()));
                let password = &password[..password.len().min(PASSWORD_BYTES_MAX)];
                let target = Target { user, has_password: !hashes.is_empty() };
                let job = || Job::Check { ticket, password: password.into(), hashes };
                let is_correct = users.logins.check(now, ticket, self.peer.ip(), target, job);
                is_correct.then_some(Verdict::Correct)
            }
        };
        match verdict {
            None => {}
            Some(Verdict::Correct)
                if turn.node.raft().membership().is_alone() || turn.node.leader().is_none() =>
            {
                return Some(self.finish_login(
                    turn,
                    name,
                    turn.node.raft().membership().is_alone(),
                ));
            }
            Some(Verdict::Correct) => users.confirmations.ask(ticket),
            Some(verdict) => {
                let is_changing = users.is_password_changing && name == acl::DEFAULT.as_bytes();
                // Any other name may be a password, if the client has swapped the two.
                let name =
                    str::from_utf8(name).ok().filter(|_| users.has(name)).unwrap_or("(unknown)");
                let (login, cause) = match users.logins.has_caught_up() && !users.lacks_data() {
                    true if is_refused => (Login::ProtectedMode, "protected mode"),
                    true if is_changing => (Login::UsersOutdated, "the password is being replaced"),
                    true => (Login::Denied, "wrong password or unknown user"),
                    false => (Login::UsersOutdated, "this node has no data or no leader"),
                };
                // Repeats are not throttled, and would flood the log.
                if verdict == Verdict::Wrong {
                    log::warn!("{}: authentication failed for user {name:?}: {cause}", self.peer);
                }
                users.denials.note_login(name, &self.describe(), turn.now.wall_ms);
                return Some(login);
            }
        }
        self.password_check = Some(Box::new(PasswordCheck::Asked(digest)));
        None
    }

    /// Switches to a user whose password is correct.
    fn finish_login(
        &mut self,
        turn: &mut TurnContext<'_>,
        name: &[u8],
        is_confirmed: bool,
    ) -> Login {
        let users = &mut turn.server.users;
        let access = str::from_utf8(name).ok().and_then(|name| users.admit(name));
        let mut access = access.expect("a correct password implies an enabled user");
        access.unconfirmed_until = (!is_confirmed).then(|| users.confirmations.defer());
        self.switch_user(turn.server, access, turn.now.monotonic)
    }

    /// Authenticates another group, which no quota limits. The secret is too long to guess, so
    /// failures need no throttling, which would delay the clients at the same address.
    fn log_in_as_group(&mut self, turn: &mut TurnContext<'_>, password: &[u8]) -> Login {
        if self.access.is_group && password.starts_with(DELEGATION.as_bytes()) {
            let access = turn.server.users.delegate(&self.access, password);
            return access.map(|it| self.access = it).map_or(Login::Denied, |()| Login::Done);
        }
        let Some(secret_version) = shards::check_login(
            &turn.server.shards,
            &turn.server.users,
            turn.node,
            turn.now.monotonic,
            password,
        ) else {
            turn.server.users.denials.note_login(GROUP_USER, &self.describe(), turn.now.wall_ms);
            return Login::Denied;
        };
        self.access = Access::of_group(secret_version);
        self.address_quota = None;
        if self.routing == Routing::Binary {
            self.routing = Routing::Aware;
        }
        kvorum_crash::set_user(self.id, GROUP_USER);
        Login::Done
    }

    /// Switches to an authenticated user, unless it has too many connections.
    pub fn switch_user(
        &mut self,
        server: &mut ServerContext,
        access: Access,
        now: Instant,
    ) -> Login {
        let is_already = self.access.has_logged_in() && self.access.user() == access.user();
        let quota = if is_already {
            self.access.quota.take()
        } else {
            let quota = server.admission.join_user(access.user(), now);
            if quota.as_ref().is_some_and(QuotaHandle::exceeds_connection_limit) {
                server.counters.rejected_connections += 1;
                return Login::TooMany;
            }
            quota
        };
        self.access = access;
        self.access.quota = quota;
        kvorum_crash::set_user(self.id, self.user());
        Login::Done
    }

    /// Hashes the passwords in an `ACL SETUSER`, so that they never reach the log. Builds the new
    /// call in `scratch`. Returns `Ok(None)` if there are no passwords.
    ///
    /// # Errors
    /// The passwords are being hashed, or one of them is unusable.
    pub fn hash_passwords<'s>(
        &mut self,
        turn: &mut TurnContext<'_>,
        call: Call<'_>,
        scratch: &'s mut Vec<u8>,
    ) -> Result<Option<Call<'s>>, Unhashed> {
        let words: Vec<&[u8]> = call.iter().collect();
        let is = |at: usize, name: &[u8]| {
            words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(name))
        };
        let is_password = |word: &&[u8]| word.starts_with(b">") || word.starts_with(b"<");
        let is_setuser = is(0, b"acl") && is(1, b"setuser");
        let modifiers = words.get(3..).filter(|_| is_setuser).unwrap_or_default();
        modifiers.iter().try_for_each(|word| check_modifier(word)).map_err(Unhashed::Unusable)?;
        if !modifiers.iter().any(is_password) {
            return Ok(None);
        }
        let users = &mut turn.server.users;
        let digest = users.digest(words.iter().copied());
        match self.password_check.take().map(|password_check| *password_check) {
            Some(PasswordCheck::Answered(Answer::Prepared(to, modifiers))) if to == digest => {
                let prepared =
                    words[..3].iter().copied().chain(modifiers.iter().map(|word| &word[..]));
                let prepared: Vec<&[u8]> = prepared.collect();
                scratch.clear();
                Call::encode(call.database(), prepared.into_iter(), scratch);
                // Keep the result: the command is retried if the log is full.
                let answer = Answer::Prepared(to, modifiers);
                self.password_check = Some(Box::new(PasswordCheck::Answered(answer)));
                return Ok(Some(Call::written(scratch)));
            }
            Some(PasswordCheck::Asked(asked)) if asked == digest => {}
            _ => {
                let ticket = Ticket { connection: self.id, digest };
                let user = str::from_utf8(words[2]).ok().and_then(|name| users.get(name));
                let hashes = user.iter().flat_map(|user| user.passwords());
                let hashes = hashes.map(Into::into).collect();
                let modifiers = modifiers.iter().map(|word| word.to_vec()).collect();
                let is_default = words[2] == acl::DEFAULT.as_bytes();
                users.logins.prepare(Job::Prepare { ticket, modifiers, hashes, is_default });
            }
        }
        self.password_check = Some(Box::new(PasswordCheck::Asked(digest)));
        Err(Unhashed::Pending)
    }

    /// Whether a write may contain passwords.
    #[inline]
    pub fn may_have_passwords(command: &Command<'_>) -> bool {
        let Op::Call(call) = command.op else { return false };
        call.iter().next().is_some_and(|name| name.eq_ignore_ascii_case(b"acl"))
    }

    /// Whether an `ACL` write is `ACL RUN` or a variant of it, which changes no user.
    pub fn runs_as_user(command: &Command<'_>) -> bool {
        let Op::Call(call) = command.op else { return false };
        call.iter()
            .nth(1)
            .and_then(|name| name.get(..3))
            .is_some_and(|it| it.eq_ignore_ascii_case(b"run"))
    }
}

/// Whether these are the credentials of a group or a machine of this node's store.
pub fn is_group_login(turn: &TurnContext<'_>, name: &[u8], password: &[u8]) -> bool {
    let secret =
        turn.node.store().slots.record().map_or(&b""[..], |record| record.secret.as_bytes());
    let is_group = !secret.is_empty() && is_same_secret(secret, password);
    name == GROUP_USER.as_bytes() && (is_group || turn.server.shards.logins.is_machine(password))
}

/// Returns the error response for a refusal. `message` stores its text.
pub fn refusal_response<'w>(refusal: &Refusal, message: &'w mut String) -> Response<'w> {
    match refusal {
        Refusal::LoginRequired => Response::Error {
            code: ErrorCode::LoginRequired,
            message: "authentication required; send AUTH user password",
        },
        Refusal::UsersOutdated => {
            Response::Error { code: ErrorCode::NoLeader, message: USERS_OUTDATED }
        }
        Refusal::ProtectedMode => {
            Response::Error { code: ErrorCode::Denied, message: PROTECTED_MODE }
        }
        Refusal::Denied(denial) => {
            *message = denial.to_string();
            if denial.reason == Reason::Database {
                *message += "; the user's rule db= lacks a database that this request needs";
            }
            Response::Error { code: ErrorCode::Denied, message }
        }
    }
}
