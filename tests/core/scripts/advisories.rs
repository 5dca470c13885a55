//! The scripts behind Redis's security advisories, under every cluster version that runs scripts.

use kvorum_protocol::cluster_version::{COMMANDS, NEWEST};

use super::node::Node;

/// CVE-2025-46817. Lua's range check relies on signed wrap-around.
#[test]
fn unpack_refuses_a_range_that_overflows() {
    for version in COMMANDS..=NEWEST {
        let mut node = Node::of_version(version, 1);
        for range in ["0, 2^31 - 1", "-2, 2^31 - 1", "-2^31, 2^31 - 1", "-2^31, -2"] {
            let reply = node.say(&["EVAL", &format!("return {{unpack({{'a'}}, {range})}}"), "0"]);
            assert!(reply.contains("too many results to unpack"), "{range}: {reply}");
        }
    }
}
