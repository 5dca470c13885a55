//! The `consul` command, which also stands for Go's library.

use std::process::Command;

use super::deployment::Deployment;
use crate::support::process::{Process, Run as _, output_of};
use crate::support::{program, until};

struct Shell {
    program: String,
    deployment: Deployment,
}

impl Shell {
    fn consul(&self, line: &str) -> Command {
        let mut command = self.deployment.command(&self.program);
        command.args(line.split(' '));
        command
    }

    /// Returns the output of a successful command, with single spaces between its words.
    #[track_caller]
    fn run(&self, line: &str) -> String {
        output_of(&mut self.consul(line)).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    fn fails(&self, line: &str, message: &str) {
        let output = self.consul(line).run();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains(message), "{line}: {printed}");
    }

    fn start(&self, line: &str) -> Process {
        Process::start(&mut self.consul(line))
    }
}

fn check_keys(shell: &Shell) {
    shell.run("kv put -flags=42 app/config/color red");
    shell.run("kv put app/config/sizes/small 1");
    assert_eq!(shell.run("kv get -keys app/config/"), "app/config/color app/config/sizes/");
    shell.fails("kv put -cas -modify-index=1 app/config/color blue", "CAS failed");
    shell.fails("kv put other 1", "403 (Permission denied");
    shell.fails("kv get -token=app:wrong app/config/color", "403");

    let exported = shell.run("kv export app/");
    assert!(exported.contains(r#""flags": 42"#), "{exported}");
    shell.run("kv delete -recurse app/");
    shell.fails("kv get app/config/color", "No key exists");
    output_of(shell.consul("kv import").arg(&exported));
    assert_eq!(shell.run("kv export app/"), exported);
}

fn check_catalog(shell: &Shell) {
    assert_eq!(shell.run("members").matches("alive server").count(), 3);
    assert_eq!(shell.run("operator raft list-peers").matches("follower").count(), 2);
    assert_eq!(shell.run("catalog datacenters"), "dc1");
    shell.run("services register -name=web -tag=v1");
    assert_eq!(shell.run("catalog services -tags"), "web v1");
    assert!(shell.run("catalog nodes -service=web").contains("ip-127-0-0-1"));
}

mod programs {
    use super::*;

    #[test]
    fn keys_services_watches_and_locks_survive_a_failover() {
        let Some(program) = program("consul", "consul") else { return };
        let mut shell = Shell { program, deployment: Deployment::start("~app/* +catalog") };
        check_keys(&shell);
        check_catalog(&shell);
        assert!(shell.run("info").contains("known_servers = 3"));
        assert_eq!(shell.run("lock -n=2 app/semaphore echo held"), "held");

        let mut keys = shell.start("watch -type=keyprefix -prefix=app/config/ cat");
        let mut instances = shell.start("watch -type=service -service=web -passingonly=true cat");
        assert!(keys.line().contains("app/config/color"));
        assert!(instances.line().contains(r#""Service":"web""#));
        let mut holder = shell.start("lock -pass-stdin app/job cat");
        holder.send("held\n");
        assert_eq!(holder.line(), "held");
        let mut waiter = shell.start("lock app/job echo next");
        until("both have sessions", || shell.deployment.get("session/list").get(1).map(drop));

        shell.deployment.kill_leader();
        shell.run("kv put app/config/shape round");
        assert!(keys.line().contains("app/config/shape"));
        shell.run("maint -enable -service=web -reason=upgrade");
        assert_eq!(instances.line(), "[]");
        assert_eq!(shell.run("maint"), "Service: ID: web Reason: upgrade");
        shell.run("maint -disable -service=web");
        assert!(instances.line().contains(r#""Service":"web""#));
        shell.run("services deregister -id=web");
        assert_eq!(instances.line(), "[]");

        assert!(holder.is_running() && !waiter.stdout.has_line());
        holder.close_stdin();
        assert_eq!(waiter.line(), "next");
    }
}
