//! Runs both servers, and makes their responses comparable.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::harness::{Api, Consul, node};
use crate::support::server::Server;

const UNKNOWN_SESSION: &str = "00000000-0000-0000-0000-000000000001";

/// The fields of the intended differences.
const IGNORED: [&str; 9] = [
    "consul",
    "ConsistencyLevel",
    "ContentHash",
    "Expose",
    "Index",
    "KnownLeader",
    "LastContact",
    "MeshGateway",
    "Namespace",
];

/// Fields that this release of Consul omits when they are empty, or does not have yet.
const LATER_FIELDS: [&str; 4] = ["Kind", "SocketPath", "Interval", "Timeout"];

pub struct Pair {
    sides: [Side; 2],
    _servers: (Consul, Server),
}

impl Pair {
    /// Starts both servers, with the same node in their catalogs.
    pub fn start() -> Option<Pair> {
        let (consul, (server, kvorum)) = (Consul::start()?, node(&["--fsync=never"]));
        let apis = [consul.api.clone(), kvorum];
        for api in &apis {
            api.put("agent/check/register", r#"{"Name":"first","TTL":"9h","Status":"passing"}"#);
        }
        let mut own = apis[0].get("catalog/nodes").json()[0].take();
        own["NodeMeta"] = own["Meta"].take();
        apis[1].put("catalog/register", own);
        let sides =
            apis.map(|api| Side { api, step: 0, sessions: Vec::new(), indexes: BTreeMap::new() });
        Some(Pair { sides, _servers: (consul, server) })
    }

    /// Sends `METHOD PATH [BODY]`, and returns the responses of Consul and of kvorum.
    pub fn send(&mut self, request: &str) -> [Response; 2] {
        self.sides.each_mut().map(|side| side.send(request))
    }
}

/// A response whose session ids and indexes are numbered in the order of their appearance.
pub struct Response {
    pub status: u16,
    pub body: Value,
    has_index: bool,
}

impl Response {
    pub fn assert_matches(&self, consul: &Response) {
        let (expected, found) = (&consul.body, &self.body);
        assert_eq!(consul.status, self.status, "\nConsul: {expected}\nkvorum: {found}");
        assert!(self.has_index || !consul.has_index, "X-Consul-Index is missing");
        compare("body", expected, found);
    }
}

fn compare(path: &str, consul: &Value, kvorum: &Value) {
    match (consul, kvorum) {
        (Value::Object(one), Value::Object(other)) => {
            for name in one.keys().chain(other.keys().filter(|name| !one.contains_key(*name))) {
                assert!(other.contains_key(name), "{path}.{name} is missing in {kvorum}");
                compare(&format!("{path}.{name}"), &consul[name], &kvorum[name]);
            }
        }
        (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
            (0..one.len()).for_each(|at| compare(&format!("{path}[{at}]"), &one[at], &other[at]));
        }
        (Value::Null, _) if [json!([]), json!({})].contains(kvorum) => {}
        (Value::Null, _) if LATER_FIELDS.iter().any(|it| path.ends_with(it)) && kvorum == "" => {}
        _ => assert!(consul == kvorum, "{path}\nConsul: {consul}\nkvorum: {kvorum}"),
    }
}

struct Side {
    api: Api,
    step: usize,
    sessions: Vec<String>,
    indexes: BTreeMap<u64, usize>,
}

impl Side {
    /// Replaces the variables: the `$index` of the key `a`, the `$holder` of `a/lock`, and the
    /// sessions `$newest`, `$older` and `$unknown`. `$step` is the number of the request.
    fn fill(&self, request: &str) -> String {
        let read = |variable: &str, path, field: &str| {
            let found = request.contains(variable).then(|| self.api.get(path));
            found.filter(|it| it.status == 200).map_or(Value::Null, |it| it.json()[0][field].take())
        };
        let index = read("$index", "kv/a", "ModifyIndex");
        let holder = read("$holder", "kv/a/lock", "Session");
        let session = |age| self.sessions.iter().rev().nth(age).map_or("$unknown", String::as_str);
        request
            .replace("$index", &index.as_u64().unwrap_or(0).to_string())
            .replace("$holder", holder.as_str().unwrap_or("$newest"))
            .replace("$step", &self.step.to_string())
            .replace("$newest", session(0))
            .replace("$older", session(1))
            .replace("$unknown", UNKNOWN_SESSION)
    }

    fn send(&mut self, request: &str) -> Response {
        self.step += 1;
        let request = self.fill(request);
        let mut parts = request.splitn(3, ' ');
        let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
        let answer = self.api.call(method, &path.replace('é', "%C3%A9"), body);
        if path == "session/create" && answer.status == 200 {
            self.sessions.push(answer.json()["ID"].as_str().unwrap().to_owned());
        }
        let mut body = match answer.head.contains("application/json") {
            true => serde_json::from_str(&answer.body).unwrap(),
            false => Value::String(answer.body),
        };
        sort(path, &mut body);
        self.normalize(&mut body);
        Response { status: answer.status, body, has_index: answer.index > 0 }
    }

    fn normalize(&mut self, value: &mut Value) {
        match value {
            Value::Array(all) => all.iter_mut().for_each(|it| self.normalize(it)),
            Value::String(text) if text.len() >= UNKNOWN_SESSION.len() => {
                text.truncate(text.find("current modify index").unwrap_or(text.len()));
                for (number, id) in self.sessions.iter().enumerate() {
                    if text.contains(id) {
                        *text = text.replace(id, &format!("#{number}"));
                    }
                }
            }
            Value::Object(fields) => {
                let [is_key, is_session, is_check] =
                    ["Key", "Behavior", "CheckID"].map(|name| fields.contains_key(name));
                let has_plain_writes = is_key && fields["Key"] == "held";
                fields.retain(|name, _| match name.as_str() {
                    "CreateIndex" | "ModifyIndex" => is_key || is_session,
                    "LockIndex" => !has_plain_writes,
                    "Checks" => !is_session,
                    "ServiceTags" => !is_check,
                    name => !IGNORED.contains(&name),
                });
                for (name, field) in fields {
                    if matches!(name.as_str(), "CreateIndex" | "ModifyIndex") && *field != 0 {
                        let next = self.indexes.len();
                        *field = json!(self.indexes.entry(field.as_u64().unwrap()).or_insert(next));
                    }
                    self.normalize(field);
                }
            }
            _ => {}
        }
    }
}

/// Sorts the lists whose order is arbitrary.
fn sort(path: &str, body: &mut Value) {
    match body {
        Value::Array(all) if path.starts_with("session/") => {
            all.sort_by_key(|it| it["CreateIndex"].as_u64());
        }
        Value::Array(all) if path.contains("&passing") => {
            all.sort_by_key(|it| format!("{} {}", it["Node"]["Node"], it["Service"]["ID"]));
        }
        Value::Object(all) if path.starts_with("catalog/services") => {
            let tags = all.values_mut().filter_map(Value::as_array_mut);
            tags.for_each(|tags| tags.sort_by_key(Value::to_string));
        }
        _ => {}
    }
}
