//! The results of entries that stored logs of earlier cluster versions may hold.

use kvorum_commands::acl::{EtcdUse, User};
use kvorum_etcd::Write;
use kvorum_etcd::messages::PutRequest;
use kvorum_protocol::Op;
use kvorum_protocol::cluster_version::{RELEASE_0_1_3, RELEASE_0_1_4, SHARDS};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::USERS;

use crate::support::replica::Replica;

#[test]
fn version_9_stores_no_document_or_bloom_filter() {
    let mut old = Replica::at_version(RELEASE_0_1_3);
    assert!(old.call("EVAL redis.call('JSON.GET','k') 0").contains("Unknown"));
    for line in ["JSON.SET k $ 1", "BF.ADD k a", "CONVERT k JSON", "ACL SETUSER ada +@json"] {
        assert!(old.call(line).starts_with('-'), "{line}");
    }
    let mut new = Replica::at_version(RELEASE_0_1_4);
    assert_eq!(new.call("JSON.SET k $ 1"), "+OK");
    new.call("DUMP k");
    let reply = new.state.reply.clone();
    let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    let mut restore = Vec::new();
    let words = [&b"RESTORE"[..], b"copy", b"0", &reply[start..reply.len() - 2]];
    Call::encode(0, words.into_iter(), &mut restore);
    for (replica, keys) in [(&mut old, 0), (&mut new, 2)] {
        replica.apply(Op::Call(Call::written(&restore)));
        assert_eq!(replica.state.store.keys(), keys);
    }
}

#[test]
fn version_10_allows_no_node_local_command_in_a_script() {
    let mut replica = Replica::at_version(RELEASE_0_1_4);
    for call in ["INFO server", "WAIT 1 0", "WAITAOF 1 0 0", "CLUSTER KEYSLOT foo"] {
        let reply = replica.call(&format!("EVAL return(redis.call(unpack(ARGV))) 0 {call}"));
        assert!(reply.contains("not allowed"), "{call}: {reply}");
    }
}

#[test]
fn the_first_change_of_the_default_user_ends_its_etcd_access_before_version_9() {
    for (version, keeps_access) in [(SHARDS, false), (RELEASE_0_1_3, true)] {
        let mut replica = Replica::at_version(version);
        assert_eq!(replica.call("ACL SETUSER default -flushall"), "+OK");
        let user = User::parse(replica.state.store.item(USERS, b"default").unwrap().value());
        assert_eq!(user.etcd().permit_all(EtcdUse::Write), keeps_access, "{version}");
    }
}

#[test]
fn an_etcd_request_has_the_default_limit_before_version_9() {
    let value = vec![b'v'; 4_000_000].into();
    let write = Write::Put(PutRequest { key: "k".into(), value, ..PutRequest::default() });
    for (version, is_stored) in [(SHARDS, false), (RELEASE_0_1_3, true)] {
        let mut replica = Replica::at_version(version);
        replica.apply(write.command(&mut Vec::new()).op);
        assert_eq!(replica.state.store.etcd.is_used(), is_stored, "{version}");
    }
}
