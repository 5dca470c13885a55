//! Sends seeded random requests to kvorum and to memcached 1.6.18, and compares all replies.
//!
//! memcached receives one request at a time. kvorum receives pipelines, split into random writes.
//! All three protocols use the same items. `KVORUM_MEMCACHED_SEEDS` sets the number of seeds.
//!
//! # Intended differences
//!
//! `requests.txt` avoids these cases, or [`pair`] ignores them.
//!
//! | case | memcached | kvorum | reason |
//! |---|---|---|---|
//! | tokens | a counter | log indexes | They are valid on every member. |
//! | `h`, `l` | kept in the item | this node's reads of this token | A read writes no entry. |
//! | `stats`, `me` | describe slabs | fewer or other figures | kvorum has no slabs. |
//! | `lru`, `slabs`, `watch`, `bget` and so on | executed | `ERROR` | Internal or obsolete. |
//! | SASL without users | unknown command | available | Users can be added at any time. |
//! | the size limit | includes the key | only the value | It is `--value-bytes-max`. |
//! | oversized conditional `ms` or binary `set` | deletes the item | keeps it | Data loss. |
//! | a counter gets shorter | padded with spaces | not padded | The protocol allows both. |
//! | a counter gets longer | loses `T`, `X` and `Z` | keeps them | A bug. |
//! | a counter of only spaces | reads past its end | not a number | A bug. |
//! | `ma` with `q` creates a counter | replies | is quiet | A bug. |
//! | flags or sizes over 32 bits | truncated | refused | Data loss. |
//! | expiry times after 2038 | overflow | valid | Data loss. |
//! | `t` after a past `T` or `N` | underflows | 0 | A bug. |
//! | `exp` of `me` | negated | the TTL | A bug. |
//! | base64 in the replies of `mg` and `me` | as in the last write | as requested | A bug. |
//! | malformed base64, `-0` as an unsigned number | often accepted | refused | They are invalid. |
//! | several invalid meta flags | names the last | names the first | Both are true. |
//! | an oversized `O`, or key of `gat` | fails after a change | changes nothing | A bug. |
//! | an oversized key of `get` | drops earlier replies | sends them | A bug. |
//! | a zero byte in a line | ends the line | part of a word | Keys would collide. |
//! | a `gat` line over 2 KiB | may disconnect | like `get` | A bug. |
//! | a delayed flush after a flush | restores items | does not | A bug. |
//! | a flush at a past Unix time | keeps newer items | flushes all | Items have no write time. |
//! | an unknown opcode with a key or extras | skips too much | skips the body | A bug. |
//! | a value in binary `touch`, `gat` or `stat` | read as a request | refused | A bug. |

mod generator;
mod pair;
mod wire;

use kvorum_protocol::limits::{REPLY_BYTES_MAX, VALUE_BYTES_ORDINARY};

use crate::harness::{ask, cluster, node};
use crate::support::client::Raw;
use crate::support::resp::encode_text;
use generator::Generator;
use pair::{Pair, VALUE_BYTES_MAX};
use wire::Protocol;

/// The pipelines of one seed.
const ROUNDS: usize = 150;
const FLAGS: [&str; 4] = ["--value-bytes-max", VALUE_BYTES_MAX, "--fsync", "never"];

fn compare(address: &str, first_seed: u64) {
    let seeds = std::env::var("KVORUM_MEMCACHED_SEEDS").map_or(1, |count| count.parse().unwrap());
    for seed in (first_seed..).take(seeds) {
        println!("seed {seed}");
        assert_eq!(ask(&mut Raw::connect(address), "flush_all"), "OK");
        let (mut pair, mut generator) = (Pair::start(address, seed), Generator::new(seed));
        for round in 0..ROUNDS {
            let protocol = if round % 3 == 2 { Protocol::Binary } else { Protocol::Lines };
            pair.compare(protocol, &generator.pipeline(protocol));
        }
    }
}

#[test]
fn unusual_requests_lose_no_data() {
    let (_node, address) = node(&FLAGS);
    let mut client = Raw::connect(&address);
    let oversized = format!("ms a 40000 ME|{}", "x".repeat(40_000));
    for (request, reply) in [
        ("set a 0 4000000000 1|1", "STORED"),
        (&oversized, "SERVER_ERROR object too large for cache"),
        ("set a 4294967296 0 8|delete a", "CLIENT_ERROR bad command line format"),
        ("set n 0 0 2|5\0|incr n 1", "STORED|6"),
        ("delete a\0b", "NOT_FOUND"),
        (&format!("gat -1 a {}", "x".repeat(251)), "CLIENT_ERROR bad command line format"),
        (&format!("ma a O{}", "x".repeat(32)), "CLIENT_ERROR opaque token too long"),
    ] {
        assert_eq!(ask(&mut client, &format!("{request}|mg a v")), format!("{reply}|VA 1|1"));
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_single_node_replies_like_memcached() {
        let (_node, address) = node(&FLAGS);
        compare(&address, 0);
    }

    #[test]
    fn a_node_with_cold_values_replies_like_memcached() {
        let (_node, address) = node(&[&FLAGS[..], &["--spill-everything=true"]].concat());
        compare(&address, 2 << 32);
    }

    #[test]
    fn a_follower_replies_like_memcached() {
        let (cluster, addresses) =
            cluster(&[&FLAGS[..], &["--election-timeout-ms", "1000"]].concat());
        compare(&addresses[cluster.followers()[0] - 1], 1 << 32);
    }

    #[test]
    fn the_items_of_a_transaction_keep_the_reply_limit() {
        let (node, _) = node(&[]);
        let (mut client, count) = (node.raw(), REPLY_BYTES_MAX / VALUE_BYTES_ORDINARY);
        client.send(encode_text(&["SET", "a", &"x".repeat(VALUE_BYTES_ORDINARY)]).as_bytes());
        client.send(format!("MULTI\r\n{}EXEC\r\n", "MCGETEX a\r\n".repeat(count)).as_bytes());
        while !client.line().unwrap().starts_with('*') {}
        for _ in 1..count {
            assert_eq!(client.resp_reply().unwrap().header, "*1");
        }
        let last = client.resp_reply().unwrap().header;
        assert!(last.starts_with("-ERR the reply is over the limit"), "{last}");
    }
}
