//! Finds the user of a request. A token belongs to a request, because a proxy may share a
//! connection among users.

use kvorum_commands::AuditClass;
use kvorum_commands::acl::DEFAULT;
use kvorum_consul::Response;
use kvorum_protocol::ErrorCode;

use crate::service::{Access, Client, DONE, Host, Login, TOO_MANY_OF_USER, is_same_secret};

/// The last token with which a connection has logged in, and the generation of the users then.
#[derive(Default)]
pub struct Credentials(Option<(String, u64)>);

impl Credentials {
    /// Returns the user of a token, or `None` while its password is being checked. Without a token,
    /// the client's certificate names the user.
    pub fn identify(
        &mut self,
        host: &mut Host<'_>,
        client: &mut Client<'_>,
        token: &str,
    ) -> Result<Option<Access>, Response> {
        let (users, generation) = (host.users(), host.users().generation());
        if self.0.as_ref().is_some_and(|(known, checked)| {
            *checked == generation && is_same_secret(known.as_bytes(), token.as_bytes())
        }) {
            return Ok(Some(client.access().without_quota()));
        }
        let anonymous = Some(users.anonymous_access()).filter(|it| !it.needs_login());
        // The start of any other token is a part of a password, and must not be logged as a name.
        let named = token.split_once(':').filter(|(name, _)| users.has(name.as_bytes()));
        let login = if named.is_some() || anonymous.is_none() && !token.is_empty() {
            let (name, password) = named.unwrap_or((DEFAULT, token));
            let Some(login) = client.log_in(host, name.as_bytes(), password.as_bytes()) else {
                return Ok(None);
            };
            let outcome = if login == Login::Done { DONE } else { ErrorCode::Denied.word() };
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
            certified.map_or(Login::Denied, |access| client.switch_user(host, access))
        };
        match login {
            Login::Done => {
                self.0 = Some((token.to_owned(), generation));
                Ok(Some(client.access().without_quota()))
            }
            Login::TooMany => Err(Response::text(429, TOO_MANY_OF_USER)),
            Login::Denied if anonymous.is_some() => Ok(anonymous),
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
