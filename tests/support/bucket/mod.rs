//! The bucket `backups` on the loopback interface, behind a proxy that records requests, and
//! delays, cuts or fails them. It is in memory, or on a real server.

mod memory;
mod real;
pub mod web;

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use self::memory::{Objects, error};
use self::web::Request;
use crate::cluster::Place;
use crate::process::Process;
use crate::server::kvorum;

pub const ACCESS_KEY: &str = "test-access-key";
pub const SECRET_KEY: &str = "test/secret+key";

/// A fault that the proxy injects into a request.
#[derive(Clone, Debug)]
pub enum Fault {
    /// It replies with this status and code.
    Error(u16, &'static str),
    /// It replies with these bytes.
    Reply(Vec<u8>),
    /// The request is executed after this time.
    Delay(Duration),
    /// The request is executed, and the connection breaks after this many bytes of the response.
    Cut(usize),
    /// The bucket in memory ignores `If-None-Match` in this request, which creates an object.
    Unconditional,
}

type Faults = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

#[derive(Default)]
struct State {
    memory: Objects,
    faults: Option<Faults>,
    /// The requests without their bodies.
    requests: Vec<Request>,
}

pub struct Bucket {
    /// The URL of the proxy.
    pub endpoint: String,
    state: Arc<Mutex<State>>,
    _server: Option<(Process, TempDir)>,
}

impl Bucket {
    pub fn in_memory() -> Bucket {
        Bucket::behind_proxy(None, None)
    }

    /// Returns a bucket in memory that differs from S3 as Garage does.
    pub fn like_garage() -> Bucket {
        let bucket = Bucket::in_memory();
        bucket.state.lock().unwrap().memory.is_garage = true;
        bucket
    }

    fn behind_proxy(address: Option<String>, server: Option<(Process, TempDir)>) -> Bucket {
        let state = Arc::new(Mutex::new(State::default()));
        let shared = state.clone();
        let endpoint = web::serve(move |mut request| {
            let fault = {
                let (mut state, body) = (shared.lock().unwrap(), std::mem::take(&mut request.body));
                state.requests.push(request.clone());
                request.body = body;
                state.faults.as_mut().and_then(|faults| faults(&request))
            };
            let execute = || match &address {
                Some(address) => web::forward(&request, address),
                None => shared.lock().unwrap().memory.answer(&request),
            };
            match fault {
                None => execute(),
                Some(Fault::Error(status, code)) => error(status, code),
                Some(Fault::Reply(bytes)) => bytes,
                Some(Fault::Delay(time)) => {
                    thread::sleep(time);
                    execute()
                }
                Some(Fault::Cut(bytes)) => execute().into_iter().take(bytes).collect(),
                Some(Fault::Unconditional) => {
                    shared
                        .lock()
                        .unwrap()
                        .memory
                        .objects
                        .remove(&request.path["/backups/".len()..]);
                    execute()
                }
            }
        });
        Bucket { endpoint, state, _server: server }
    }

    pub fn set_faults(&self, faults: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        self.state.lock().unwrap().faults = Some(Box::new(faults));
    }

    pub fn heal(&self) {
        self.state.lock().unwrap().faults = None;
    }

    /// Returns the requests since the last call.
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.state.lock().unwrap().requests)
    }

    /// Gives access to the objects of a bucket in memory.
    pub fn with_objects<T>(&self, act: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> T) -> T {
        act(&mut self.state.lock().unwrap().memory.objects)
    }

    /// Returns the keys in a bucket in memory that contain `part`.
    pub fn keys(&self, part: &str) -> Vec<String> {
        self.with_objects(|it| it.keys().filter(|key| key.contains(part)).cloned().collect())
    }

    pub fn unfinished_uploads(&self) -> usize {
        self.state.lock().unwrap().memory.uploads.len()
    }

    /// Returns the variables that select this bucket's server, and hide the user's own settings.
    pub fn environment(&self) -> Vec<(String, String)> {
        let variables = [
            ("AWS_ENDPOINT_URL", &*self.endpoint),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    /// Returns `kvorum` with these variables, and the words of `line`.
    pub fn command(&self, line: &str) -> Command {
        let mut command = kvorum();
        command.envs(self.environment()).args(line.split_whitespace());
        command
    }

    /// Returns a place for a node with these variables.
    pub fn place(&self) -> Place {
        let variables = self.environment().into_iter().map(|(name, it)| format!("{name}={it}"));
        Place { under: ["env".to_owned()].into_iter().chain(variables).collect(), ..Place::free() }
    }
}
