//! A lease belongs to the user that requested it.

use crate::support::resp::Resp;
use crate::support::server::Server;

const LIMITED: &str = "~app:* +@all -@admin";

fn call(resp: &mut Resp, line: &str) -> String {
    resp.send(&line.split(' ').collect::<Vec<_>>());
    resp.next().trim().to_owned()
}

/// Creates a user, and returns a connection that is authenticated as this user.
fn user(server: &Server, name: &str, rules: &str) -> Resp {
    let mut resp = Resp::connect(server.address());
    assert_eq!(call(&mut resp, &format!("ACL SETUSER {name} on nopass {rules}")), "+OK");
    assert_eq!(call(&mut resp, &format!("AUTH {name} any")), "+OK");
    resp
}

fn grant(resp: &mut Resp) -> String {
    call(resp, "LEASE GRANT 600000").strip_prefix(':').expect("an id").to_owned()
}

fn uses_of(id: &str) -> [String; 5] {
    ["KEEPALIVE 1 ID", "INFO ID", "SET ID app:k v", "ATTACH ID app:k", "REVOKE ID"]
        .map(|words| format!("LEASE {}", words.replace("ID", id)))
}

#[test]
fn only_its_user_or_an_administrator_can_use_a_lease() {
    let server = Server::start(&[]);
    let (mut app, mut other) = (user(&server, "app", LIMITED), user(&server, "other", LIMITED));
    let mut default = Resp::connect(server.address());
    let lock = call(&mut app, "LOCK app:lock 600000 v");
    let lock = lock.rsplit(':').next().expect("a token, which is also the id");
    for id in [&grant(&mut app), &grant(&mut default), lock] {
        for line in uses_of(id) {
            assert!(call(&mut other, &line).starts_with("-NOPERM"), "{line}");
            assert_eq!([call(&mut other, "MULTI"), call(&mut other, &line)], ["+OK", "+QUEUED"]);
            assert!(call(&mut other, "EXEC").contains("-NOPERM"), "{line} in a transaction");
        }
    }
    let mut admin = user(&server, "admin", "~none +@all");
    let id = grant(&mut app);
    assert_eq!(call(&mut admin, &format!("LEASE REVOKE {id}")), ":1");
    for (id, resp) in [(grant(&mut app), &mut default), (lock.to_owned(), &mut app)] {
        uses_of(&id).iter().for_each(|line| assert!(!call(resp, line).starts_with('-'), "{line}"));
    }
}

#[test]
fn a_user_keeps_its_lease_when_its_permissions_are_reduced() {
    let server = Server::start(&[]);
    let id = grant(&mut user(&server, "app", "~* &* +@all"));
    let mut app = user(&server, "app", &format!("resetkeys {LIMITED}"));
    assert_eq!(call(&mut app, &format!("LEASE REVOKE {id}")), ":1");
}

#[test]
fn a_user_can_renew_and_revoke_while_the_memory_is_full() {
    let server = Server::start(&["--memory-max", "2mb"]);
    let mut app = user(&server, "app", LIMITED);
    let id = grant(&mut app);
    let mut fill = (0..100).map(|n| call(&mut app, &format!("SETRANGE app:{n} 100000 x")));
    assert!(fill.any(|reply| reply.starts_with("-OOM")));
    assert!(call(&mut app, &format!("LEASE KEEPALIVE {id}")).ends_with(":600000"));
    assert_eq!(call(&mut app, &format!("LEASE REVOKE {id}")), ":1");
}
