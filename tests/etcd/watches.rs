//! Watches across failures, and the requests whose responses etcd 3.4 cannot confirm.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use kvorum_etcd::messages::*;
use kvorum_migrate::etcd::{Client, Options};

use crate::harness::{Kvorum, Unary as _, get, open_watch, output, put, txn, watch_from};
use crate::support::{SetOnDrop, server, until};

/// A client that resumes after the header of every response, as npm's `etcd3` does.
struct Watcher {
    next_revision: i64,
    events: Vec<Event>,
}

impl Watcher {
    /// Watches on a new stream until it has received `revision`, and then cuts the stream.
    fn follow(&mut self, client: &Client, revision: i64) {
        let request = WatchCreateRequest { prev_kv: true, ..watch_from("", self.next_revision) };
        let mut stream = open_watch(client, [WatchAction::Create(request)]);
        while self.next_revision <= revision {
            let response = stream.receive().unwrap().unwrap();
            assert!(!response.canceled, "{response:?}");
            self.next_revision = response.header.unwrap().revision + 1;
            self.events.extend(response.events);
        }
    }
}

fn revision(client: &Client) -> i64 {
    until("a read succeeds", || get("a").try_send(client).ok()).header.unwrap().revision
}

/// Writes two keys in each revision, through any node that accepts the write.
fn write_until(endpoints: &[String], is_done: &AtomicBool) {
    for endpoint in endpoints.iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let Ok(client) = Client::connect(endpoint, &Options::default()) else { continue };
        let write = txn(["a", "b"].map(|key| Operation::Put(put(key, endpoint))));
        (0..10).take_while(|_| write.try_send(&client).is_ok()).for_each(drop);
    }
}

#[test]
fn progress_follows_the_events_and_a_canceled_watch_is_silent() {
    let kvorum = Kvorum::start(1);
    let client = kvorum.client(1);
    for key in ["z", "z", "a"] {
        put(key, "value").send(&client);
    }
    let progress = || WatchAction::Progress(WatchProgressRequest {});
    let mut stream = open_watch(&client, [WatchAction::Create(watch_from("z", 1)), progress()]);
    let mut receive = || stream.receive().unwrap().unwrap();
    assert!(receive().created);
    let mut events = 0;
    let notice = loop {
        match receive() {
            response if response.events.is_empty() => break response,
            response => events += response.events.len(),
        }
    };
    assert_eq!((events, notice.watch_id, notice.header.unwrap().revision), (2, -1, 4));

    let cancel = |watch_id| WatchAction::Cancel(WatchCancelRequest { watch_id });
    for action in [cancel(7), cancel(0), WatchAction::Create(watch_from("z", 0))] {
        stream.send(&WatchRequest { request: Some(action) }).unwrap();
    }
    stream.close_send();
    let mut receive = || stream.receive().unwrap().unwrap();
    let (canceled, created) = (receive(), receive());
    assert!(canceled.canceled && canceled.watch_id == 0, "{canceled:?}");
    assert!(created.created && created.header.as_ref().unwrap().revision == 4, "{created:?}");
    put("z", "value").send(&client);
    assert_eq!(receive().watch_id, 1);
}

mod slow {
    use super::*;

    #[test]
    fn a_watch_resumes_across_failovers_and_a_restart_of_all_nodes() {
        let mut kvorum = Kvorum::start(3);
        let mut watcher = Watcher { next_revision: 1, events: Vec::new() };
        let (endpoints, is_done) = (kvorum.endpoints.clone(), AtomicBool::new(false));
        thread::scope(|scope| {
            let _stop = SetOnDrop(&is_done);
            scope.spawn(|| write_until(&endpoints, &is_done));
            for _ in 0..2 {
                let leader = kvorum.client(kvorum.cluster.leader());
                watcher.follow(&leader, watcher.next_revision + 30);
                let killed = kvorum.kill_leader();
                let survivor = kvorum.client(killed % 3 + 1);
                watcher.follow(&survivor, revision(&survivor) + 30);
                kvorum.cluster.start_node(killed);
            }
        });

        // The watcher misses this write, and finds it in the history after the restart.
        let last = txn(["a", "b"].map(|key| Operation::Put(put(key, "last"))));
        let client = kvorum.client(kvorum.cluster.leader());
        until("the write succeeds", || last.try_send(&client).ok());
        output(server::kvorum().args(["snapshot", "--servers", kvorum.cluster.address(1)]));
        (1..=3).for_each(|id| kvorum.cluster.kill(id));
        kvorum.start_all();
        let (client, last_revision) = (kvorum.client(1), revision(&kvorum.client(1)));
        watcher.follow(&client, last_revision);

        let mut previous = [None, None];
        let expected = (2..=last_revision).flat_map(|revision| [(revision, 0), (revision, 1)]);
        assert_eq!(watcher.events.len(), expected.clone().count());
        for (event, (revision, key)) in watcher.events.into_iter().zip(expected) {
            let kv = event.kv.as_ref().unwrap();
            assert_eq!((kv.mod_revision, &kv.key[..]), (revision, &b"ab"[key..=key]));
            assert_eq!(event.prev_kv, std::mem::replace(&mut previous[key], event.kv));
        }
        assert_eq!(previous[0].as_ref().unwrap().value, "last");
    }
}
