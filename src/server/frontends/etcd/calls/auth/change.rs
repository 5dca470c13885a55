//! Executes a change of users or roles as an `ACL` command.

use kvorum_core::Instant;
use kvorum_etcd::messages::EmptyResponse;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op};

use crate::frontends::etcd::queue::{Queue, Reply};
use crate::frontends::etcd::status::Status;
use crate::frontends::etcd::task::{Advanced, Context, Step, Task, with_same_users};
use crate::service::{ACCEPTED, Host, Unhashed};

/// The arguments of `ACL`; none if the users are already as requested.
pub type Words = Vec<Vec<u8>>;

/// Starts the change of a user or role. `plan` checks it against the current users, and returns its
/// command. The leader refuses that if any user has changed since, and it is then planned again.
pub fn change(
    context: &mut Context<'_, '_>,
    name: &str,
    plan: impl Fn(&Host<'_>) -> Result<Words, Status> + 'static,
) -> Advanced {
    if let Err(denied) = context.check_administrator() {
        context.audit_check(&[], Err(denied))?;
    }
    context.audit(&[name.as_bytes()], false, ACCEPTED);
    if context.host.is_split() {
        return Err(Status::refused("in a sharded store, change users with `kvorum user`"));
    }
    context.after_barrier(Box::new(Changing { plan, planned_for: None, admission_deadline: None }))
}

struct Changing<P> {
    plan: P,
    /// The fingerprint of the users, while the command is in the core.
    planned_for: Option<u64>,
    admission_deadline: Option<Instant>,
}

impl<P: Fn(&Host<'_>) -> Result<Words, Status>> Task for Changing<P> {
    fn advance(&mut self, context: &mut Context<'_, '_>) -> Advanced {
        let users = context.host.node().machine().users_print();
        if let Some(planned_for) = self.planned_for {
            match context.take_reply() {
                Ok(Some(Reply::Applied(reply))) => return respond(context, &reply),
                Ok(_) => return Ok(Step::Wait),
                Err(status) if status.is_denied_or_busy() && users != planned_for => {}
                Err(status) => return Err(status),
            }
            self.planned_for = None;
        }
        context.check_administrator()?;
        if !context.rules().administers_etcd {
            return Err(Status::refused("before cluster version 9, use `kvorum user`"));
        }
        let words = (self.plan)(context.host)?;
        if words.is_empty() {
            return context.respond(EmptyResponse::default());
        }
        if !context.may_log_in {
            return Ok(Step::AwaitPassword);
        }
        let words: Vec<&[u8]> =
            [&b"ACL"[..]].into_iter().chain(words.iter().map(Vec::as_slice)).collect();
        let (mut plain, mut hashed) = (Vec::new(), Vec::new());
        Call::encode(0, words.into_iter(), &mut plain);
        let call = Call::written(&plain);
        let call = match context.client.hash_passwords(context.host, call, &mut hashed) {
            Ok(with_hashes) => with_hashes.unwrap_or(call),
            Err(Unhashed::Pending) => return Ok(Step::AwaitPassword),
            Err(Unhashed::Unusable(reason)) => return Err(Status::refused(reason)),
        };
        let (command, access) = (Command::new(Op::Call(call)), context.caller.share()?);
        let submit = |queue: &mut Queue, host: &mut Host<'_>, id| {
            queue.command(host, id, |host, tag| host.write(tag, &command, with_same_users(&access)))
        };
        if let Some(step) = context.admit(&mut self.admission_deadline, submit)? {
            return Ok(step);
        }
        self.planned_for = Some(users);
        context.client.forget_hashes();
        Ok(Step::Wait)
    }
}

fn respond(context: &mut Context<'_, '_>, reply: &[u8]) -> Advanced {
    let Some(error) = reply.strip_prefix(b"-") else {
        return context.respond(EmptyResponse::default());
    };
    Err(Status::refused(String::from_utf8_lossy(error).trim_start_matches("ERR ").trim_end()))
}
