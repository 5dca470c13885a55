//! Server-side Lua scripts.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use kvorum_protocol::LogIndex;

use super::calls::{Calls, Reach, wrong_answer};
use super::client::Client;
use super::error::{Cause, Error, ErrorKind};
use super::options::CallOptions;
use super::value::Value;

/// A Lua script. It is loaded into the cluster once, and then called by its SHA-1 digest.
///
/// ```no_run
/// # fn main() -> Result<(), kvorum_client::Error> {
/// # let client = kvorum_client::Client::connect(["10.0.0.1:6379"], Default::default())?;
/// let take = client.script(
///     "local left = tonumber(redis.call('GET', KEYS[1]) or 0)
///      if left < tonumber(ARGV[1]) then return false end
///      return redis.call('DECRBY', KEYS[1], ARGV[1])",
/// );
/// println!("{:?} are left", take.run(&["stock"], &["3"])?);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Script {
    client: Client,
    options: CallOptions,
    source: String,
    /// By the number of the group, because each has its own scripts.
    loaded: Mutex<BTreeMap<u32, Loaded>>,
}

/// A script's digest, and the index of the log entry that loaded it.
#[derive(Clone, Debug)]
struct Loaded {
    name: String,
    version: LogIndex,
}

impl Client {
    /// A script, which is sent to the cluster when it first runs.
    #[must_use]
    pub fn script(&self, source: impl Into<String>) -> Script {
        let (client, options) = (self.clone(), CallOptions::default());
        Script { client, options, source: source.into(), loaded: Mutex::default() }
    }
}

impl Script {
    /// Sets the call options for this script.
    #[must_use]
    pub fn with(mut self, options: CallOptions) -> Script {
        self.options = options;
        self
    }

    /// Runs the script with these `KEYS` and `ARGV` and returns its reply. Like every write, it is
    /// applied once, even if it is retried after a lost reply.
    ///
    /// # Errors
    /// As [`Calls::command`](super::Calls::command). A script that raises an error keeps its
    /// earlier writes; one that exceeds the limits has no effect.
    pub fn run<K: AsRef<[u8]>, A: AsRef<[u8]>>(
        &self,
        keys: &[K],
        arguments: &[A],
    ) -> Result<Value, Error> {
        self.call(b"EVALSHA", keys, arguments)
    }

    /// Like `run`, for a read-only script, which is routed like any read.
    ///
    /// # Errors
    /// As `run`, or the script attempted a write.
    pub fn read<K: AsRef<[u8]>, A: AsRef<[u8]>>(
        &self,
        keys: &[K],
        arguments: &[A],
    ) -> Result<Value, Error> {
        self.call(b"EVALSHA_RO", keys, arguments)
    }

    fn call<K: AsRef<[u8]>, A: AsRef<[u8]>>(
        &self,
        command: &[u8],
        keys: &[K],
        arguments: &[A],
    ) -> Result<Value, Error> {
        let reach = || Reach::of_keys(keys.iter().map(AsRef::as_ref));
        let call = |calls: &Calls<'_>, _| self.call_at(&calls.direct(), command, keys, arguments);
        self.client.with(self.options).route(reach, call)
    }

    fn call_at<K: AsRef<[u8]>, A: AsRef<[u8]>>(
        &self,
        calls: &Calls<'_>,
        command: &[u8],
        keys: &[K],
        arguments: &[A],
    ) -> Result<Value, Error> {
        let count = keys.len().to_string();
        let mut loaded = self.known().get(&calls.cluster.number).cloned();
        let mut attempts = ATTEMPTS;
        loop {
            let Loaded { name, version } = match loaded.take() {
                Some(loaded) => loaded,
                None => self.load(calls)?,
            };
            let mut words: Vec<&[u8]> = vec![command, name.as_bytes(), count.as_bytes()];
            words.extend(keys.iter().map(AsRef::as_ref));
            words.extend(arguments.iter().map(AsRef::as_ref));
            // The replica that answers a read must have loaded the script.
            let min_version = calls.options.min_version.max(version);
            let options = CallOptions { min_version, ..calls.options };
            attempts -= 1;
            match (Calls { options, ..*calls }).command(&words) {
                Err(error) if attempts > 0 && is_no_script(&error) => {}
                answer => return answer,
            }
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<u32, Loaded>> {
        self.loaded.lock().expect("no thread panics while it holds the lock")
    }

    fn load(&self, calls: &Calls<'_>) -> Result<Loaded, Error> {
        let (version, name) = calls.run(&["SCRIPT", "LOAD", &self.source])?;
        let name = name.as_bytes().and_then(|name| str::from_utf8(name).ok());
        let name = name.ok_or_else(|| wrong_answer(ErrorKind::NotApplied))?.to_owned();
        let loaded = Loaded { name, version };
        self.known().insert(calls.cluster.number, loaded.clone());
        Ok(loaded)
    }
}

/// Another client may flush the script cache between a load and a call.
const ATTEMPTS: u32 = 3;

fn is_no_script(error: &Error) -> bool {
    matches!(error.cause(), Cause::CommandFailed)
        && error.message().is_some_and(|message| message.starts_with("NOSCRIPT"))
}
