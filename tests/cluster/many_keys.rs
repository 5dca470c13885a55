//! Redis commands on a million keys. Each is one entry, applied in slices.

use std::thread;

use crate::support::client::Text;
use crate::support::cluster::Cluster;
use crate::support::resp::Resp;
use crate::support::until;

const KEYS: usize = 1_000_000;

/// Counts the keys with R = 1, once the node has applied some slices of the entry.
fn read_between_slices(address: &str) -> Vec<String> {
    let (mut operator, mut reader) = (Text::connect(address), Resp::connect(address));
    assert_eq!(reader.ask(&["READONLY"]), ["+OK "]);
    let status = until("the first slice is applied", || {
        Some(operator.ask("STATUS")).filter(|status| !status.contains(" keys=0 "))
    });
    assert!(!status.contains(&format!(" keys={KEYS} ")), "no answer between two slices");
    reader.ask(&["DBSIZE"])
}

mod slow {
    use super::*;

    /// The entries are longer than the first segments of a log, at the leader and at the learner.
    #[test]
    fn a_write_of_a_million_keys_does_not_block_other_clients() {
        let cluster =
            Cluster::start_with(1, 1, &["--quorum-timeout-ms=60000", "--value-bytes-max=8mb"]);
        let keys: Vec<String> = (0..KEYS).map(|number| format!("user:{number:022}")).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let pairs = |value| keys.iter().flat_map(|key| [*key, value]).collect::<Vec<_>>();
        let mut client = Resp::connect(cluster.address(cluster.leader()));
        let mut ask = |name, words: &[&str]| {
            client.send(&[&[name], words].concat());
            client.next()
        };
        let addresses = [1, 2].map(|id| cluster.address(id));
        thread::scope(|scope| {
            let readers =
                addresses.map(|address| scope.spawn(move || read_between_slices(address)));
            assert_eq!(ask("MSETNX", &pairs("1")), ":1 ");
            readers
                .into_iter()
                .for_each(|it| assert_eq!(it.join().unwrap(), [format!(":{KEYS} ")]));
        });
        assert_eq!(ask("MSET", &pairs("2")), "+OK ");
        assert!(ask("MSET", &pairs("too long")).starts_with("-ERR the request is over the limit"));
        assert!(ask("MGET", &keys) == format!("*{KEYS} {}", "$1 2 ".repeat(KEYS)));
        assert_eq!(ask("DEL", &keys[..KEYS - 1]), format!(":{} ", KEYS - 1));
        assert_eq!(ask("MSETNX", &pairs("3")), ":0 ", "the last key exists");
        cluster.wait_until_applied(&[1, 2]);
        assert_eq!([1, 2].map(|id| cluster.node(id).status_number("keys")), [1, 1]);
    }
}
