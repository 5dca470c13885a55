//! A client that was written from the specification alone, `kvorum_client.py`, against a cluster
//! that loses its leader.

use std::process::Command;

use crate::support::cluster::Cluster;
use crate::support::process::Process;

mod slow {
    use super::*;

    #[test]
    fn a_python_client_written_from_the_specification_survives_a_failover() {
        let mut cluster = Cluster::start(3);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/kvorum_client.py");
        let mut python = Process::start(Command::new("python3").args([script, &cluster.servers()]));
        // The script pauses halfway, until the leader has been killed.
        assert_eq!(python.line(), "half");
        cluster.kill(cluster.leader());
        python.send("killed\n");
        let output = python.output();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
