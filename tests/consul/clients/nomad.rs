//! Nomad, whose templates are rendered by the library of consul-template.

use std::fs;

use serde_json::json;
use tempfile::TempDir;

use super::deployment::{Deployment, token};
use crate::support::http::try_send;
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::{program, until};

const TEMPLATE: &str = r#"{{ key "app/greeting" }} {{ range ls "app" }}{{ .Key }}{{ end }}
{{- range service "web" }} {{ .Name }}@{{ .Node }}{{ end }} {{ datacenters }}"#;

mod programs {
    use super::*;

    #[test]
    fn nomad_runs_a_job_with_a_service_and_a_template() {
        let Some(program) = program("nomad", "nomad") else { return };
        let mut deployment = Deployment::start("~app* +catalog service~nomad* service~web");
        let (home, [http, rpc, serf]) = (TempDir::new().unwrap(), [(); 3].map(|()| free_address()));
        let port = |address: &str| address.rsplit(':').next().unwrap().parse::<u16>().unwrap();
        // An allowlist keeps Nomad away from Docker and from the metadata services of clouds.
        let options = json!({
            "driver.allowlist": "raw_exec",
            "fingerprint.denylist": "env_aws,env_azure,env_digitalocean,env_gce,vault",
            "fingerprint.allowlist": "arch,consul,cpu,host,memory,network,nomad,signal,storage",
        });
        let settings = json!({
            "data_dir": home.path(), "bind_addr": "127.0.0.1", "disable_update_check": true,
            "log_level": "warn",
            "ports": { "http": port(&http), "rpc": port(&rpc), "serf": port(&serf) },
            "advertise": { "http": http, "rpc": rpc, "serf": serf },
            "server": { "enabled": true, "bootstrap_expect": 1 },
            "client": {
                "enabled": true, "network_interface": "lo", "cpu_total_compute": 1000,
                "options": options,
            },
            "plugin": [{ "raw_exec": { "config": { "enabled": true } } }],
            "consul": {
                "address": deployment.address, "ssl": true, "token": token("app"),
                "ca_file": deployment.production.authority(),
            },
        });
        let (file, output) = (home.path().join("nomad.json"), home.path().join("output"));
        fs::write(&file, settings.to_string()).unwrap();
        let _nomad =
            Process::start(deployment.command(&program).args(["agent", "-config"]).arg(file));
        let call = |request: &str, body: &str| {
            let head = format!("{request} HTTP/1.0\r\n");
            until(request, || try_send(&http, &head, body).filter(|it| it.status == 200)).body
        };

        deployment.put("kv/app/greeting", "hello");
        let script =
            format!("for _ in $(seq 600); do cp local/out {}; sleep .1; done", output.display());
        let task = json!({
            "Name": "web", "Driver": "raw_exec",
            "Config": { "command": "/bin/sh", "args": ["-c", script] },
            "Templates": [
                { "EmbeddedTmpl": TEMPLATE, "DestPath": "local/out", "ChangeMode": "noop" },
            ],
            "Services": [{ "Name": "web", "Checks": [{
                "Type": "script", "Command": "/bin/true", "Interval": 1_000_000_000,
                "Timeout": 5_000_000_000_u64,
            }] }],
        });
        let job =
            json!({ "Job": { "ID": "web", "TaskGroups": [{ "Name": "web", "Tasks": [task] }] } });
        call("POST /v1/jobs", &job.to_string());
        let wait_for = |greeting: &str| {
            let text = format!("{greeting} greeting web@ip-127-0-0-1 [dc1]");
            until(&text, || fs::read_to_string(&output).ok().filter(|it| *it == text));
        };
        wait_for("hello");
        deployment.kill_leader();
        deployment.put("kv/app/greeting", "again");
        wait_for("again");
        call("DELETE /v1/job/web?purge=true", "");
        until("web is gone", || (deployment.get("catalog/service/web") == json!([])).then_some(()));
        until("the task is removed", || {
            call("PUT /v1/client/gc", "");
            fs::read_dir(home.path().join("alloc")).unwrap().next().is_none().then_some(())
        });
    }
}
