//! Unmodified programs that use etcd, on three nodes whose leader is killed.

mod kubeadm;
mod kubernetes;
mod libraries;
mod services;

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::support::process::Run as _;

/// Returns a `curl` command that ignores proxy settings.
fn curl() -> Command {
    let mut command = Command::new("curl");
    command.args(["--silent", "--noproxy", "*"]).stdin(Stdio::null());
    command
}

/// Sends a request. Returns the status, which is 0 without a response, and the body if it is JSON.
fn request(curl: &mut Command) -> (u16, Value) {
    let output = curl.args(["--write-out", "\n%{http_code}"]).run();
    let text = String::from_utf8_lossy(&output.stdout);
    let (body, status) = text.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), serde_json::from_str(body).unwrap_or_default())
}
