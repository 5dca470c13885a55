//! The server as a cache: eviction and expiry.

use crate::support::server::Server;

const MIB: u64 = 1 << 20;

/// The amount by which memory may briefly exceed its limit.
const SLACK_BYTES: u64 = 2 * MIB;

/// Samples the memory only occasionally, because that is slower than a write.
fn server_memory(server: &Server, number: u32) -> u64 {
    if number.is_multiple_of(500) { server.status_number("memory_bytes") } else { 0 }
}

#[test]
fn volatile_eviction_refuses_writes_when_no_key_has_a_ttl() {
    let server = Server::start(&["--memory-max", "1mb", "--evict", "ttl"]);
    let mut client = server.text();
    let value = "x".repeat(100_000);
    for number in 0..100 {
        assert_eq!(client.ask(&format!("SETEX k{number} {} {value}", 1000 + number)), "OK");
    }
    server.wait_for_status("memory_bytes", |bytes| bytes <= MIB);
    assert_eq!(client.ask("GET k0"), "NOT_FOUND", "it would have ended first");
    assert_eq!(client.ask("GET k99"), format!("VALUE {value}"));
    // Keys without a TTL are never evicted, and eventually fill the memory.
    let stored = (0..100).take_while(|n| client.ask(&format!("SET p{n} {value}")) == "OK").count();
    assert!((9..=11).contains(&stored), "{stored} values of 100 kB are in 1 MB");
    assert!(client.ask("SET p x").starts_with("ERROR MEMORY_LIMIT "));
    assert_eq!(client.ask("GET k99"), "NOT_FOUND");
    assert_eq!(client.ask("GET p0"), format!("VALUE {value}"));
    assert_eq!(client.ask("DELETE p0"), "OK");
    assert_eq!(client.ask("DELETE p1"), "OK");
    assert_eq!(client.ask("SET p x"), "OK");
}

/// Active expiry frees the keys without any access.
#[test]
fn keys_that_expire_together_are_freed_promptly() {
    let server = Server::start(&[]);
    let mut client = server.raw();
    let lines: String = (0..20_000).map(|number| format!("SETEX k{number} 1 v\n")).collect();
    client.send(lines.as_bytes());
    (0..20_000).for_each(|_| assert_eq!(client.line().as_deref(), Some("OK")));
    server.wait_for_status("keys", |keys| keys == 0);
    assert_eq!(server.text().ask("GET k7"), "NOT_FOUND");
}

mod slow {
    use super::*;

    #[test]
    fn a_full_cache_evicts_and_keeps_hot_keys() {
        for policy in ["lru", "lfu"] {
            let server = Server::start(&["--memory-max", "16mb", "--evict", policy]);
            let mut client = server.text();
            let value = "x".repeat(10_000);
            assert_eq!(client.ask("SET popular 1"), "OK");
            for number in 0..4000 {
                assert_eq!(client.ask(&format!("SET k{number} {value}")), "OK");
                if number % 10 == 0 {
                    assert_eq!(client.ask("GET popular"), "VALUE 1", "{policy}: after {number}");
                }
                assert!(server_memory(&server, number) < 16 * MIB + SLACK_BYTES, "{policy}");
            }
            server.wait_for_status("memory_bytes", |bytes| bytes <= 16 * MIB);
            assert_eq!(client.ask("GET k3999"), format!("VALUE {value}"));
        }
    }
}
