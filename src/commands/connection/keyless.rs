//! Recognizes the requests that do not name the keys that they need. One group of a sharded store
//! would answer them only in part.

use kvorum_protocol::command::{Call, Command, Op};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::Args;

use crate::reach::Target;
use crate::stats::observed::CommandNumber;
use crate::table::flag::Flag;
use crate::table::resolve;
use crate::table::traits::Reach;

fn any_call(request: &Request<'_>, mut test: impl FnMut(Call<'_>) -> bool) -> bool {
    match *request {
        Request::Read(Read::Call(call)) | Request::Write(Command { op: Op::Call(call), .. }) => {
            test(call)
        }
        Request::Read(Read::Transaction(all))
        | Request::Write(Command { op: Op::Transaction(all), .. }) => {
            all.calls(true).chain(all.calls(false)).any(test)
        }
        _ => false,
    }
}

/// Whether a request has a script, or a command on the whole keyspace. Reads only the names.
#[must_use]
pub fn may_need_all_keys(request: &Request<'_>) -> bool {
    any_call(request, |call| {
        CommandNumber::of_call(call).row().is_some_and(|row| {
            matches!(row.about.reach, Reach::Also(Target::AllKeys | Target::Flush))
                || row.has(Flag::RunsScript)
        })
    })
}

/// Whether a request runs a script or a function that declares no key.
#[must_use]
pub fn runs_keyless_script(request: &Request<'_>) -> bool {
    may_need_all_keys(request)
        && any_call(request, |call| {
            let mut args = Args::new();
            let args = args.load(call);
            resolve(args).is_ok_and(|row| row.has(Flag::RunsScript) && row.keys(args).count() == 0)
        })
}
