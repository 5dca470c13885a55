//! Compares watch streams. Servers may batch events and interleave watches differently, so each
//! watch is compared by its own sequence of notices and events.

use std::collections::{BTreeMap, BTreeSet};

use kvorum_etcd::messages::*;
use kvorum_migrate::etcd::Call;
use rand::RngExt as _;
use serde_json::{Value, json};

use super::pair::{Pair, Side, integer};
use crate::harness::{Unary as _, gateway, get, open_watch, txn};

/// A stream on each server, with the same watches.
pub struct Watches {
    requests: Vec<WatchCreateRequest>,
    streams: [Stream; 2],
}

struct Stream {
    source: Source,
    /// The id in each `created` response, in the order of the requests.
    ids: Vec<i64>,
    logs: BTreeMap<i64, Log>,
    fragments: usize,
}

enum Source {
    Grpc(Box<Call<WatchRequest, WatchResponse>>),
    Json(gateway::Response),
}

/// Everything that one watch has received.
#[derive(Default)]
struct Log {
    items: Vec<Value>,
    /// The revision of the last event in a complete response.
    revision: i64,
    /// The highest revision in the header of a complete response with events.
    promised: i64,
    is_canceled: bool,
}

impl Pair {
    /// Creates the watches on both servers, over gRPC or JSON.
    pub fn watch(&mut self, requests: Vec<WatchCreateRequest>) -> Watches {
        let uses_json = [self.random.random_bool(0.3), self.random.random_bool(0.3)];
        // Go's HTTP/1.1 server may discard the rest of a request once its response has begun.
        let suits_etcd = requests.len() == 1;
        let node = self.any_node();
        self.watch_by(node, requests, [uses_json[0] && suits_etcd, uses_json[1]])
    }

    pub fn watch_grpc(&mut self, requests: Vec<WatchCreateRequest>) -> Watches {
        let node = self.any_node();
        self.watch_at(node, requests)
    }

    pub fn watch_at(&self, node: usize, requests: Vec<WatchCreateRequest>) -> Watches {
        self.watch_by(node, requests, [false; 2])
    }

    fn watch_by(
        &self,
        node: usize,
        requests: Vec<WatchCreateRequest>,
        uses_json: [bool; 2],
    ) -> Watches {
        get("barrier").send(&self.sides[node].client);
        let streams = [(0, uses_json[0]), (node, uses_json[1])]
            .map(|(side, uses_json)| Stream::open(&self.sides[side], &requests, uses_json));
        Watches { requests, streams }
    }

    /// Asserts that both streams have delivered the same. Returns the number of kvorum's fragments.
    pub fn compare_watches(&mut self, Watches { requests, mut streams }: Watches) -> usize {
        // Each watch reports one of the last two of these revisions, whatever its filter and start.
        let keys: BTreeSet<_> = requests.iter().map(|request| request.key.clone()).collect();
        let puts = keys.iter().map(|key| PutRequest { key: key.clone(), ..Default::default() });
        let deletes =
            puts.clone().map(|it| DeleteRangeRequest { key: it.key, ..Default::default() });
        let (puts, deletes) = (txn(puts.map(Operation::Put)), deletes.map(Operation::DeleteRange));
        assert!(self.compare(&puts) && self.compare(&puts) && self.compare(&txn(deletes)));
        for stream in &mut streams {
            for (request, id) in requests.iter().zip(stream.ids.clone()) {
                let hides_deletes = request.filters.contains(&FilterType::NoDelete.into());
                let last = self.revision - i64::from(hides_deletes);
                while !stream.logs[&id].is_canceled && stream.logs[&id].revision < last {
                    stream.receive();
                }
            }
        }
        let [etcd, kvorum] = &streams;
        assert_eq!(kvorum.ids, etcd.ids, "{requests:?}");
        for (request, id) in requests.iter().zip(&etcd.ids) {
            let (actual, expected) = (&kvorum.logs[id].items, &etcd.logs[id].items);
            for at in 0..actual.len().max(expected.len()) {
                assert_eq!(actual.get(at), expected.get(at), "item {at} of {request:?}");
            }
        }
        kvorum.fragments
    }
}

impl Watches {
    /// Reads etcd's stream until each watch has received an event of `revision`.
    pub fn receive_from_etcd(&mut self, revision: i64) {
        while self.streams[0].logs.values().any(|log| log.revision < revision) {
            self.streams[0].receive();
        }
    }
}

impl Stream {
    fn open(side: &Side, requests: &[WatchCreateRequest], uses_json: bool) -> Stream {
        let actions = requests.iter().cloned().map(WatchAction::Create);
        let source = if uses_json {
            let body: String = actions.map(|action| json!(action).to_string()).collect();
            Source::Json(gateway::post(&side.address, "/v3/watch", &body))
        } else {
            Source::Grpc(Box::new(open_watch(&side.client, actions)))
        };
        let mut stream = Stream { source, ids: Vec::new(), logs: BTreeMap::new(), fragments: 0 };
        while stream.ids.len() < requests.len() {
            stream.receive();
        }
        stream
    }

    /// Records the next response, and checks the order of its revisions.
    fn receive(&mut self) {
        let mut response = match &mut self.source {
            Source::Grpc(call) => json!(call.receive().unwrap().unwrap()),
            Source::Json(body) => body.next_value()["result"].take(),
        };
        let id = integer(&response["watch_id"]);
        let header = response["header"].take();
        let log = self.logs.entry(id).or_default();
        let Value::Array(events) = &response["events"] else {
            self.ids.extend(response.get("created").map(|_| id));
            log.is_canceled |= response["canceled"] == true;
            log.items.push(response);
            return;
        };
        let revision = |event: &Value| integer(&event["kv"]["mod_revision"]);
        assert!(revision(&events[0]) > log.promised, "an earlier header covered {}", events[0]);
        log.items.extend_from_slice(events);
        if response["fragment"] == true {
            self.fragments += 1;
        } else {
            log.revision = revision(events.last().unwrap());
            log.promised = integer(&header["revision"]);
            assert!(log.promised >= log.revision, "the header is behind its events: {header}");
        }
    }
}
