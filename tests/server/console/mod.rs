//! The console: its API, its protections, and its page in a browser.

mod command_line;
mod deletion;
mod documents;
mod edits;
mod etcd;
mod groups;
mod keys;
mod locks;
mod page;
mod security;
mod streams;
mod users;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::support::cluster::Place;
use crate::support::http::{Answer, try_send};
use crate::support::server::Server;
use crate::support::until;

/// Key names that a page could confuse, or mistake for markup or for a path.
fn hostile_names() -> Vec<Vec<u8>> {
    let names: [&[u8]; 12] = [
        b"",
        b" a ",
        b"../../a",
        b"<img src=x onerror=window.hacked=1>",
        b"<script>window.hacked=1</script>",
        b"a\0b",
        b"a\nb",
        b"a\\x00b",
        "a\u{202e}gnp.exe".as_bytes(),
        "e\u{301}".as_bytes(),
        "\u{e9}".as_bytes(),
        b"\xff\xfe",
    ];
    let mut names: Vec<_> = names.map(<[u8]>::to_vec).into();
    names.push(vec![b'k'; 65_535]);
    names.sort();
    names
}

/// A server with a console, and a Redis client of it.
struct Fixture {
    server: Server,
    console: String,
    redis: redis::Connection,
}

impl Fixture {
    fn start(arguments: &[&str]) -> Fixture {
        let console = Place::free().client;
        let own = ["--console-listen", &console, "--fsync", "never"];
        let server = Server::start(&[arguments, &own].concat());
        let redis = connect(server.address());
        Fixture { server, console, redis }
    }

    /// Runs a command whose words have no spaces.
    #[track_caller]
    fn query<T: redis::FromRedisValue>(&mut self, line: &str) -> T {
        let words: Vec<&str> = line.split(' ').collect();
        redis::cmd(words[0]).arg(&words[1..]).query(&mut self.redis).expect(line)
    }

    #[track_caller]
    fn run(&mut self, line: &str) {
        self.query::<redis::Value>(line);
    }

    fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        redis::cmd("SET").arg(key.as_ref()).arg(value.as_ref()).exec(&mut self.redis).unwrap();
    }

    /// Adds a user with the password `pw`, and logs in.
    fn user(&mut self, name: &str, rules: &str) -> Session {
        self.run(&format!("ACL SETUSER {name} on >pw {rules}"));
        Session::log_in(&self.console, &json!({ "user": name, "password": "pw" }))
    }

    fn session(&self) -> Session {
        Session::log_in(&self.console, &json!({}))
    }
}

fn connect(address: &str) -> redis::Connection {
    redis::Client::open(format!("redis://{address}")).unwrap().get_connection().unwrap()
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn decode(value: &Value) -> Vec<u8> {
    BASE64_STANDARD.decode(value.as_str().expect("a string")).unwrap()
}

/// Returns the `name` of each object in a list, as text.
fn names(list: &Value) -> Vec<String> {
    let list = list.as_array().expect("a list").iter();
    list.map(|it| decode(&it["name"]).escape_ascii().to_string()).collect()
}

/// Sends an API request with further header lines.
fn post(console: &str, name: &str, headers: &str, body: &Value) -> Answer {
    let head = format!(
        "POST /api/{name} HTTP/1.1\r\nHost: {console}\r\nContent-Type: application/json\r\n\
         {headers}"
    );
    try_send(console, &head, &body.to_string()).expect("the console responds")
}

/// A session of the API.
struct Session {
    console: String,
    authorization: String,
}

impl Session {
    #[track_caller]
    fn log_in(console: &str, login: &Value) -> Session {
        let answer = post(console, "login", "", login);
        assert_eq!(answer.status, 200, "{}", answer.body);
        let token = serde_json::from_str::<Value>(&answer.body).unwrap()["token"].take();
        let authorization = format!("Authorization: Bearer {}\r\n", token.as_str().unwrap());
        Session { console: console.to_owned(), authorization }
    }

    fn send(&self, name: &str, body: Value) -> Answer {
        post(&self.console, name, &self.authorization, &body)
    }

    /// Repeats a request while the node is unavailable, as the page does.
    #[track_caller]
    fn call(&self, name: &str, body: Value) -> Value {
        let answer =
            until(name, || Some(self.send(name, body.clone())).filter(|it| it.status != 503));
        assert_eq!(answer.status, 200, "{name}: {}", answer.body);
        serde_json::from_str(&answer.body).unwrap()
    }

    /// Runs a command on the command line.
    #[track_caller]
    fn reply(&self, command: &str) -> Value {
        self.call("command", line(command))["reply"].take()
    }

    /// Continues a search for all keys until its end.
    fn all_keys(&self) -> Vec<String> {
        let (mut keys, mut after) = (Vec::new(), Value::Null);
        loop {
            let mut page = self.call("search", json!({ "pattern": encode("*"), "after": after }));
            keys.extend(names(&page["keys"]));
            after = page["after"].take();
            if after.is_null() {
                return keys;
            }
        }
    }

    fn key(&self, key: &str) -> Value {
        self.call("key", json!({ "key": encode(key) }))
    }

    /// Changes a key on the condition that it has this stamp.
    fn edit_at(&self, key: &str, stamp: &Value, change: Value) -> Answer {
        self.send("edit", json!({ "key": encode(key), "stamp": stamp, "change": change }))
    }

    /// Changes a key at its current stamp.
    fn edit(&self, key: &str, change: Value) -> Answer {
        self.edit_at(key, &self.key(key)["stamp"], change)
    }
}

/// Returns the request for a command whose words have no spaces.
fn line(command: &str) -> Value {
    json!({ "words": Vec::from_iter(command.split(' ').map(encode)) })
}

fn set_string(value: &str) -> Value {
    json!({ "action": "set_string", "value": encode(value) })
}
