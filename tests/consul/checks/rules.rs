//! The allowed targets and the protocol of a check, as pure functions. Nothing here connects.

use std::net::IpAddr;

use kvorum_consul::probe::{Dialogue, Progress};
use kvorum_consul::target::{Networks, Target};
use kvorum_core::state::consul::{Probe, Status};

fn addresses(text: &str) -> Vec<IpAddr> {
    text.split(' ').map(|it| it.parse().unwrap()).collect()
}

fn post(url: &str) -> Probe {
    let (target, method, body) = (url.into(), "POST".into(), "ping".into());
    Probe { target, is_http: true, method, body, ..Probe::default() }
}

fn start(probe: Probe) -> Dialogue {
    Dialogue::new(probe.into()).unwrap()
}

fn redirect(dialogue: &mut Dialogue, code: u16, location: &str) -> Progress {
    let head =
        format!("HTTP/1.1 {code} Moved\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n");
    dialogue.receive(head.as_bytes(), None)
}

#[track_caller]
fn assert_verdict(progress: Progress, status: Status, text: &str) {
    let Progress::Done(verdict) = progress else { panic!("{progress:?} for {text}") };
    assert!(verdict.status == status && verdict.output.ends_with(text), "{verdict:?}");
}

#[test]
fn only_the_source_and_the_listed_networks_are_allowed() {
    let networks: Networks = "198.51.100.0/24, 2001:db8::1".parse().unwrap();
    let select = |all: &str| networks.select(addresses("192.0.2.5")[0], addresses(all));
    let allowed = "192.0.2.5 ::ffff:192.0.2.5 198.51.100.9 2001:db8::1";
    let refused = "192.0.2.6 127.0.0.1 ::ffff:127.0.0.1 0.0.0.0 ::1 2001:db8::2";
    assert_eq!(select(&format!("{refused} {allowed}")), Ok(addresses(allowed)));
    let refusal = select(refused).unwrap_err();
    assert!(refusal.ends_with("192.0.2.6; add its network to --consul-check-networks"));
}

#[test]
fn localhost_is_the_machine_of_the_client() {
    let source = addresses("192.0.2.5")[0];
    let target = |host| Target::of_url(&format!("http://{host}:8080/")).unwrap();
    for (host, own) in
        [("LocalHost", "127.0.0.1 ::1"), ("127.0.0.1", "127.0.0.1"), ("[::1]", "::1")]
    {
        assert_eq!(target(host).address(source), Some(source));
        assert_eq!(target(host).loopback(), Some(addresses(own)));
    }
    assert_eq!((target("app.test").address(source), target("app.test").loopback()), (None, None));
}

#[test]
fn redirects_stay_on_the_host() {
    let probe = || post("http://app.test/a/b");
    for (code, location, line, port) in [
        (307, "/c?to=http://x", "POST /c?to=http://x ", 80),
        (302, "c#part", "GET /a/c ", 80),
        (303, "?c", "GET /a/b?c ", 80),
        (301, "//app.test:81", "GET / ", 81),
        (308, "https://APP.test/", "POST / ", 443),
    ] {
        let mut dialogue = start(probe());
        assert_eq!(redirect(&mut dialogue, code, location), Progress::Redirected);
        let request = String::from_utf8(dialogue.request()).unwrap();
        assert!(request.starts_with(line), "{request}");
        assert_eq!((dialogue.target.port, request.ends_with("ping")), (port, code >= 307));
    }
    for location in ["//other.test", "http://app.test@other.test/", "ftp://app.test/"] {
        assert_verdict(redirect(&mut start(probe()), 302, location), Status::Critical, "final URL");
    }
    let mut endless = start(probe());
    (0..9).for_each(|_| assert_eq!(redirect(&mut endless, 302, "/"), Progress::Redirected));
    assert_verdict(redirect(&mut endless, 302, "/"), Status::Critical, "after 10 redirects");
    let mut direct = start(Probe { ignores_redirects: true, ..probe() });
    assert_verdict(redirect(&mut direct, 302, "/"), Status::Critical, "302 Moved Output: ");
}

#[test]
fn a_response_is_judged_once_it_is_complete_or_cut_off() {
    let receive =
        |input: &str, end| start(post("http://u:pw@app.test")).receive(input.as_bytes(), end);
    for (rest, status, text) in [
        ("200 OK|Content-Length: 2||up", Status::Passing, "//app.test/: 200 OK Output: up"),
        ("429 Busy|Transfer-Encoding: chunked||1|a|1|b|0||", Status::Warning, "Output: ab"),
        ("103 Hints||HTTP/1.1 204 No Content||", Status::Passing, "204 No Content Output: "),
        ("x", Status::Critical, "Post \"http://app.test/\": malformed HTTP response"),
    ] {
        let input = format!("HTTP/1.1 {}", rest.replace('|', "\r\n"));
        (0..input.len()).for_each(|at| assert_eq!(receive(&input[..at], None), Progress::Pending));
        assert_verdict(receive(&input, None), status, text);
    }
    assert_verdict(receive("HTTP/1.0 200 OK\r\n\r\nu", Some("EOF")), Status::Passing, "Output: u");
    assert_verdict(receive("HTTP/1.0 200 OK\r\n", Some("EOF")), Status::Critical, "EOF");
    let endless = format!("HTTP/1.0 200 OK\r\n\r\n{}b", "a".repeat(4096));
    assert_verdict(receive(&endless, None), Status::Passing, "aaa");
}
