//! Two Vault servers that share a storage backend.

use std::fs;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::http::try_send;
use super::ports::free_address;
use super::process::Process;
use super::until;

/// A running Vault server.
pub struct Vault {
    pub address: String,
    process: Process,
    _home: TempDir,
}

impl Vault {
    fn start(program: &str, storage: &Value) -> Vault {
        let (address, home) = (free_address(), TempDir::new().unwrap());
        let settings = json!({
            "storage": storage,
            "listener": { "tcp": { "address": address, "tls_disable": true } },
            "api_addr": format!("http://{address}"),
            "disable_clustering": true,
            "disable_mlock": true,
        });
        let file = home.path().join("vault.json");
        fs::write(&file, settings.to_string()).unwrap();
        let mut command = Command::new(program);
        command.env_clear().env("CHECKPOINT_DISABLE", "1").env("HOME", home.path());
        let process = Process::start(command.args(["server", "-config"]).arg(file));
        Vault { address, process, _home: home }
    }

    /// Retries a request until it succeeds, which for most needs an active server.
    fn call(&self, token: &str, method: &str, path: &str, body: &str) -> Value {
        // HTTP/1.0 keeps Vault from sending chunks.
        let head = format!("{method} /v1/{path} HTTP/1.0\r\nX-Vault-Token: {token}\r\n");
        let answer =
            until(path, || try_send(&self.address, &head, body).filter(|it| it.status < 300));
        serde_json::from_str(&answer.body).unwrap_or_default()
    }
}

/// Starts an active server and a standby, and stores a secret after `fault`. Then stops the active
/// server, and returns the standby once it serves the secret.
pub fn check_takeover(program: &str, storage: &Value, fault: impl FnOnce()) -> Vault {
    let [mut active, standby] = [(); 2].map(|()| Vault::start(program, storage));
    let keys = active.call("", "PUT", "sys/init", r#"{"secret_shares":1,"secret_threshold":1}"#);
    let token = keys["root_token"].as_str().unwrap();
    let unseal = json!({ "key": keys["keys"][0] }).to_string();
    active.call(token, "PUT", "sys/unseal", &unseal);
    active.call(token, "PUT", "sys/mounts/kv", r#"{"type":"kv"}"#);
    standby.call(token, "PUT", "sys/unseal", &unseal);

    fault();
    active.call(token, "PUT", "kv/database", r#"{"password":"secret"}"#);
    active.process.stop(Signal::INT);
    assert_eq!(standby.call(token, "GET", "kv/database", "")["data"]["password"], "secret");
    standby
}
