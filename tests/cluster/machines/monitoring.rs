//! The monitoring endpoint, the console and the audit log of a machine.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustix::process::{Signal, kill_process};
use serde_json::{Value as Json, json};

use super::{KEYS, assert_divided, fill};
use crate::support::http::{get, metric, try_get, try_send};
use crate::support::machines::Machines;
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::until;

/// Waits for a response with a status and a text, and returns its body.
#[track_caller]
fn expect(http: &str, path: &str, status: u16, text: &str) -> String {
    let answer = || try_get(http, path).filter(|it| it.status == status && it.body.contains(text));
    until(&format!("{path} returns {status} with {text}"), answer).body
}

#[test]
fn a_machine_with_another_secret_is_named_until_it_reloads_the_right_one() {
    let mut machines = Machines::prepare(3, "--groups 3");
    let (files, https) = (
        [1, 2, 3].map(|id| machines.data(id).with_extension("secret")),
        [(); 3].map(|()| free_address()),
    );
    let write = |id: usize, secret: &str| {
        fs::write(&files[id - 1], secret.repeat(8)).unwrap();
        fs::set_permissions(&files[id - 1], Permissions::from_mode(0o600)).unwrap();
    };
    for id in 1..=3 {
        write(id, "right");
        let (file, http) = (files[id - 1].display(), &https[id - 1]);
        machines.launch(id, &format!("--machine-secret-file {file} --http-listen {http}"));
    }
    let list = machines.settle();
    let leads = |id: &usize| list["machines"][id - 1]["leaders"] == json!([2]);
    let odd = (1..=3).find(leads).unwrap();
    let reload = |machines: &mut Machines, secret| {
        write(odd, secret);
        machines.process(odd).signal(Signal::HUP);
    };
    reload(&mut machines, "wrong");
    let finding = format!("the secret of machine {odd} differs");
    machines.wait_for("it is named", |list| list["warnings"].to_string().contains(&finding));
    expect(&https[odd % 3], "/metrics", 200, "kvorum_machine_placement_blocked 1");
    reload(&mut machines, "right");
    machines.wait_for("nothing is wrong", |list| list["warnings"] == json!([]));
}

#[test]
fn a_machine_that_its_cluster_secret_cuts_off_is_named() {
    let mut machines = Machines::start(3, "--groups 1");
    machines.terminate(3);
    // The running machines would reload a changed secret file.
    machines.secret_file.set_extension("wrong");
    fs::write(&machines.secret_file, "wrong".repeat(8)).unwrap();
    fs::set_permissions(&machines.secret_file, Permissions::from_mode(0o600)).unwrap();
    machines.launch(3, "");
    let finding = "the cluster secret of machine 3 differs";
    machines.wait_for("it is named", |list| list["warnings"].to_string().contains(finding));
    let mut add =
        Process::start(&mut machines.command(&format!("machine add {}", machines.entry(4))));
    add.stderr.wait_for(finding);
}

#[test]
fn a_frozen_holder_of_the_audit_logs_lock_blocks_no_member() {
    let mut machines = Machines::prepare(1, "--groups 2");
    let audit = machines.data(1).with_extension("audit");
    let holder = File::create(&audit).unwrap();
    holder.lock().unwrap();
    machines.run_machine(1, &format!("--audit-log-file {}", audit.display()));
    fill(&machines);
    until("the writes are logged", || {
        let text = fs::read_to_string(&audit).unwrap();
        (0..KEYS).all(|at| text.contains(&format!("\"key:{at}\""))).then_some(())
    });
}

mod programs {
    use super::*;

