//! Authenticate, which exchanges a password for a [token](crate::auth::Users::issue_token).

use kvorum_core::Instant;
use kvorum_etcd::messages::{AuthenticateRequest, AuthenticateResponse};
use kvorum_etcd::{Code, Error};
use kvorum_protocol::ErrorCode;

use crate::frontends::etcd::queue::Queue;
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{Advanced, Context, Step, Task};
use crate::service::{DONE, Host, Login, TOO_MANY_OF_USER};

pub fn authenticate(context: &mut Context<'_, '_>, request: AuthenticateRequest) -> Advanced {
    let login = Authenticating { request, is_storing_key: false, admission_deadline: None };
    // A token for an outdated password would be invalid on the other members.
    context.after_barrier(Box::new(login))
}

struct Authenticating {
    request: AuthenticateRequest,
    /// Whether the write of this member's key for tokens is in the core.
    is_storing_key: bool,
    admission_deadline: Option<Instant>,
}

impl Task for Authenticating {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        let users = context.host.users();
        // Clients often get their credentials before the user exists. After this error, they
        // continue without a token.
        if !users.is_configured() || users.is_etcd_open() && users.get(&self.request.name).is_none()
        {
            return Err(Error::AuthNotEnabled.into());
        }
        let member = context.host.node().config().id;
        // The key comes first, so that no password changes between the check and the token.
        let Some(key) = context.host.token_key(member).map(str::to_owned) else {
            return self.store_key(context);
        };
        if !context.may_log_in {
            return Ok(Step::AwaitPassword);
        }
        let AuthenticateRequest { name, password } = &self.request;
        let (outcome, result) =
            match context.client.log_in(context.host, name.as_bytes(), password.as_bytes()) {
                None => return Ok(Step::AwaitPassword),
                Some(Login::Done) => (DONE, Ok(())),
                Some(Login::Denied) => (ErrorCode::Denied.word(), Err(Error::AuthFailed.into())),
                Some(Login::ProtectedMode) => {
                    (ErrorCode::Denied.word(), Err(Status::PROTECTED_MODE))
                }
                Some(Login::UsersOutdated) => {
                    (ErrorCode::NoLeader.word(), Err(Error::NoLeader.into()))
                }
                Some(Login::TooMany) => {
                    let status = Status::fixed(Code::ResourceExhausted, TOO_MANY_OF_USER);
                    (ErrorCode::Busy.word(), Err(status))
                }
            };
        context.audit(&[name.as_bytes()], false, outcome);
        result?;
        let token = context.host.users().issue_token(name, member, &key);
        context.respond(AuthenticateResponse { header: None, token })
    }
}

impl Authenticating {
    fn store_key(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        if context.take_reply()?.is_some() {
            return Err(Status::fixed(Code::Internal, "kvorum: cannot store the key for tokens"));
        }
        if !self.is_storing_key {
            let submit = |queue: &mut Queue, host: &mut Host<'_>, id| {
                queue.command(host, id, |host, tag| host.store_token_key(tag))
            };
            if let Some(step) = context.admit(&mut self.admission_deadline, submit)? {
                return Ok(step);
            }
            self.is_storing_key = true;
        }
        Ok(Step::Wait)
    }
}
