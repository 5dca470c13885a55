//! Collections that are cold as a whole, and backlogs.

use kvorum_core::state::store::tier::{self, Waiter};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, LogTimeMs, Op, Request};

use super::{Node, RESIDENT_MAX};

impl Node {
    /// Applies a command as a node does: after its values have been fetched.
    fn call(&mut self, line: &str) -> String {
        let mut bytes = Vec::new();
        Call::encode(0, Vec::from_iter(line.split(' ').map(str::as_bytes)).into_iter(), &mut bytes);
        let request = Request::Write(Command::new(Op::Call(Call::written(&bytes))));
        let time = LogTimeMs(self.replica.time_ms);
        let has_values = |node: &Node| {
            let state = &node.replica.state;
            tier::fetch(&state.store, Waiter::Entry, &|each| {
                tier::expired_hashes(&state.store, time, each);
                state.needed_items(&request, each);
            })
        };
        let waits_max = self.waits + 3;
        while !has_values(self) {
            self.waits += 1;
            assert!(self.waits <= waits_max, "{line:.50}");
            while self.files.run_job(0) {}
            self.settle();
        }
        let reply = self.replica.call(line);
        assert!(!reply.starts_with('-'), "{reply}");
        self.settle();
        reply
    }

    #[track_caller]
    fn assert_bounded(&self) {
        let store = &self.replica.state.store;
        assert_eq!(store.bytes(), store.bytes_from_scratch());
        assert_eq!(store.databases.digest(), store.digest_from_scratch());
        assert!(self.resident_bytes() <= RESIDENT_MAX, "{:?}", self.tier().status());
        assert_eq!(self.files.statistics().blocking_reads, 0);
    }

    #[track_caller]
    fn assert_nothing_remains(mut self) {
        self.call("FLUSHALL");
        assert_eq!((self.files.accounted(), self.files.statistics().live_bytes), ((0, 0), 0));
    }
}

fn text(number: usize, len: usize) -> String {
    format!("{number:_>len$}")
}

#[test]
fn nine_tenths_of_small_collections_with_long_elements_leave_the_memory() {
    let kinds = [
        ("HSET K created 1700000000 data V", "HGET K data"),
        ("HSETEX K EX 9999 FIELDS 2 created 1700000000 data V", "HGET K data"),
        ("RPUSH K first V", "LINDEX K 1"),
        ("SADD K other V", "SMEMBERS K"),
        ("ZADD K 1 other 2 V", "ZRANGE K 1 1"),
        ("XADD K * data V", "XRANGE K - +"),
        ("ARSET K 7 V", "ARGET K 7"),
    ];
    for (write, read) in kinds {
        let (mut node, keys) = (Node::empty(), 0..2000);
        let empty_bytes = node.tier().floor_bytes();
        let fill = |line: &str, key| {
            line.replace(" K", &format!(" key:{key}"))
                .replace(" V", &format!(" {}", text(key, 2048)))
        };
        keys.clone().for_each(|key| _ = node.call(&fill(write, key)));
        let table_bytes = 4096 * 80;
        let floor = node.tier().floor_bytes().saturating_sub(empty_bytes + table_bytes);
        assert!(floor < keys.len() * 2048 / 10, "{write}: {floor}");
        keys.step_by(7)
            .for_each(|key| assert!(node.call(&fill(read, key)).contains(&text(key, 2048))));
        node.assert_bounded();
        node.assert_nothing_remains();
    }
}

#[test]
fn a_new_expiry_time_reads_no_value() {
    let mut node = Node::loaded();
    let [first, second] = node.absent();
    for line in ["EXPIRE K 100", "PEXPIRE K 9000000 GT", "PERSIST K", "MCGETEX K NOVALUE EXPIRY 9"]
    {
        node.call(&line.replace('K', &first.to_string()));
    }
    node.call(&format!("MCDEL {second}"));
    assert_eq!(node.files.statistics().reads, 0);
    assert_eq!((node.call(&format!("TTL {first}")), node.get(first..first + 1)), (":9".into(), 1));
    node.assert_bounded();
}

/// Fills a backlog of ten times the limit with `push`, and checks each element that `pop` returns.
fn drains(len: usize, push: &str, pop: &str) {
    const BATCH: usize = 50;
    let (mut node, count) = (Node::empty(), 10 * RESIDENT_MAX / len / BATCH * BATCH);
    node.call("XGROUP CREATE stream group 0 MKSTREAM");
    for first in (0..count).step_by(BATCH) {
        (first..first + BATCH - 1)
            .for_each(|at| _ = node.replica.call(&format!("{push} {}", text(at, len))));
        node.call(&format!("{push} {}", text(first + BATCH - 1, len)));
    }
    node.assert_bounded();
    assert_eq!(node.files.statistics().reads, 0, "pushes read nothing");
    assert!(node.tier().floor_bytes() < RESIDENT_MAX / 4);
    for first in (0..count).step_by(BATCH) {
        let reply = node.call(pop);
        let popped = reply.split(' ').filter(|word| word.len() == len && word.starts_with('_'));
        assert!(popped.eq((first..first + BATCH).map(|at| text(at, len))), "at {first}");
        assert!(node.resident_bytes() <= RESIDENT_MAX);
    }
    assert!(node.waits < 10, "the pages are read ahead: {} waits", node.waits);
    let pages = (count * len) as u64 >> 16;
    assert!(node.files.statistics().reads < 2 * pages, "{:?}", node.files.statistics());
    node.assert_bounded();
    node.assert_nothing_remains();
}

