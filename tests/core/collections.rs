//! Cases in which collections meet locks, leases, the memory limit and the reply limit.

use kvorum_commands::MemoryNeed;
use kvorum_protocol::Op;
use kvorum_protocol::cluster_version::{COLLECTIONS, HARDENED, STREAMS};
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::limits::REPLY_BYTES_MAX;

use crate::support::replica::Replica;

/// A snapshot does not record freed locks, so the entry that frees one must pass it on.
#[test]
fn any_entry_passes_on_a_lock_that_field_expiry_frees() {
    let mut replica = Replica::at_version(COLLECTIONS);
    assert_eq!(replica.call("HSETEX k PX 100 FIELDS 1 f v"), ":1");
    assert!(replica.call("LOCK k 5000 waiter").ends_with(" :0"));
    replica.time_ms += 100;
    replica.apply(Op::OpenSession { window: 1 });
    assert_eq!(replica.state.get(b"k").map(|(_, value)| value), Some(&b"waiter"[..]));
}

#[test]
fn a_script_that_changes_elements_keeps_the_lease() {
    let mut replica = Replica::at_version(COLLECTIONS);
    let lease = replica.grant("LEASE GRANT 5000");
    assert_eq!(replica.call("HSET h a 1"), ":1");
    assert_eq!(replica.call(&format!("LEASE ATTACH {lease} h")), ":1");
    assert_eq!(replica.call("EVAL return(redis.call('HSET','h','b',2)) 0"), ":1");
    assert_eq!(replica.call("HLEN h"), ":2");
    assert_eq!(replica.call(&format!("LEASE REVOKE {lease}")), ":1");
    assert_eq!(replica.call("EXISTS h"), ":0");
}

#[test]
fn a_command_needs_no_memory_under_a_version_that_lacks_it() {
    let mut bytes = Vec::new();
    Call::encode(0, ["HSET", "h", "f", "v"].map(str::as_bytes).into_iter(), &mut bytes);
    let op = Op::Call(Call::written(&bytes));
    assert_eq!(MemoryNeed::of(&op, HARDENED, None), MemoryNeed::None);
    assert_eq!(MemoryNeed::of(&op, COLLECTIONS, None), MemoryNeed::Always);
}

/// A page of SCAN differs between nodes, so it must not decide whether a later pop fits.
#[test]
fn a_scan_does_not_use_up_the_reply_limit_of_a_transaction() {
    let mut replica = Replica::at_version(COLLECTIONS);
    replica.call(&format!("SET {} v", "k".repeat(10_000)));
    replica.call(&format!("SETRANGE half {} x", REPLY_BYTES_MAX / 2 - 1000));
    replica.call("RPUSH list element");
    while replica.state.store.needs_maintenance() {
        replica.state.store.do_maintenance();
    }
    let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
    for line in ["GET half", "GET half", "SCAN 0 COUNT 100000", "LPOP list"] {
        builder.call(0, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    }
    builder.encode(&mut bytes);
    replica.apply(Op::Transaction(Transaction::decode(&bytes).unwrap()));
    assert!(replica.state.reply.len() > REPLY_BYTES_MAX, "the page is complete");
    assert!(replica.state.reply.ends_with(b"$7\r\nelement\r\n"));
}

#[test]
fn stream_commands_start_with_their_cluster_version() {
    let mut replica = Replica::at_version(COLLECTIONS);
    assert!(replica.call("XADD s 1 f v").starts_with("-ERR unknown command"));
    replica.raise(STREAMS);
    assert_eq!(replica.call("XADD s 1 f v"), "$3 1-0");
}

#[test]
fn a_script_gets_the_reply_of_xread_in_its_resp_version() {
    let mut replica = Replica::at_version(STREAMS);
    replica.call("XADD s 1 f v");
    let read = "redis.call('XREAD','STREAMS','s','s',0,0)";
    assert_eq!(replica.call(&format!("EVAL return({read}[2][2][1][1]) 0")), "$3 1-0");
    assert_eq!(
        replica.call(&format!("EVAL redis.setresp(3)return({read}.map.s[1][1]) 0")),
        "$3 1-0"
    );
}

#[test]
fn a_script_that_exceeds_its_steps_leaves_a_stream_unchanged() {
    let mut replica = Replica::at_version(STREAMS);
    replica.call("XADD s 1 f v");
    replica.call("XGROUP CREATE s g 0");
    let before = replica.call("XINFO STREAM s FULL");
    let script = "redis.call('XADD','s','*','f','v')\
        redis.call('XREADGROUP','GROUP','g','c','STREAMS','s','>')string.rep('x',2^40)";
    assert!(replica.call(&format!("EVAL {script} 0")).starts_with('-'));
    assert_eq!(replica.call("XINFO STREAM s FULL"), before);
}
