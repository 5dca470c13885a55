//! libmemcached's command-line tools.

use std::process::Command;

use super::{Library, check_on_cluster, check_with_credentials};
use crate::harness::cluster;
use crate::support::process::Run as _;

mod programs {
    use super::*;

    #[test]
    fn memccapable_passes_at_the_leader_and_at_a_follower() {
        let (cluster, addresses) = cluster(&[]);
        let leader = cluster.leader();
        for address in [&addresses[leader - 1], &addresses[leader % 3]] {
            let (host, port) = address.rsplit_once(':').unwrap();
            let arguments = ["-v", "-t", "20", "-h", host, "-p", port];
            let output = Command::new("memccapable").args(arguments).run();
            assert!(output.stdout.ends_with(b"All tests passed\n"), "{output:?}");
        }
    }

    #[test]
    fn the_other_tools_work_in_both_protocols() {
        let tools = |name| Library { interpreter: "bash", script: "client.sh", name };
        check_on_cluster(&[tools("tools-text")]);
        check_with_credentials("optional", &[tools("tools-binary")]);
    }
}
