//! `kvorum import` of a running Consul and of its export.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Shutdown, TcpListener};
use std::process::Command;

use serde_json::{Value, json};

use crate::harness::{Api, Consul, node};
use crate::support::certificates::Certificates;
use crate::support::process::Run as _;
use crate::support::program;
use crate::support::server::{Server, kvorum};
use crate::tools::{check, redis, run};

#[track_caller]
fn import(target: &Server, source: &str, code: i32, parts: &[&str]) -> String {
    run(target, &format!("import --from consul://{source}"), code, parts)
}

fn keys(api: &Api, prefix: &str) -> Vec<[Value; 3]> {
    let all = api.get(&format!("kv/{prefix}?recurse")).json();
    let fields = |it: &Value| ["Key", "Value", "Flags"].map(|name| it[name].clone());
    all.as_array().unwrap().iter().map(fields).collect()
}

/// Returns the address of a server that sends each response once, to a client with a token.
fn mock(responses: &[&'static str]) -> String {
    let (listener, responses) = (TcpListener::bind("127.0.0.1:0").unwrap(), responses.to_vec());
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for (response, mut stream) in responses.iter().zip(listener.incoming().map(Result::unwrap))
        {
            let mut lines = BufReader::new(&stream).lines();
            assert!(lines.any(|it| it.unwrap() == "X-Consul-Token: secret"));
            write!(stream, "HTTP/1.0 {}", response.replace('|', "\r\n")).unwrap();
            _ = stream.shutdown(Shutdown::Write);
            _ = io::copy(&mut stream, &mut io::sink());
        }
    });
    address
}

