//! Finds the user of a request. A token belongs to a request, because a proxy may share a
//! connection among users.

use kvorum_commands::AuditClass;
use kvorum_commands::acl::{DEFAULT, PROTECTED_MODE, USERS_OUTDATED};
use kvorum_consul::Response;
use kvorum_protocol::ErrorCode;

use crate::service::{Access, Client, DONE, Host, Login, TOO_MANY_OF_USER, is_same_secret};

/// The last token that a connection has had accepted.
#[derive(Default)]
pub struct Credentials(Option<Accepted>);

struct Accepted {
    token: String,
    /// The generation of the users against which it was checked.
    generation: u64,
    /// Whether it has passed only because no authentication is required.
    is_anonymous: bool,
}

impl Credentials {
    fn accepted(&self, host: &Host<'_>, token: &str) -> Option<&Accepted> {
        let current = self.0.as_ref().filter(|it| it.generation == host.users().generation());
        current.filter(|it| is_same_secret(it.token.as_bytes(), token.as_bytes()))
    }

    /// Whether a token may depend on a user change that this node has not applied yet.
    pub fn needs_barrier(&self, host: &Host<'_>, token: &str) -> bool {
        host.node().may_lag()
            && self.accepted(host, token).is_none()
            && (token.contains(':') || host.users().anonymous_access().needs_login())
    }

    /// Returns the user of a token, or `None` while its password is being checked. Without a token,
    /// the client's certificate names the user.
    pub fn identify(
        &mut self,
        host: &mut Host<'_>,
        client: &mut Client<'_>,
        token: &str,
    ) -> Result<Option<Access>, Response> {
        let (users, generation) = (host.users(), host.users().generation());
        let access = client.protect(host, users.anonymous_access());
        let is_protected = access.is_protected;
        let anonymous = Some(access).filter(|it| !it.needs_login());
        match self.accepted(host, token) {
            Some(Accepted { is_anonymous: true, .. }) => return Ok(anonymous),
            Some(_) => return Ok(Some(client.access().without_quota())),
            None => {}
        }
        // The start of any other token is a part of a password, and must not be logged as a name.
        let named = token.split_once(':').filter(|(name, _)| users.has(name.as_bytes()));
        let may_have_user = anonymous.is_none() || token.contains(':');
        let ignores_invalid = anonymous.is_some() && users.are_known();
        let login = if named.is_some() || anonymous.is_none() && !token.is_empty() {
            let (name, password) = named.unwrap_or((DEFAULT, token));
            let login = match client.log_in(host, name.as_bytes(), password.as_bytes()) {
                None => return Ok(None),
                // A reply other than that for an unknown name would reveal that the user exists.
                Some(Login::UsersOutdated) if ignores_invalid => Login::Denied,
                Some(login) => login,
            };
            let outcome = match login {
                Login::Done => DONE,
                Login::UsersOutdated => ErrorCode::NoLeader.word(),
                _ => ErrorCode::Denied.word(),
            };
            client.audit(
                host,
                name,
                ("consul", "token", AuditClass::Login),
                &[name.as_bytes()],
                outcome,
            );
            login
        } else {
            let certified = client.endpoint.certified.as_ref().and_then(|name| users.admit(name));
            match certified {
                Some(access) => client.switch_user(host, access),
                None if may_have_user && !users.are_known() => Login::UsersOutdated,
                None if is_protected => Login::ProtectedMode,
                None => Login::Denied,
            }
        };
        let mut accept = |is_anonymous, access| {
            self.0 = Some(Accepted { token: token.to_owned(), generation, is_anonymous });
            Ok(access)
        };
        match login {
            Login::Done => accept(false, Some(client.access().without_quota())),
            Login::TooMany => Err(Response::text(429, TOO_MANY_OF_USER)),
            Login::UsersOutdated => {
                Err(Response::text(500, format!("No cluster leader: {USERS_OUTDATED}")))
            }
            Login::ProtectedMode => Err(Response::denied(PROTECTED_MODE)),
            Login::Denied if anonymous.is_some() => accept(true, anonymous),
            Login::Denied if token.is_empty() => {
                Err(Response::denied("send USER:PASSWORD as the token"))
            }
            Login::Denied => Err(Response::text(
                403,
                "ACL not found: the token must be USER:PASSWORD of an enabled user",
            )),
        }
    }
}
