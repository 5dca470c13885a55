//! The two servers, and the comparison of their unary calls.

use std::collections::BTreeSet;

use kvorum_etcd::messages::{LeaseGrantRequest, LeaseTimeToLiveRequest, TxnRequest};
use kvorum_migrate::etcd::Client;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::harness::{Etcd, Kvorum, Unary, connect, gateway, get, wait_until_serving};
use crate::support::until;

/// The port of one server.
pub struct Side {
    pub address: String,
    pub client: Client,
}

pub struct Pair {
    /// etcd, then the nodes of kvorum.
    pub sides: Vec<Side>,
    pub random: StdRng,
    /// The revision of both stores.
    pub revision: i64,
    /// The error texts that both servers have returned.
    pub errors: BTreeSet<String>,
    pub kvorum: Kvorum,
    etcd: Etcd,
    /// The node that is paused, and so gets no requests.
    paused: Option<usize>,
}

impl Pair {
    pub fn start(seed: u64) -> Pair {
        let mut kvorum = Kvorum::prepare(3, &["--fsync=never", "--election-timeout-ms=1000"]);
        let etcd = std::thread::scope(|scope| {
            scope.spawn(|| kvorum.start_all());
            Etcd::start()
        });
        let addresses = [&etcd.endpoint].into_iter().chain(&kvorum.endpoints);
        Pair {
            sides: addresses.map(|it| Side { address: it.clone(), client: connect(it) }).collect(),
            random: StdRng::seed_from_u64(!seed),
            revision: 1,
            errors: BTreeSet::new(),
            kvorum,
            etcd,
            paused: None,
        }
    }

    /// Returns the index in `sides` of one of kvorum's nodes.
    pub fn any_node(&mut self) -> usize {
        let node = self.random.random_range(1..self.sides.len());
        if self.paused == Some(node) { self.any_node() } else { node }
    }

    /// Pauses one of kvorum's nodes, and waits until the others serve without it.
    pub fn pause(&mut self, node: usize) {
        self.kvorum.cluster.pause(node);
        self.paused = Some(node);
        let others: Vec<usize> = (1..self.sides.len()).filter(|id| *id != node).collect();
        self.kvorum.cluster.leader_of(&others);
        others.iter().for_each(|id| wait_until_serving(self.kvorum.endpoint(*id)));
    }

    pub fn resume(&mut self) {
        let node = self.paused.take().unwrap();
        self.kvorum.cluster.resume(node);
        wait_until_serving(self.kvorum.endpoint(node));
    }

    /// Kills etcd and all nodes of kvorum, starts them again, and reconnects.
    pub fn restart(&mut self) {
        (1..self.sides.len()).for_each(|id| self.kvorum.cluster.kill(id));
        std::thread::scope(|scope| {
            scope.spawn(|| self.kvorum.start_all());
            self.etcd.restart();
        });
        self.sides.iter_mut().for_each(|side| side.client = connect(&side.address));
    }

    /// Sends a request to both servers, asserts equal responses, and returns whether it succeeded.
    pub fn compare<R: Unary>(&mut self, request: &R) -> bool {
        let uses_json = [self.random.random_bool(0.3), self.random.random_bool(0.3)];
        let node = self.any_node();
        self.compare_by(node, request, uses_json)
    }

    pub fn compare_grpc<R: Unary>(&mut self, request: &R) -> bool {
        let node = self.any_node();
        self.compare_at(node, request)
    }

    pub fn compare_at<R: Unary>(&mut self, node: usize, request: &R) -> bool {
        self.compare_by(node, request, [false; 2])
    }

    fn compare_by<R: Unary>(&mut self, node: usize, request: &R, uses_json: [bool; 2]) -> bool {
        // A serializable read, or a call about leases, may be served from a node's own state.
        get("barrier").send(&self.sides[node].client);
        let expected = self.sides[0].call(request, uses_json[0]);
        let actual = self.sides[node].call(request, uses_json[1]);
        if actual != expected {
            let request = json!(request);
            let path = R::PATH;
            panic!("{path} {request}\nJSON: {uses_json:?}\n  etcd: {expected}\nkvorum: {actual}");
        }
        self.revision = self.revision.max(integer(&expected["header"]["revision"]));
        self.errors.extend(expected["message"].as_str().map(str::to_owned));
        expected.get("code").is_none()
    }

    /// Grants a short lease on each server, attaches keys to it, and waits until it has expired.
    pub fn send_and_await_expiry(&mut self, id: i64, attach: &TxnRequest) {
        for Side { client, .. } in &self.sides[..2] {
            LeaseGrantRequest { id, ttl: 2 }.send(client);
            attach.send(client);
        }
        self.await_revisions(2);
        self.compare(&LeaseTimeToLiveRequest { id, keys: true });
    }

    /// Waits until both servers have written `count` more revisions.
    pub fn await_revisions(&mut self, count: i64) {
        self.revision += count;
        for Side { client, .. } in &self.sides[..2] {
            let revision = || get("barrier").send(client).header.unwrap().revision;
            until("the revision is reached", || (revision() == self.revision).then_some(()));
        }
    }
}

impl Side {
    /// Returns the response or the error as JSON, without the intended differences.
    fn call<R: Unary>(&self, request: &R, uses_json: bool) -> Value {
        let mut response = match uses_json {
            true => self.post(request),
            false => match request.try_send(&self.client) {
                Ok(response) => json!(response),
                Err(error) => {
                    let (code, message) = error.status().unwrap_or_else(|| panic!("{error}"));
                    json!({ "code": code, "error": message, "message": message })
                }
            },
        };
        if let Some(Value::Object(header)) = response.get_mut("header") {
            for field in ["cluster_id", "member_id", "raft_term"] {
                assert!(header.remove(field).is_some(), "{}: no {field}", R::PATH);
            }
        }
        for field in ["leases", "keys"] {
            if let Some(Value::Array(list)) = response.get_mut(field) {
                list.sort_by_key(Value::to_string);
            }
        }
        if let Some(granted) = response.get("grantedTTL").map(integer) {
            assert!((1..=granted).contains(&integer(&response["TTL"].take())), "{response}");
        }
        response
    }

    fn post<R: Unary>(&self, request: &R) -> Value {
        let mut response = gateway::post(&self.address, R::JSON_PATH, &json!(request).to_string());
        let mut body = response.next_value();
        let code = body["code"].as_u64().map_or(0, |code| code.try_into().unwrap());
        let status = if response.status == 412 { 400 } else { response.status };
        assert_eq!(status, kvorum_etcd::json::http_status(code).0, "{body}");
        // KeepAlive is a stream.
        body.get_mut("result").map(Value::take).unwrap_or(body)
    }
}

/// Reads a 64-bit integer, which is a string unless it is zero and omitted.
pub fn integer(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}
