//! Libraries for Redis in Python and Node.js, unmodified, most of them while the leader is killed.
//! `tests/install --all` installs them.

use std::process::Command;

use crate::support::cluster::Cluster;
use crate::support::process::{Process, Run as _};
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

/// The interpreters, and the file extensions of their scripts.
const LANGUAGES: [(&str, &str); 2] = [("python3", "py"), ("node", "js")];

/// One phase of a script, at a node.
fn script((program, ending): (&str, &str), phase: &str, address: &str) -> Command {
    let script = format!("{}/tests/cluster/redis_libraries.{ending}", env!("CARGO_MANIFEST_DIR"));
    let (_, port) = address.rsplit_once(':').unwrap();
    let mut command = Command::new(program);
    command.args([&script, phase, port]);
    command
}

fn run_all(phase: &str, address: &str) {
    for language in LANGUAGES {
        let output = script(language, phase, address).run();
        let printed = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{phase}: {}", String::from_utf8_lossy(&printed));
    }
}

mod programs {
    use super::*;

    #[test]
    fn locks_rate_limits_and_caches_survive_a_failover() {
        let mut cluster = Cluster::start(3);
        let leader = cluster.leader();
        run_all("before", cluster.address(leader));
        cluster.kill(leader);
        run_all("after", cluster.address(cluster.leader()));
    }

    #[test]
    fn client_side_caches_stay_consistent_across_a_failover() {
        for language in LANGUAGES {
            let mut cluster = Cluster::start(3);
            let follower = cluster.followers()[0];
            let mut command = script(language, "cache", cluster.address(follower));
            let mut reader = Process::start(&mut command);
            for number in 0..20 {
                if number == 10 {
                    // On a busy machine, the reader's node may have won an election meanwhile.
                    let leader = until("another node leads", || {
                        let leader = cluster.leader();
                        if leader == follower {
                            cluster.text(leader).ask("TRANSFER");
                        }
                        (leader != follower).then_some(leader)
                    });
                    cluster.kill(leader);
                }
                let value = number.to_string();
                let mut writer = Resp::connect(cluster.address(cluster.leader()));
                assert_eq!(writer.ask(&["SET", "copy", &value]), ["+OK "]);
                reader.send(format!("{value}\n"));
                assert_eq!(reader.line(), value, "{}", language.0);
            }
            reader.close_stdin();
            assert!(reader.wait().success());
        }
    }

    #[test]
    fn libraries_that_need_collections_work_as_documented() {
        let server = Server::start(&[]);
        let (_, port) = server.address().rsplit_once(':').unwrap();
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/collection_libraries.py");
        let output = Command::new("python3").args([script, port]).run();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    #[test]
    fn a_langgraph_agent_resumes_from_its_last_checkpoint_after_a_failover() {
        let agent = |address: &str| {
            let mut command = Command::new("python3");
            command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/langgraph_agent.py"));
            Process::start(
                command.arg(format!("redis://{address}")).env("LANGSMITH_TRACING", "false"),
            )
        };
        let answer = |agent: &mut Process, message: &str| {
            agent.send(message);
            agent.line()
        };
        let mut cluster = Cluster::start(3);
        let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
        let mut first = agent(cluster.address(follower));
        assert_eq!(answer(&mut first, "a\n"), "aA 3");
        cluster.kill(leader);
        assert_eq!(answer(&mut first, "b\n"), "aAbB 6");
        cluster.start_node(leader);
        assert_eq!(answer(&mut agent(cluster.address(leader)), "c\n"), "aAbBcC 9");
    }
}
