//! Pipelines of endless scripts: the members and other clients are served between two of them.

use crate::support::cluster::Cluster;
use crate::support::resp::Resp;
use crate::support::until;

const SCRIPTS: usize = 60;

mod slow {
    use super::*;

    /// An answer that shows some of the scripts done, and not all, was given between two of them.
    #[test]
    fn a_node_answers_between_the_scripts_of_one_pipeline() {
        let cluster = Cluster::start_with(1, 1, &["--quorum-timeout-ms", "60000"]);
        let mut admin = Resp::connect(cluster.address(cluster.leader()));
        assert_eq!(admin.ask(&["CONFIG", "SET", "script-steps-max", "5000000"]), ["+OK "]);
        for (id, name) in [(cluster.leader(), "EVAL"), (1, "EVAL_RO"), (2, "EVAL_RO")] {
            cluster.wait_until_applied(&[1, 2]);
            let command = format!(
                "*3\r\n${}\r\n{name}\r\n$17\r\nwhile true do end\r\n$1\r\n0\r\n",
                name.len()
            );
            let (mut client, mut other) = (cluster.node(id).raw(), cluster.text(id));
            client.send(command.repeat(SCRIPTS).as_bytes());
            let (mut ended, mut answers_between) = (0, 0);
            until("all scripts have ended", || {
                assert_eq!(other.ask("PING"), "PONG");
                while client.has_reply() {
                    assert!(
                        client.line().unwrap().starts_with("-ERR the script is over the limits")
                    );
                    ended += 1;
                }
                answers_between += usize::from((1..SCRIPTS).contains(&ended));
                (ended == SCRIPTS).then_some(())
            });
            assert!(answers_between > 1, "{name} at node {id}");
        }
    }
}
