//! One sample of the members' statistics.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::cli::servers::ask_all;
use crate::cli::status::pairs;
use crate::client::{Cause, Client, Error, Value};

/// How many hot keys each member is asked for.
const HOT_KEYS: &str = "30";

/// The answers of all members.
#[derive(Clone, Debug)]
pub struct Sample {
    pub at: Instant,
    pub members: Vec<Member>,
}

/// The answers of one of them.
#[derive(Clone, Debug)]
pub struct Member {
    pub server: String,
    pub said: Result<Said, Error>,
}

#[derive(Clone, Debug, Default)]
pub struct Said {
    /// Its STATUS line.
    pub status: BTreeMap<String, String>,
    /// INFO, with the counters of its commands.
    pub info: BTreeMap<String, String>,
    /// The hottest keys, as database, key and requests per second. `None` if the user may see the
    /// load but not the keys.
    pub hot_keys: Option<Vec<(u8, Vec<u8>, u64)>>,
}

impl Sample {
    /// Asks these servers, all at once.
    pub fn take(client: &Client, servers: &[String]) -> Sample {
        let at = Instant::now();
        let answers = ask_all(servers.to_vec(), |server| Said::ask(client, server));
        let members = answers.into_iter().map(|(server, said)| Member { server, said });
        Sample { at, members: members.collect() }
    }

    /// Returns the successful answers.
    pub fn said(&self) -> impl Iterator<Item = &Said> {
        self.members.iter().filter_map(|member| member.said.as_ref().ok())
    }

    /// Returns an error if no member answered.
    pub fn failure(&self) -> Option<&Error> {
        match self.said().next() {
            Some(_) => None,
            None => self.members.iter().find_map(|member| member.said.as_ref().err()),
        }
    }
}

/// Returns the members' client addresses; `None` if no server answers.
pub fn members(client: &Client) -> Option<Vec<String>> {
    let line = client.members().ok()?;
    Some(line.members.members().iter().map(|member| member.client.clone()).collect())
}

impl Said {
    fn ask(client: &Client, server: &str) -> Result<Said, Error> {
        let status = client.status(server)?;
        let status = pairs(&status).into_iter();
        let status = status.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let info = client.ask_server(server, &["INFO", "everything"])?;
        let info = String::from_utf8_lossy(info.as_bytes().unwrap_or_default()).into_owned();
        let info = info.lines().filter_map(|line| line.split_once(':'));
        let info = info.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let hot_keys = match client.ask_server(server, &["HOTKEYS", HOT_KEYS]) {
            Ok(Value::Array(keys)) => Some(keys.iter().filter_map(hot_key).collect()),
            Ok(_) => Some(Vec::new()),
            Err(error) if matches!(error.cause(), Cause::Denied) => None,
            Err(error) => return Err(error),
        };
        Ok(Said { status, info, hot_keys })
    }

    pub fn number(&self, name: &str) -> u64 {
        let found = self.info.get(name).or_else(|| self.status.get(name));
        found.and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    /// How often each command was sent.
    pub fn commands(&self) -> impl Iterator<Item = (&str, u64)> {
        self.info.iter().filter_map(|(name, counters)| {
            let calls = counters.strip_prefix("calls=")?.split(',').next()?;
            Some((name.strip_prefix("cmdstat_")?, calls.parse().ok()?))
        })
    }
}

fn hot_key(value: &Value) -> Option<(u8, Vec<u8>, u64)> {
    let Value::Array(parts) = value else { return None };
    let [key, database, rate] = &parts[..] else { return None };
    let number = |value: &Value| value.as_integer().and_then(|number| u64::try_from(number).ok());
    let database = u8::try_from(number(database)?).ok()?;
    Some((database, key.as_bytes()?.to_vec(), number(rate)?))
}
