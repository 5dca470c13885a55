//! One sample of the members' statistics.

use std::collections::BTreeMap;
use std::time::Instant;

use kvorum_client::{Cause, Client, Error, Value};
use kvorum_machine::polling::ask_all;
use kvorum_machine::replies::pairs;
use serde_json::{Value as Json, json};

use crate::output::{number_or_string, with_bytes};

/// How many hot keys each member is asked for.
const HOT_KEYS: &str = "30";

/// The answers of all members.
#[derive(Clone, Debug)]
pub struct Sample {
    pub at: Instant,
    pub members: Vec<Member>,
}

/// The answers of one member.
#[derive(Clone, Debug)]
pub struct Member {
    pub server: String,
    pub stats: Result<Stats, Error>,
}

#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// Its STATUS line.
    pub status: BTreeMap<String, String>,
    /// INFO, with the counters of its commands.
    pub info: BTreeMap<String, String>,
    /// The hottest keys, as database, key and requests per second. `None` if the user may see the
    /// load but not the keys.
    pub hot_keys: Option<Vec<(u8, Vec<u8>, u64)>>,
}

impl Sample {
    /// Queries these servers in parallel.
    pub fn take(client: &Client, servers: &[String]) -> Sample {
        let at = Instant::now();
        let answers = ask_all(servers.to_vec(), |server| Stats::ask(client, server));
        let members = answers.into_iter().map(|(server, stats)| Member { server, stats });
        Sample { at, members: members.collect() }
    }

    /// Returns an array with one object per member.
    pub fn json(&self) -> Json {
        let object = |fields: &BTreeMap<String, String>| -> Json {
            fields.iter().map(|(name, value)| (name.clone(), number_or_string(value))).collect()
        };
        let hot_key = |(database, key, rate): &(u8, Vec<u8>, u64)| {
            with_bytes(
                json!({ "database": database, "requests_per_second": rate }),
                &[("key", key)],
            )
        };
        let array = |keys: &[_]| keys.iter().map(hot_key).collect::<Json>();
        let member = |Member { server, stats }: &Member| match stats {
            Ok(Stats { status, info, hot_keys }) => json!({
                "server": server,
                "status": object(status),
                "info": object(info),
                "hot_keys": hot_keys.as_deref().map(array),
            }),
            Err(error) => json!({ "server": server, "error": error.to_string() }),
        };
        self.members.iter().map(member).collect()
    }

    /// Returns the successful answers.
    pub fn stats(&self) -> impl Iterator<Item = &Stats> {
        self.members.iter().filter_map(|member| member.stats.as_ref().ok())
    }

    /// Returns an error if no member answered.
    pub fn failure(&self) -> Option<&Error> {
        match self.stats().next() {
            Some(_) => None,
            None => self.members.iter().find_map(|member| member.stats.as_ref().err()),
        }
    }
}

/// Returns the members' client addresses; `None` if no server answers.
pub fn members(client: &Client) -> Option<Vec<String>> {
    let line = client.members().ok()?;
    Some(line.members.members().iter().map(|member| member.client.clone()).collect())
}

impl Stats {
    fn ask(client: &Client, server: &str) -> Result<Stats, Error> {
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
        Ok(Stats { status, info, hot_keys })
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
