//! What a comparison with Redis cannot show: time, events, versions and limits.

use kvorum_collections::ElementLimits;
use kvorum_collections::stream::NAME_BYTES_MAX;
use kvorum_commands::keyspace::Keyspace;
use kvorum_protocol::cluster_version::RELEASE_0_1_4;

use super::shown;
use crate::node::Node;
use crate::resp_support::read_reply;
use crate::types::with_long;
use crate::words;

fn ask(node: &mut Node, time_ms: u64, command: &str) -> String {
    shown(&read_reply(&node.ask(time_ms, &words(command))).unwrap().0)
}

/// Returns whether the last command has given the key `s` a new version.
fn has_changed(node: &Node) -> bool {
    node.model.find(b"s").is_some_and(|found| found.version == node.model.version)
}

#[test]
fn ids_and_idle_times_come_from_log_time() {
    let mut node = Node::new();
    for (time_ms, command, reply) in [
        (100, "XADD s * f 1", "'100-0'"),
        (100, "XADD s * f 2", "'100-1'"),
        (100, "XADD s 150-18446744073709551615 f 3", "'150-18446744073709551615'"),
        (120, "XADD s * f 4", "'151-0'"),
        (120, "XGROUP CREATE s g 0", "OK"),
        (200, "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s >", "[['s' [['100-0' ['f' '1']]]]]"),
        (230, "XPENDING s g IDLE 30 - + 9", "[['100-0' 'c' 30 1]]"),
        (230, "XCLAIM s g d 31 100-0 JUSTID", "[]"),
        (231, "XAUTOCLAIM s g d 31 -", "['0-0' [['100-0' ['f' '1']]] []]"),
        (240, "XPENDING s g - + 9", "[['100-0' 'd' 9 2]]"),
        (250, "XCLAIM s g d 0 100-0 IDLE 70 JUSTID", "['100-0']"),
        (260, "XPENDING s g - + 9", "[['100-0' 'd' 80 2]]"),
        (260, "XGROUP DELCONSUMER s g c", "0"),
        (270, "XINFO CONSUMERS s g", "[['name' 'd' 'pending' 1 'idle' 20 'inactive' 20]]"),
        (270, "XREAD BLOCK 0 STREAMS s $", "Null"),
        (270, "XREAD BLOCK -1 STREAMS s $", "ERR timeout is negative"),
        (270, "XREAD BLOCK 9223372036854775807 STREAMS s $", "ERR timeout is out of range"),
    ] {
        assert_eq!(ask(&mut node, time_ms, command), reply, "{command}");
    }
}

/// The events are those of Redis 8.
#[test]
fn only_changes_give_events_and_versions() {
    let mut node = Node::new();
    for (time_ms, command, is_change, events) in [
        (0, "XADD s NOMKSTREAM 1 f v", false, ""),
        (0, "XGROUP CREATE s g 0 MKSTREAM", true, "xgroup-create"),
        (0, "XREADGROUP GROUP g c STREAMS s >", true, "xgroup-createconsumer"),
        (999, "XREADGROUP GROUP g c STREAMS s >", false, ""),
        (999, "XAUTOCLAIM s g c 0 -", false, ""),
        (1000, "XREADGROUP GROUP g c STREAMS s >", true, ""),
        (1000, "XADD s 1 f v", true, "xadd"),
        (1000, "XADD s MAXLEN 1 2 f v", true, "xadd xtrim"),
        (1000, "XADD s 3 f v", true, "xadd"),
        (1000, "XTRIM s MAXLEN ~ 1", false, ""),
        (1000, "XREADGROUP GROUP g d STREAMS s none > >", false, ""),
        (1000, "XREADGROUP GROUP g d STREAMS s s > >", true, "xgroup-createconsumer"),
        (1000, "XCLAIM s g e 0 2", true, "xgroup-createconsumer"),
        (1000, "XACK s g 1", false, ""),
        (1000, "XDEL s 1", false, ""),
        (1000, "XDELEX s DELREF IDS 1 1", false, ""),
        (1000, "XDELEX s ACKED IDS 1 2", false, ""),
        (1000, "XACKDEL s g IDS 1 2", true, "xdel"),
        (1000, "XTRIM s MAXLEN 0", true, "xtrim"),
        (1000, "XACK s g 3", true, ""),
        (1000, "XSETID s 9", true, "xsetid"),
        (1000, "XGROUP SETID s g $", true, "xgroup-setid"),
        (1000, "XGROUP CREATECONSUMER s g c", false, ""),
        (1000, "XGROUP DELCONSUMER s g c", true, "xgroup-delconsumer"),
        (1000, "XGROUP DESTROY s g", true, "xgroup-destroy"),
    ] {
        ask(&mut node, time_ms, command);
        let emitted = std::mem::take(&mut node.model.events).join(" ").replace(":s", "");
        assert_eq!((has_changed(&node), &*emitted), (is_change, events), "{command}");
    }
}