#[test]
fn an_incomplete_response_imports_nothing() {
    let (target, ours) = node(&[]);
    let token = r#"200||{"Policies":[{"ID":"00000000-0000-0000-0000-000000000001"}]}"#;
    let (list, sessions) = (r#"200|X-Consul-Index: 5||["a","b"]"#, "200||[]");
    let one = r#"200||{"Results":[{"KV":{"Key":"a","Flags":0,"Value":null}}]}"#;
    let denied = r#"409||{"Errors":[{"OpIndex":1,"What":"Permission denied"}]}"#;
    let deleted = r#"409||{"Errors":[{"OpIndex":1,"What":"key \"b\" doesn't exist"}]}"#;
    for (responses, code, part) in [
        (&["403||unknown token secret"][..], 1, "CONSUL_HTTP_TOKEN"),
        (&[r#"200||{"SecretID":"secret","Policies":[{"ID":"1"}]}"#], 1, "may hide data"),
        (&[token, "200|X-Consul-Results-Filtered-By-Acls: true||[]"], 1, "hides data"),
        (&[token, "404||"], 1, "status 404"),
        (&[token, "200|X-Con"], 1, "the connection closed"),
        (&[token, r#"200||["a""#], 1, "cut off"),
        (&[token, list, sessions, one], 1, "unusable response"),
        (&[token, list, sessions, denied], 1, "Permission denied"),
        (&[token, list, sessions, deleted, one, "200|X-Consul-Index: 6||"], 1, "took writes"),
    ] {
        let line =
            format!("--servers {} import --from consul://{}/a", target.address(), mock(responses));
        let output = kvorum().env("CONSUL_HTTP_TOKEN", "secret").args(line.split(' ')).run();
        assert!(!check(output, code, &[part]).contains("secret"));
        assert_eq!(ours.get("kv/a").status == 200, part == "took writes");
    }
}

#[test]
fn a_skipped_node_needs_a_flag() {
    let failed = json!({ "Node": "dead", "Address": "127.0.0.2",
        "Check": { "CheckID": "serfHealth", "Status": "critical" } });
    let ((_source, theirs), (target, _)) = (node(&[]), node(&[]));
    theirs.put("catalog/register", failed);
    import(&target, &theirs.address, 1, &["failed nodes", "--skip-unsupported"]);
    import(&target, &format!("{} --skip-unsupported", theirs.address), 0, &["failed nodes"]);
}

#[test]
fn a_skipped_check_of_a_whole_node_needs_a_flag() {
    let checks = json!([{ "CheckID": "serfHealth", "Status": "passing" }, { "CheckID": "disk" }]);
    let ((_source, theirs), (target, _)) = (node(&[]), node(&[]));
    theirs
        .put("catalog/register", json!({ "Node": "a", "Address": "127.0.0.2", "Checks": checks }));
    import(&target, &theirs.address, 1, &["check \"disk\"", "--skip-unsupported"]);
    let accepting = format!("{} --skip-unsupported", theirs.address);
    import(&target, &accepting, 0, &["checks of whole nodes are not copied (1)"]);
}

mod programs {
    use super::*;

    #[test]
    fn keys_are_copied_and_both_sides_keep_their_data() {
        let Some(consul) = Consul::start() else { return };
        let (theirs, from) = (&consul.api, &consul.api.address);
        let (target, ours) = node(&["--consul-database", "3", "--value-bytes-max", "200000"]);
        (0..70).for_each(|at| _ = theirs.put(&format!("kv/app/{at}?flags={}", u64::MAX - at), at));
        for (key, bytes) in
            [("app/", 0), ("app/%C3%A9%20%3F@/a", 200_000), ("both", 1), ("list", 1)]
        {
            theirs.put(&format!("kv/{key}"), "x".repeat(bytes));
        }
        for (key, behavior) in [("app/lock", "release"), ("member", "delete")] {
            let session = theirs.session(json!({ "Behavior": behavior }));
            theirs.put(&format!("kv/{key}?acquire={session}"), "held");
        }
        let (before, small) =
            (theirs.get("kv/?recurse").body, Server::start(&["--memory-max", "100kb"]));
        import(&small, from, 1, &["no member reports a Consul port", "of --memory-max are free"]);
        import(&target, &format!("{from} --consul-database 0"), 1, &["serve database 3"]);
        import(
            &target,
            &format!("{from} --dry-run --replace --skip-unsupported"),
            0,
            &["would import 75 keys"],
        );
        import(
            &target,
            &format!("{from}/none --skip-unsupported"),
            0,
            &["imported 0 keys", "no key has the prefix"],
        );
        assert_eq!(ours.get("kv/?keys").body, "[]");
        import(
            &target,
            &format!("{from}/app/é%20?@ --skip-unsupported"),
            0,
            &["imported 1 key", "has a prefix"],
        );

        ours.put("kv/both", "new");
        redis(&target, "SELECT 3|RPUSH list a");
        let summary = "imported 72 keys; kept 2 existing keys; skipped 1 unsupported";
        let text =
            import(&target, from, 1, &[summary, "sessions are not copied (2)", "held locks"]);
        assert!(
            text.contains("--replace overwrites them (2)") && !text.contains("took writes"),
            "{text}"
        );
        assert_eq!(keys(&ours, "app"), keys(theirs, "app"));
        assert_eq!(
            (ours.get("kv/member").status, ours.get("kv/both?raw").body),
            (404, "new".into())
        );
        assert_eq!(theirs.get("kv/?recurse").body, before);
        theirs.put("kv/large", "x".repeat(200_001));
        theirs.put("kv/%FF", "");
        let replace = format!("{from} --replace --skip-unsupported");
        import(&target, &replace, 0, &["--value-bytes-max", "not UTF-8", "skipped 3 unsupported"]);
        assert_eq!(ours.get("kv/both?raw").body, "x");

        let mut export = Command::new(program("consul", "consul").unwrap());
        let file = export.args(["kv", "export", "-http-addr", from, "app"]).run().stdout;
        let load = |file: &[u8]| {
            kvorum().args(["--servers", target.address(), "import", "-"]).run_with_input(file)
        };
        redis(&target, "FLUSHALL");
        check(load(&file[..file.len() - 2]), 1, &["cut off"]);
        check(load(b"meta.json\0\0\0"), 1, &["a Consul snapshot"]);
        check(load(&file), 0, &["imported 73 keys\n"]);
        assert_eq!(keys(&ours, ""), keys(theirs, "app"));
        check(load(br#"[{"key":"own","value":"text","flags":1,"database":3}]"#), 0, &[]);
        check(load(br#"[{"key":"bytes","value_base64":"/w==","flags":1}]"#), 0, &[]);
        assert_eq!(ours.get("kv/own?raw").body, "text");
    }

    #[test]
    fn applications_take_over_their_imported_services() {
        let Some(consul) = Consul::start() else { return };
        let ((target, ours), theirs, from) = (node(&[]), &consul.api, &consul.api.address);
        for (name, host, serf) in
            [("a", 2, "passing"), ("moved", 3, "passing"), ("dead", 4, "critical")]
        {
            let service = json!({
                "Service": "web", "Port": 80, "Tags": ["v1"], "Meta": { "k": "v" },
                "Weights": { "Passing": 5, "Warning": 0 },
            });
            let checks = json!([
                { "CheckID": "serfHealth", "Status": serf },
                { "CheckID": "service:web", "ServiceID": "web", "Status": "warning" },
            ]);
            let address = format!("127.0.0.{host}");
            let body =
                json!({ "Node": name, "Address": address, "Service": service, "Checks": checks });
            theirs.put("catalog/register", body);
        }
        let gateway = json!({ "Service": "gateway", "Kind": "mesh-gateway", "Port": 1 });
        theirs.put(
            "catalog/register",
            json!({ "Node": "b", "Address": "b.test", "Service": gateway }),
        );
        let web = json!({ "Name": "web", "Check": { "TTL": "1h" } });
        ours.on_host(3).put("agent/service/register", &web);

        redis(&target, "ACL SETUSER default -catalog +@read");
        import(&target, &format!("{from} --dry-run"), 1, &["+catalog|register"]);
        redis(&target, "ACL SETUSER default +@all");
        import(
            &target,
            &format!("{from} --dry-run --skip-unsupported"),
            0,
            &["would import 2 nodes", "lose their name"],
        );
        let summary = "imported 2 nodes and 1 service instance; kept 1 existing";
        import(&target, from, 1, &[summary, "node \"dead\"", "Connect", "keep their last status"]);
        assert_eq!(ours.get("catalog/services").json(), json!({ "web": ["v1"] }));
        assert_eq!(ours.get("health/node/b").body, "[]");
        let [copy, original] = [&ours, theirs].map(|api| api.get("catalog/node/a").json());
        for field in ["ID", "Port", "Tags", "Meta", "Weights"] {
            assert_eq!(copy["Services"]["web"][field], original["Services"]["web"][field]);
        }
        assert_eq!(ours.get("health/state/warning").json()[0]["Node"], "a");

        let (application, pass) = (ours.on_host(2), "agent/check/pass/service:web");
        assert_eq!(application.call("PUT", pass, "").status, 404);
        let is_marked = || ours.get("health/node/a").body.contains("does not run");
        assert!(is_marked());
        application.put("agent/service/register", &web);
        assert!(!is_marked());
        import(
            &target,
            &format!("{from} --skip-unsupported"),
            0,
            &["0 nodes and 0 service instances; kept 2 existing"],
        );
        application.put(pass, "");
        assert_eq!(ours.get("health/service/web?passing").json()[0]["Node"]["Node"], "a");
    }
}

mod slow {
    use super::*;

    #[test]
    fn the_source_may_need_tls_and_a_token() {
        let (files, target) = (Certificates::new(), Server::start(&[]));
        let flags = files.flags("node");
        let flags =
            flags.iter().map(String::as_str).chain(["--tls=optional", "--consul-database=0"]);
        let (source, api) = node(&Vec::from_iter(flags));
        redis(&source, "SET k v|ACL SETUSER default >secret");
        let (address, ca) = (&api.address, files.word("ca.crt"));
        let line = |token| {
            format!("import --from consuls://:{token}@{address} --remote-ca-cert-file {ca}")
        };
        run(&target, &line("wrong"), 1, &["status 403"]);
        run(&target, &line("secret"), 0, &["imported 1 key"]);
    }
}
