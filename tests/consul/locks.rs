//! A lock has one holder, whatever happens to the members and the clients.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::harness::{Api, monitored};
use crate::support::{SetOnDrop, until};

/// A client that increments the flags of `counter` while it holds `lock`.
struct Contender<'a> {
    api: &'a Api,
    /// The `LockIndex` and the new count of each acknowledged increment.
    increments: &'a Mutex<Vec<(u64, u64)>>,
}

impl Contender<'_> {
    fn call(&self, method: &str, path: &str, body: impl ToString) -> Option<Value> {
        self.api.try_call(method, path, body).filter(|it| it.status == 200).map(|it| it.json())
    }

    /// Sends a PUT, and sometimes closes the connection before the response.
    fn put_or_cancel(&self, path: &str, body: impl ToString) -> Option<Value> {
        if rand::random_bool(0.15) {
            self.api.begin("PUT", path, body).and(None)
        } else {
            self.call("PUT", path, body)
        }
    }

    fn contend(&self) -> Option<Value> {
        let lock = &self.call("GET", "kv/lock", "")?[0];
        if lock["Session"].is_string() {
            return self.call("GET", &format!("kv/lock?index={}", lock["ModifyIndex"]), "");
        }
        let session =
            self.call("PUT", "session/create", json!({ "TTL": "1s", "LockDelay": "0s" }))?;
        let session = session["ID"].as_str().unwrap();
        let increment = self.increment(session);
        self.increments.lock().unwrap().extend(increment);
        self.put_or_cancel(&format!("kv/lock?release={session}"), "");
        self.call("PUT", &format!("session/destroy/{session}"), "")
    }

    fn increment(&self, session: &str) -> Option<(u64, u64)> {
        self.put_or_cancel(&format!("kv/lock?acquire={session}"), "").filter(|it| *it == true)?;
        let count = self.call("GET", "kv/counter", "")?[0]["Flags"].as_u64().unwrap() + 1;
        let operations = json!([
            { "KV": { "Verb": "check-session", "Key": "lock", "Session": session } },
            { "KV": { "Verb": "set", "Key": "counter", "Flags": count } },
        ]);
        let outcome = self.put_or_cancel("txn", operations)?;
        Some((outcome["Results"][0]["KV"]["LockIndex"].as_u64().unwrap(), count))
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_guarded_counter_loses_no_increment_under_kills_pauses_and_canceled_calls() {
        let (mut cluster, members) = monitored::<3>(&[]);
        let (api, increments, is_over) =
            (&members[0].api, &Mutex::default(), &AtomicBool::new(false));
        api.put("kv/lock", "");
        api.put("kv/counter", "");
        std::thread::scope(|scope| {
            let _stop = SetOnDrop(is_over);
            for member in members.iter().chain(&members) {
                let contender = Contender { api: &member.api, increments };
                scope.spawn(move || {
                    while !is_over.load(Ordering::SeqCst) {
                        until("the member responds", || contender.contend());
                    }
                });
            }
            let count = || increments.lock().unwrap().len();
            let await_progress = || {
                let goal = count() + 8;
                until("the counter grows", || (count() >= goal).then_some(()));
            };
            // The faults hit the leader, and then a follower.
            for offset in [2, 0] {
                await_progress();
                let paused = (cluster.leader() + offset) % 3 + 1;
                cluster.pause(paused);
                await_progress();
                cluster.resume(paused);
                await_progress();
                let killed = (cluster.leader() + offset) % 3 + 1;
                cluster.kill(killed);
                await_progress();
                cluster.start_node(killed);
            }
        });
        let mut increments = increments.lock().unwrap();
        increments.sort_unstable();
        assert!(
            increments.is_sorted_by(|one, next| one.0 < next.0 && one.1 < next.1),
            "{increments:?}"
        );
        assert!(
            api.get("kv/counter").json()[0]["Flags"].as_u64() >= increments.last().map(|it| it.1)
        );
    }

    #[test]
    fn an_outage_fails_the_query_of_a_holder_but_expires_nothing() {
        const TTL: Duration = Duration::from_secs(6);
        let (mut cluster, members) = monitored::<3>(&[]);
        let (leader, followers) = (cluster.leader(), cluster.followers());
        let (member, ttl) = (&members[followers[0] - 1], format!("{TTL:?}"));
        let api = &member.api;
        api.put(
            "agent/check/register",
            json!({ "Name": "alive", "TTL": ttl, "Status": "passing" }),
        );
        let session = api.session(json!({ "TTL": ttl, "Checks": ["alive"] }));
        assert_eq!(api.put(&format!("kv/lock?acquire={session}"), ""), true);
        let [mut query] = member.block(["kv/lock?consistent"]);

        cluster.kill(leader);
        cluster.kill(followers[1]);
        let outage = Instant::now();
        query.assert_next(500, "");
        while outage.elapsed() < TTL {
            assert_eq!(api.get("kv/lock").status, 500);
        }
        cluster.start_node(leader);
        cluster.leader();
        // The leader names expired timers no later than this write.
        api.put("kv/other", "");
        let held = api.get("kv/lock");
        assert_eq!(held.json()[0]["Session"], session);
        assert_eq!(
            api.get(&format!("kv/lock?index={}", held.index)).json()[0].get("Session"),
            None
        );
    }
}
