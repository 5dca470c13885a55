//! Logins while `default` is open, and the reach of `flush_all`.

use crate::harness::{ask, node};
use crate::support::client::Raw;
use crate::support::resp::{self, Resp};

#[test]
fn a_login_is_never_stored_and_an_item_always() {
    let (server, address) = node(&[]);
    let mut admin = Resp::connect(server.address());
    assert_eq!(resp::ask(&mut admin, "ACL SETUSER app on >secret ~app:* +@all"), "+OK");
    for (lines, replies) in [
        ("set any 0 0 10|app secret|delete other", "STORED|CLIENT_ERROR"),
        ("get any|set auth 0 0 10|app secret|delete other", "END|STORED|CLIENT_ERROR"),
        ("set auth 0 0 10|app secert", "CLIENT_ERROR authentication failure"),
        ("set auth 0 0 10|new secret", "CLIENT_ERROR authentication failure"),
        ("set app 0 0 10|app secert", "CLIENT_ERROR authentication failure"),
        ("set k 0 0 1|v|set auth 0 0 10|app secret", "STORED|STORED"),
        ("get any app auth", "END"),
        ("set title 0 0 9|app store|get title", "STORED|VALUE title 0 9|app store"),
    ] {
        let reply = ask(&mut Raw::connect(&address), lines);
        assert!(reply.starts_with(replies), "{lines}: {reply}");
    }
}

#[test]
fn a_flush_deletes_only_the_items_that_its_user_may_write() {
    let (server, address) = node(&[]);
    let mut redis = Resp::connect(server.address());
    let rules = "ACL SETUSER app on >secret ~app:* +@all -@dangerous +mcflush";
    assert_eq!(resp::ask(&mut redis, rules), "+OK");
    let [mut other, mut app] = [(); 2].map(|()| Raw::connect(&address));
    assert_eq!(ask(&mut other, "set other 0 0 1|x|set app:1 0 0 1|x"), "STORED|STORED");
    assert!(ask(&mut other, "stats items").starts_with("STAT items:1:number 2|"));
    assert_eq!(ask(&mut app, "set auth 0 0 10|app secret|flush_all 1000"), "STORED|OK");
    assert!(!ask(&mut app, "stats cachedump 1 0").contains("other"));
    assert_ne!(ask(&mut other, "mg app:1 t"), "HD t-1");
    assert_eq!(ask(&mut app, "mg app:1|flush_all|mg app:1"), "HD|OK|EN");
    assert_eq!(ask(&mut other, "mg other t"), "HD t-1");
    assert_eq!(resp::ask(&mut redis, "AUTH app secret"), "+OK");
    assert!(resp::ask(&mut redis, "MCFLUSH").starts_with("-NOPERM"));
}
