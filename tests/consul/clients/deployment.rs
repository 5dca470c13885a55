//! Three nodes with TLS and users, as `docs/production.md` describes them.

use std::env;
use std::process::Command;

use serde_json::Value;

use crate::support::cluster::Cluster;
use crate::support::ports::free_address;
use crate::support::process::{Process, Run as _};
use crate::support::production::Production;
use crate::support::{PATIENCE, until};

pub fn token(user: &str) -> String {
    format!("{user}:{}", Production::password(user))
}

pub struct Deployment {
    /// The Consul port of a follower. Consul's clients take only one address.
    pub address: String,
    cluster: Cluster,
    leader: usize,
    pub production: Production,
}

impl Deployment {
    /// Starts the nodes, and adds ACL rules to the user `app`.
    pub fn start(rules: &str) -> Deployment {
        let production = Production::default();
        let mut flags = production.node_flags();
        flags.push(format!("--quorum-timeout-ms={}", PATIENCE.as_millis()));
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        let mut cluster = Cluster::prepare(3, 0, &flags);
        let addresses = [(); 3].map(|()| free_address());
        for (id, address) in (1..).zip(&addresses) {
            cluster.start_node_with(id, &["--consul-listen", address]);
        }
        let leader = until("the nodes have a leader", || {
            let arguments = ["status", "--json", "--servers", &cluster.servers()];
            let output = production.command("default").args(arguments).run();
            let nodes: Vec<Value> = serde_json::from_slice(&output.stdout).ok()?;
            nodes.iter().find(|it| it["role"] == "leader")?["id"].as_u64()?.try_into().ok()
        });
        production.create_users(cluster.address(leader));
        production.run("admin", cluster.address(leader), &format!("user set app {rules}"));

        let address = addresses[leader % 3].clone();
        let deployment = Deployment { address, cluster, leader, production };
        // After a linearizable read, the follower has the users too.
        deployment.get("session/list");
        deployment
    }

    /// Does not wait for the election, so the next requests arrive during it.
    pub fn kill_leader(&mut self) {
        self.cluster.kill(self.leader);
    }

    /// Returns a command that connects as `app`, and inherits no proxy or Consul settings.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().envs([
            ("PATH", env::var("PATH").unwrap()),
            ("CHECKPOINT_DISABLE", "1".to_owned()),
            ("CONSUL_HTTP_ADDR", format!("https://{}", self.address)),
            ("CONSUL_HTTP_TOKEN", token("app")),
            ("CONSUL_CACERT", self.production.authority()),
        ]);
        command
    }

    /// Runs scripts of this directory through one failover.
    pub fn run_scripts<const N: usize>(mut self, commands: [&mut Command; N]) {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/consul/clients");
        let mut scripts = commands.map(|it| Process::start(it.current_dir(directory)));
        for script in &mut scripts {
            assert_eq!(script.line(), "ready for a failover");
        }
        self.kill_leader();
        for script in &mut scripts {
            script.send("\n");
        }
        for script in &mut scripts {
            assert_eq!(script.line(), "done");
        }
    }

    pub fn get(&self, path: &str) -> Value {
        serde_json::from_slice(&self.curl(path, &[])).unwrap()
    }

    pub fn put(&self, path: &str, body: &str) {
        self.curl(path, &["--request", "PUT", "--data-raw", body]);
    }

    /// Retries a request of `admin` until it succeeds.
    fn curl(&self, path: &str, arguments: &[&str]) -> Vec<u8> {
        let mut curl = self.command("curl");
        curl.args(["--fail", "--cacert", &self.production.authority()]);
        curl.args(["--oauth2-bearer", &token("admin")]);
        curl.args(arguments).arg(format!("https://{}/v1/{path}", self.address));
        until(path, || Some(curl.run()).filter(|it| it.status.success())).stdout
    }
}
