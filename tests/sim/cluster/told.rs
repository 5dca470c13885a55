//! The replies that a simulated client receives.

use kvorum::core::Refusal;
use kvorum_protocol::{LogIndex, Response};

use crate::register;

/// What a client hears.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    Written(LogIndex),
    /// And whether the key was there.
    Deleted(LogIndex, bool),
    Value(LogIndex, String),
    NotFound,
    /// What commands have answered, and the entry that they were.
    Reply(LogIndex, String),
    Refused(Refusal),
}

impl From<&Response<'_>> for Told {
    fn from(response: &Response<'_>) -> Told {
        match response {
            Response::Written { version } => Told::Written(*version),
            Response::Deleted { version, count } => Told::Deleted(*version, *count > 0),
            Response::Value { version, value } => {
                Told::Value(*version, String::from_utf8_lossy(value).into_owned())
            }
            Response::NotFound => Told::NotFound,
            Response::Reply { version, reply } => {
                Told::Reply(*version, String::from_utf8_lossy(reply).into_owned())
            }
            other => panic!("nobody asked for {other:?}"),
        }
    }
}

impl Told {
    /// The same for the history of a register.
    ///
    /// # Panics
    /// For what answers no question about one key.
    pub fn answer(&self) -> register::Answer {
        match self {
            Told::Written(version) => register::Answer::Written { version: Some(version.0) },
            Told::Deleted(version, existed) => {
                register::Answer::Deleted { existed: *existed, version: Some(version.0) }
            }
            Told::Value(version, value) => {
                let value = value.parse().expect("values are numbers");
                register::Answer::Value { value, version: Some(version.0) }
            }
            Told::NotFound => register::Answer::NotFound,
            Told::Reply(..) => unreachable!("no command was sent"),
            Told::Refused(refusal) => unreachable!("{refusal:?} is no answer"),
        }
    }
}
