//! Predicts the values that a request reads, so that cold ones can be fetched ahead. A wrong
//! prediction only costs time.

use kvorum_protocol::command::{Call, Command, Expected, Op};
use kvorum_protocol::request::{Read, Request};
use kvorum_protocol::resp::Args;

use crate::spec::traits::Role;
use crate::table::resolve;

/// Calls `each` with the database and the name of each declared key whose value a request needs.
#[inline]
pub fn each_needed_value(request: &Request<'_>, args: &mut Args, each: &mut dyn FnMut(u8, &[u8])) {
    match *request {
        Request::Read(Read::Get(key)) => each(0, key),
        Request::Read(Read::GetMany(keys)) => keys.iter().for_each(|key| each(0, key)),
        Request::Read(Read::Call(call)) | Request::Write(Command { op: Op::Call(call), .. }) => {
            of_call(call, args, each)
        }
        Request::Read(Read::Transaction(all))
        | Request::Write(Command { op: Op::Transaction(all), .. }) => {
            let compared = all.checks().filter(|it| matches!(it.expected, Expected::Value(_)));
            compared.for_each(|check| each(check.database, check.key));
            all.calls(true).chain(all.calls(false)).for_each(|call| of_call(call, args, each));
        }
        _ => {}
    }
}

fn of_call(call: Call<'_>, args: &mut Args, each: &mut dyn FnMut(u8, &[u8])) {
    let mut args = args.load(call);
    while let Ok(row) = resolve(args) {
        if row.about.role != Role::RunsAsUser {
            return row.needed_values(args).for_each(|key| each(call.database(), key));
        }
        args = args.rest(3);
    }
}
