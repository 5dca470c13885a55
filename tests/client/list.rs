//! Black-box tests of `kvorum list`.

use std::process::Output;

use crate::support::process::Run as _;
use crate::support::server::{Server, kvorum};

fn run(arguments: &[&str]) -> Output {
    kvorum().args(arguments).run()
}

#[test]
fn keys_are_listed_in_order() {
    let server = Server::start(&[]);
    let list = |arguments: &[&str]| {
        let output = run(&[&["list", "--servers", server.address()], arguments].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(list(&[]), "");
    for key in ["b", "a 2", "a\n1", r"a\"] {
        assert!(run(&["set", "--servers", server.address(), key, "v"]).status.success());
    }
    assert_eq!(list(&[]), "a\\n1\na 2\na\\\\\nb\n");
    assert_eq!(list(&["a "]), "a 2\n");
    assert_eq!(list(&["--limit", "1"]), "a\\n1\n");
    assert_eq!(
        list(&["--values", "--limit", "2", "a"]),
        "{\"key\":\"a\\n1\",\"value\":\"v\"}\n{\"key\":\"a 2\",\"value\":\"v\"}\n"
    );
}

#[test]
fn a_listing_of_values_reports_that_it_omits_other_types() {
    let server = Server::start(&[]);
    let call = |line: &str| {
        let output = kvorum().args(["-u", server.address()]).args(line.split(' ')).run();
        assert!(output.status.success(), "{output:?}");
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap())
    };
    call("cli MSET a 1 c 3");
    call("cli HSET b name Ada");
    for (flags, lines, warns) in
        [("", 2, true), (" b", 0, true), (" c", 1, false), (" --limit 1", 1, false)]
    {
        let [stdout, stderr] = call(&format!("list --values --skip-unsupported{flags}"));
        assert_eq!(stdout.lines().count(), lines, "{flags}: {stdout}");
        assert_eq!(stderr.contains("not strings, such as b;"), warns, "{flags}: {stderr}");
    }
    call(&format!("cli MSET{}", String::from_iter((0..1500).map(|n| format!(" a{n} v")))));
    let output = kvorum().args(["-u", server.address(), "list", "--values"]).run();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && error.contains("such as b;"), "{error}");
}