#[test]
fn permissions_find_the_keys_after_options_that_look_like_the_keyword() {
    let command = "COMMAND GETKEYS XREADGROUP COUNT 1 GROUP streams streams STREAMS a streams > >";
    assert_eq!(ask(&mut Node::new(), 0, command), "['a' 'streams']");
}

#[test]
fn a_command_over_a_limit_changes_nothing() {
    let mut node = Node::new();
    // One argument cannot reach the limit of an entry under the newest version.
    node.model.cluster_version = RELEASE_0_1_4;
    let entry_bytes_max = ElementLimits::of(RELEASE_0_1_4).record;
    node.ask(0, &with_long("XADD s 1 f #", entry_bytes_max - 9));
    ask(&mut node, 0, "XGROUP CREATE s g 0");
    for (command, len, error) in [
        ("XADD s 2 f #", entry_bytes_max - 8, "stream entry"),
        ("XGROUP CREATE s # 0", NAME_BYTES_MAX + 1, "group or consumer name"),
        ("XGROUP CREATECONSUMER s g #", NAME_BYTES_MAX + 1, "group or consumer name"),
        ("XREADGROUP GROUP g # STREAMS s >", NAME_BYTES_MAX + 1, "group or consumer name"),
        ("XAUTOCLAIM s g # 0 -", NAME_BYTES_MAX + 1, "group or consumer name"),
        ("XREADGROUP GROUP g c STREAMS s s s s s > 0 0 0 0", 0, "the reply"),
        ("XCLAIM s g c 0 1 1 1 1 1 FORCE", 0, "the reply"),
    ] {
        let reply = node.ask(0, &with_long(command, len));
        assert!(
            reply.starts_with(format!("-ERR {error} is over the limit").as_bytes()),
            "{command}"
        );
        assert!(!has_changed(&node), "{command}");
    }
}

#[test]
fn lookups_in_groups_are_bounded() {
    let mut node = Node::new();
    for number in 1..=4200 {
        ask(&mut node, 0, &format!("XADD s {number} f v"));
        ask(&mut node, 0, &format!("XGROUP CREATE s {number} 0"));
    }
    let delete = format!("XDELEX s DELREF IDS 4200{}", " 1".repeat(4200));
    for command in ["XTRIM s MAXLEN 0 DELREF", "XADD s DELREF MAXLEN 0 * f v", &delete] {
        assert!(ask(&mut node, 0, command).contains("over the limit of 16777216 elements"));
        assert!(!has_changed(&node));
    }
}

#[test]
fn a_claim_removes_trimmed_pending_ids_only_if_there_are_many() {
    for (trimmed, pending) in [(128, 129), (129, 1)] {
        let mut node = Node::new();
        (1..=trimmed + 1).for_each(|id| drop(ask(&mut node, 0, &format!("XADD s {id} f v"))));
        for command in
            ["XGROUP CREATE s g 0", "XREADGROUP GROUP g a STREAMS s >", "XTRIM s MAXLEN 1"]
        {
            ask(&mut node, 0, command);
        }
        let claimed = ask(&mut node, 10, "XREADGROUP GROUP g b CLAIM 5 STREAMS s >");
        assert!(claimed.contains(&format!("'{}-0'", trimmed + 1)), "{claimed}");
        let summary = ask(&mut node, 10, "XPENDING s g");
        assert!(summary.starts_with(&format!("[{pending} ")), "{summary}");
    }
}
