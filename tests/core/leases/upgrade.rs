//! Leases under cluster version 3, and their upgrade to version 4.

use crate::support::replica::Replica;

#[test]
fn entries_of_version_3_replay_as_released() {
    let mut replica = Replica::at_version(3);
    let first = replica.grant("LOCK k 60000 first");
    replica.time_ms += 50_000;
    replica.raise(3);
    replica.call("SET k detached");
    assert!(replica.call(&format!("LEASE INFO {first}")).contains("left-ms :60000"));
    assert!(replica.call("ACL RUN default LEASE GRANT 1000").contains("does not run on the state"));
    assert_eq!(replica.call(&format!("LEASE REVOKE {first}")), ":1");
    assert_eq!(replica.call("EXISTS k"), ":1");
    replica.grant("LOCK other 60000 first");
    replica.call("SWAPDB 0 1");
    assert_eq!(replica.call("EXISTS other"), ":0");
}

#[test]
fn a_lock_of_version_3_keeps_its_time_and_gets_the_new_rules() {
    let mut replica = Replica::at_version(3);
    let first = replica.grant("LOCK k 60000 first");
    replica.grant("LOCK k 60000 second");
    replica.call(&format!("LEASE SET {first} also v"));
    replica.time_ms += 3_600_000;
    replica.raise(3);
    replica.raise(4);
    assert!(replica.call(&format!("LEASE INFO {first}")).contains("left-ms :60000"));
    replica.call("APPEND k more");
    replica.call("SWAPDB 0 1");
    assert_eq!(replica.call("GET k"), "$9 firstmore");
    assert_eq!(replica.call(&format!("LEASE REVOKE {first}")), ":1");
    assert_eq!(replica.call("GET k"), "$6 second");
}

#[test]
fn key_permissions_decide_for_a_lease_of_version_3() {
    let mut replica = Replica::at_version(3);
    replica.call("ACL SETUSER app on nopass ~app:* +@all -@admin");
    let [own, mixed] = ["app:1", "app:2 v other"].map(|keys| {
        let id = replica.grant("LEASE GRANT 60000");
        assert_eq!(replica.call(&format!("LEASE SET {id} {keys} v")), "+OK");
        id
    });
    let [holder, waiter] = [(); 2].map(|()| replica.grant("LOCK job 60000 v"));
    replica.raise(4);
    for id in [own, mixed, holder, waiter] {
        for command in ["KEEPALIVE", "INFO", "REVOKE"] {
            let reply = replica.call(&format!("ACL RUN app LEASE {command} {id}"));
            assert_eq!(reply.starts_with("-NOPERM"), id != own, "{command} {id}: {reply}");
        }
    }
}