#[test]
fn a_stream_of_ten_times_the_limit_drains_through_a_group() {
    let pop = "XREADGROUP GROUP group consumer COUNT 50 NOACK STREAMS stream >";
    drains(1000, "XADD stream * data", pop);
}

#[test]
fn copies_of_a_backlog_share_its_pages_through_compactions() {
    let mut node = Node::empty();
    for at in 0..1000 {
        node.call(&format!("RPUSH list {}", text(at, 4000)));
        node.call(&format!("RPUSH filler {}", text(at, 16_000)));
    }
    node.call("COPY list copy");
    node.call("LSET copy 500 changed");
    let written = node.files.statistics().written_bytes;
    node.files.set_quota(0);
    node.call("DEL filler");
    let files = node.files.statistics();
    assert!(files.written_bytes > written + 100_000 && files.file_bytes < 7_000_000, "{files:?}");
    for at in (0..1000).step_by(10) {
        assert!(node.call(&format!("LINDEX list {at}")).ends_with(&text(at, 4000)));
        assert_eq!(node.call(&format!("LINDEX copy {at}")).ends_with("changed"), at == 500);
    }
    node.assert_bounded();
    node.assert_nothing_remains();
}

#[test]
fn a_script_does_not_keep_all_the_collections_that_it_reads() {
    let mut node = Node::empty();
    (0..1000).for_each(|key| _ = node.call(&format!("HSET {key} field {}", text(key, 50_000))));
    let script = "local\tn=0;for\tkey=0,999\tdo\tn=n+redis.call('hlen',key)end;return\tn";
    assert_eq!(node.replica.call(&format!("EVAL {script} 0")), ":1000");
    assert!(node.resident_bytes() < 24 << 20, "{}", node.resident_bytes());
}

#[test]
fn a_later_watch_gets_the_cold_value_of_an_expire() {
    let mut node = Node::loaded();
    node.replica.state.history.set_bytes_max(1 << 20);
    let ([key], start) = (node.absent(), node.replica.state.store.applied());
    let mut position = node.replica.state.history.position(start, start).unwrap();
    node.call(&format!("EXPIRE {key} 100"));
    node.call(&format!("DEL {key}"));
    assert_eq!(node.files.statistics().reads, 0);
    let (state, mut values) = (&node.replica.state, Vec::new());
    state.read_history(&mut position, state.store.applied(), |event| {
        if let kvorum_protocol::What::Set { value, .. } = event.what {
            values.push(value.to_vec());
        }
    });
    assert_eq!(values, [super::value(key)]);
}

mod slow {
    use super::*;

    #[test]
    fn the_fields_of_cold_hashes_expire() {
        for len in [60, 2000] {
            let (mut node, keys) = (Node::empty(), 0..10_000_000 / (8 * len));
            for key in keys.clone() {
                let fields = (0..8).map(|field| format!(" f{field} {}", text(key, len)));
                node.call(&format!("HSET {key}{}", String::from_iter(fields)));
                node.call(&format!("HEXPIRE {key} 10 FIELDS 1 f0"));
            }
            assert!(node.tier().status().cold_bytes > 0);
            node.replica.time_ms += 10_000;
            keys.step_by(50).for_each(|key| assert_eq!(node.call(&format!("HLEN {key}")), ":7"));
            assert_eq!(node.files.statistics().blocking_reads, 0);
            node.assert_nothing_remains();
        }
    }

    #[test]
    fn a_list_of_ten_times_the_limit_drains_from_either_end() {
        drains(2000, "LPUSH list", "RPOP list 50");
        drains(150, "RPUSH list", "LPOP list 50");
    }

    #[test]
    fn many_short_backlogs_and_sparse_streams_keep_the_limit() {
        let mut node = Node::empty();
        for at in 0..12_000 {
            node.call(&format!("LPUSH list:{} {}", at % 60, text(at, 500)));
            node.call(&format!("XADD stream {} data {}", at + 1, text(at, 500)));
        }
        for at in (1..=12_000).filter(|at| at % 100 != 0) {
            node.call(&format!("XDEL stream {at}"));
        }
        assert_eq!(node.call("XLEN stream"), ":120");
        node.assert_bounded();
        node.assert_nothing_remains();
    }

    #[test]
    fn a_write_to_every_page_does_not_load_the_backlog() {
        let script =
            "EVAL for\tat=0,5999,4\tdo\tredis.call('lset','list',at,'new')end;return\t1500 0";
        for line in ["LREM list 0 mark", script] {
            let mut node = Node::empty();
            for at in 0..1500 {
                node.call(&format!("RPUSH list mark {0} {0} {0}", text(at, 16_000)));
            }
            assert_eq!(node.replica.call(line), ":1500");
            let list = node.replica.state.store.item(0, b"list").unwrap().large().unwrap();
            let backlog = list.backlog().unwrap();
            assert!(backlog.total().bytes - backlog.paged().bytes < 12 << 20, "{line}");
            assert!(node.files.unwritten_bytes() < 8 << 20);
            assert!(node.call("LINDEX list -1").ends_with(&text(1499, 16_000)));
            node.assert_nothing_remains();
        }
    }
}
