//! Unmodified Consul clients, on three nodes in a production setup whose leader is killed.
//!
//! Each script in this directory reads Consul's environment variables. It prints `ready for a
//! failover`, waits for a line while the leader is killed, and finally prints `done`.

mod command_line;
mod deployment;
mod nomad;
mod programs;
mod shared_store;

use std::env;
use std::path::PathBuf;

use self::deployment::Deployment;

#[test]
fn py_consul_and_the_node_library() {
    let programs = env::var_os("TEST_PROGRAMS").expect("tests/environment is sourced");
    let libraries = PathBuf::from(programs).join("consul-clients");
    let deployment = Deployment::start("~python/* ~node/* +catalog");
    let [mut python, mut node] = ["python3", "node"].map(|it| deployment.command(it));
    deployment.run_scripts([
        python.arg("client.py").env("PYTHONPATH", &libraries),
        node.arg("client.js").env("NODE_PATH", libraries.join("node_modules")),
    ]);
}
