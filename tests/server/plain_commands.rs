//! Plain commands skip the dispatcher, which clients must not notice.

use crate::support::resp::{Resp, ask};
use crate::support::server::Server;

const WRITES: [&str; 5] =
    ["SET s 12", "HSET h f 1", "RPUSH l a b", "SADD m a", "ZADD z 1.5 a inf b"];

const READS: [&str; 16] = [
    "GET s",
    "GET none",
    "GET h",
    "MGET s h none",
    "STRLEN h",
    "HGET h none",
    "HGET s f",
    "HGETALL h",
    "HGETALL none",
    "LRANGE l 0 -1",
    "LRANGE l x y",
    "SMEMBERS m",
    "ZSCORE z a",
    "ZRANGE z 0 -1 REV WITHSCORES",
    "ZUNION 2 z m WITHSCORES",
    "GET denied",
];

#[test]
fn a_plain_read_has_the_reply_and_the_statistics_of_a_dispatched_read() {
    let server = Server::start(&[]);
    let client = &mut Resp::connect(server.address());
    assert_eq!(ask(client, "ACL SETUSER app on nopass +@all ~? ~none"), "+OK");
    assert_eq!(ask(client, "AUTH app any"), "+OK");
    for mode in ["HELLO 2", "HELLO 3", "SELECT 1", "HELLO 2"] {
        for line in [mode].into_iter().chain(WRITES) {
            assert!(!ask(client, line).starts_with('-'), "{line}");
        }
        // A connection that watches a key dispatches every command.
        let [dispatched, plain] = ["WATCH w", "UNWATCH"].map(|line| {
            assert_eq!(ask(client, line), "+OK");
            assert_eq!(ask(client, "CONFIG RESETSTAT"), "+OK");
            let replies = READS.map(|line| ask(client, line));
            let info = ask(client, "INFO stats commandstats errorstats");
            let is_count =
                |it: &&str| ["calls=", "count=", "keyspace_"].iter().any(|name| it.contains(name));
            (
                replies,
                Vec::from_iter(info.split(['\r', '\n', ',']).filter(is_count).map(str::to_owned)),
            )
        });
        assert!(plain.1.iter().any(|it| it == "errorstat_NOPERM:count=1"), "{plain:?}");
        assert_eq!(plain, dispatched, "after {mode}");
    }
}
