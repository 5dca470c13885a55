//! A node without a log, which executes each request immediately on the model.

use kvorum_commands::keyspace::{Keyspace, KeyspaceMut};
use kvorum_commands::{
    Action, ConnectionState, PlainCommand, WatchToken, dispatch, execute, run, run_read,
    run_read_transaction, run_transaction,
};
use kvorum_protocol::resp::{Args, Decoded, Decoder, Shape, WRONG_TYPE, encode};
use kvorum_protocol::{
    Command, ErrorCode, Limits, LogTimeMs, Read, Request, Response, ValueListBuilder, command::Op,
};

use crate::model::Model;
use crate::resp_support::facts;

const WRONG: Response<'static> =
    Response::Error { code: ErrorCode::BadRequest, message: WRONG_TYPE };

pub struct Node {
    pub model: Model,
    session: ConnectionState,
}

impl Node {
    pub fn new() -> Node {
        Node { model: Model::new(), session: ConnectionState::default() }
    }

    /// Answers a command, sent at this time.
    pub fn ask(&mut self, time_ms: u64, command: &[Vec<u8>]) -> Vec<u8> {
        self.model.time = LogTimeMs(time_ms);
        self.model.version = self.model.version.next();
        self.model.expire_fields();
        let (input, mut args) = (encoded(command), Args::new());
        let decoded = Decoder::default().decode(&input, &Limits::MAX, &mut args);
        assert_eq!(decoded, Ok(Decoded::Command { consumed: input.len() }));
        let (args, mut scratch, mut out) = (args.of(&input), Vec::new(), Vec::new());
        // Every other read takes the path of one that need not wait.
        let (keys, version) = (&mut self.model, self.session.version());
        keys.select(self.session.database());
        if keys.version.0.is_multiple_of(2)
            && self.session.is_plain()
            && PlainCommand::of(args)
                .is_some_and(|it| it.read(keys, args, version, &mut scratch, &mut out))
        {
            return out;
        }
        match dispatch(&mut self.session, args, None, &Limits::MAX, &mut scratch, &mut out) {
            Action::Reply => {}
            Action::Barrier => {
                let _ = execute(&mut self.session, args, &facts(), &mut out);
            }
            Action::Request { request, shape } => {
                let version = self.session.version();
                if shape == Shape::Watch {
                    self.session.watch(0, args, |_, _| WatchToken::default());
                }
                let mut buffer = Vec::new();
                let response = execute_request(&mut self.model, &request, &mut buffer);
                match shape {
                    Shape::Watch => assert!(self.session.watched(0, &response)),
                    Shape::Exec => {
                        self.session.end_transaction(0);
                        self.session.transaction_answered(0, &response);
                    }
                    _ => {}
                }
                let response = if shape == Shape::Watch { Response::Ok } else { response };
                encode(&mut out, version, shape, &response);
            }
            action @ (Action::Wait { .. } | Action::Later) => panic!("{action:?}"),
        }
        out
    }
}

/// A command as an array of bulk strings.
pub fn encoded(command: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", command.len()).into_bytes();
    for word in command {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

fn execute_request<'a>(
    model: &'a mut Model,
    request: &Request<'_>,
    buffer: &'a mut Vec<u8>,
) -> Response<'a> {
    let (version, mut args) = (model.version, Args::new());
    // Commands that are no calls are about database 0.
    model.select(0);
    match *request {
        Request::Write(Command { op, .. }) => match op {
            Op::Set { key, value } => model.set(key, value, None),
            Op::SetMany(pairs) => pairs.iter().for_each(|(key, value)| model.set(key, value, None)),
            Op::Delete { key } => {
                let count = u32::from(model.remove(key));
                return Response::Deleted { version, count };
            }
            Op::DeleteMany(keys) => {
                let removed = keys.iter().filter(|key| model.remove(key)).count();
                return Response::Deleted { version, count: u32::try_from(removed).unwrap() };
            }
            Op::Call(call) => {
                model.select(call.database());
                run(model, call, &mut args, buffer);
                return Response::Reply { version, reply: buffer };
            }
            Op::Transaction(transaction) => {
                run_transaction(model, transaction, &mut args, buffer);
                return Response::Reply { version, reply: buffer };
            }
            op => panic!("no client asks for {op:?}"),
        },
        Request::Read(read) => return answer(model, &read, buffer),
        Request::Snapshot => return Response::Number(version.0),
        request => panic!("no command asks for {request:?}"),
    }
    Response::Written { version }
}

fn answer<'a>(model: &'a Model, read: &Read<'_>, buffer: &'a mut Vec<u8>) -> Response<'a> {
    let (version, mut args) = (model.version, Args::new());
    match *read {
        Read::Get(key) => match model.find(key) {
            Some(found) => found
                .value
                .as_string()
                .map_or(WRONG, |value| Response::Value { version: found.version, value }),
            None => Response::NotFound,
        },
        Read::GetMany(keys) => {
            let mut values = ValueListBuilder::new(u32::try_from(keys.len()).unwrap(), buffer);
            for key in keys.iter() {
                let found = model.find(key);
                values
                    .push(found.and_then(|found| Some((found.version, found.value.as_string()?))))
                    .unwrap();
            }
            Response::Values(kvorum_protocol::ValueList::decode(buffer).unwrap())
        }
        Read::Exists(keys) => {
            Response::Number(keys.iter().filter(|key| model.find(key).is_some()).count() as u64)
        }
        Read::Length(key) => match model.find(key).map(|found| found.value.as_string()) {
            Some(None) => WRONG,
            found => Response::Number(found.flatten().map_or(0, <[u8]>::len) as u64),
        },
        Read::Call(call) => {
            run_read(&*model.of(call.database()), call, &mut args, buffer);
            Response::Reply { version, reply: buffer }
        }
        Read::Transaction(transaction) => {
            run_read_transaction(model, transaction, &mut args, buffer);
            Response::Reply { version, reply: buffer }
        }
    }
}