    #[test]
    fn one_endpoint_covers_members_that_run_hang_or_fail() {
        let http = free_address();
        let flags = format!("--groups 3 --http-listen {http} --shutdown-delay 30s");
        let mut machines = Machines::prepare(1, &flags);
        let taken = TcpListener::bind(&http).unwrap();
        machines.launch(1, "");
        machines.take(1).stderr.wait_for("--http-listen");
        assert!(!machines.data(1).exists());
        drop(taken);

        machines.launch(1, "");
        expect(&http, "/readyz", 200, "ok");
        assert_divided(&machines, 3);
        let metrics = expect(&http, "/metrics", 200, r#"_count{shard_group="3",group="write"}"#);
        assert!(metrics.contains(r#"kvorum_machine_state{machine="1",state="active"} 1"#));
        let file = machines.data(1).with_extension("metrics");
        fs::write(&file, metrics).unwrap();
        let mut promtool = Command::new("promtool");
        promtool.args(["check", "metrics"]).stdin(File::open(file).unwrap());
        assert!(promtool.status().unwrap().success());
        assert_eq!(get(&http, "/status.json?group=x").status, 400);
        assert_eq!(get(&http, "/status.json?group=9").status, 503);
        assert!(!expect(&http, "/readyz?group=1&verbose", 200, "group 1").contains("group 2"));
        expect(&http, "/status.json", 200, &format!(r#""http":"{http}""#));

        let root = machines.member(1, 1).unwrap();
        kill_process(root, Signal::STOP).unwrap();
        expect(&http, "/livez?verbose", 200, "group 1: the member does not respond");
        expect(&http, "/readyz", 503, "group 1: the member does not respond");
        let metrics = expect(&http, "/metrics", 200, r#"kvorum_has_leader{group="2"} 1"#);
        assert!(metrics.contains(r#"kvorum_machine_member_up{group="1"} 0"#));
        expect(&http, "/status.json?group=2", 200, &machines.address(1, 2));
        expect(&http, "/livez", 503, "group 1");

        let obstacle = machines.data(1).join("outvoted");
        fs::write(&obstacle, "a test").unwrap();
        kill_process(root, Signal::KILL).unwrap();
        expect(&http, "/livez?verbose", 200, "group 1: the member is not running");
        expect(&http, "/status.json", 503, r#""state":"active""#);
        fs::remove_file(obstacle).unwrap();
        expect(&http, "/readyz", 200, "ok");
        assert!(metric(&http, r#"kvorum_machine_member_restarts_total{group="1"}"#) >= Some(1.0));

        machines.process(1).signal(Signal::TERM);
        expect(&http, "/readyz", 503, "the machine is stopping");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_machine_is_ready_during_an_adoption_but_not_before_it_is_added() {
        let (mut machines, http) = (Machines::prepare(2, ""), [(); 3].map(|()| free_address()));
        let flags = [1, 2, 3].map(|id| {
            let (http, cluster) = (&http[id - 1], machines.spare_range(id));
            format!("--groups 2 --http-listen {http} --cluster-listen {cluster}")
        });
        (1..=2).for_each(|id| machines.launch(id, ""));
        fill(&machines);
        for (id, is_blocked) in [(1, 1), (2, 0)] {
            machines.terminate(id);
            machines.launch(id, &flags[id - 1]);
            expect(&http[0], "/metrics", 200, &format!("placement_blocked {is_blocked}"));
            expect(&http[id - 1], "/readyz", 200, "ok");
        }
        machines.settle();
        machines.launch(3, &flags[2]);
        expect(&http[2], "/readyz", 503, "kvorum machine add 3=");
        assert_eq!(get(&http[2], "/livez").status, 200);
        machines.run(&format!("machine add {}", machines.entry(3)));
        expect(&http[2], "/readyz?verbose", 200, "group 2: ok");
        expect(&http[0], "/status.json?group=2", 200, &format!("http://{}/?group=2", http[2]));
    }

    #[test]
    fn the_console_and_the_audit_log_cover_all_groups() {
        let (mut machines, console) = (Machines::prepare(1, "--groups 3"), free_address());
        let audit = machines.data(1).with_extension("audit");
        let flags = format!("--console-listen {console} --audit-log-file {}", audit.display());
        machines.run_machine(1, &flags);
        fill(&machines);
        let post = |name: &str, token: &str, body: Json| {
            let head = format!(
                "POST /api/{name} HTTP/1.1\r\nHost: {console}\r\nContent-Type: application/json\r\n\
                 Authorization: Bearer {token}\r\n"
            );
            let send = || try_send(&console, &head, &body.to_string());
            let answer = until(name, || send().filter(|it| it.status != 503));
            assert_eq!(answer.status, 200, "{name}: {}", answer.body);
            serde_json::from_str::<Json>(&answer.body).unwrap()
        };
        let login = post("login", "", json!({}));
        let call = |name, body| post(name, login["token"].as_str().unwrap(), body);
        let encode = |text| BASE64_STANDARD.encode(text);
        let preview = until("all groups respond", || {
            Some(call("preview", json!({ "pattern": encode("*") })))
                .filter(|it| it["missing"].is_null())
        });
        let set = call("command", json!({ "words": (["SET", "a", "1"].map(encode)) }));
        assert_eq!((&set["in_group"], &set["reply"]["status"]), (&json!(3), &json!("OK")));
        assert_eq!(call("key", json!({ "key": encode("a") }))["type"], "string");
        assert_eq!(call("delete", preview)["deleted"], KEYS);

        machines.terminate(1);
        let audit = fs::read_to_string(audit).unwrap();
        let groups =
            audit.lines().map(|it| serde_json::from_str::<Json>(it).unwrap()["group"].as_u64());
        assert_eq!(BTreeSet::from_iter(groups), [1, 2, 3].map(Some).into());
    }
}
