//! The port of a single node: limits, bad input, users and TLS.

use std::process::Command;

use crate::harness::{ask, node};
use crate::support::certificates::Certificates;
use crate::support::client::Raw;
use crate::support::process::{Process, output_of};
use crate::support::resources::resident_bytes_max;
use crate::support::resp::{self, Resp};

/// Sends a binary request, and returns the status and the body of its response.
fn binary(client: &mut Raw, opcode: u8, key: &str, value: &str) -> (u8, String) {
    let [key_bytes, body_bytes] =
        [key.len(), key.len() + value.len()].map(|it| u8::try_from(it).unwrap());
    let start = [0x80, opcode, 0, key_bytes, 0, 0, 0, 0, 0, 0, 0, body_bytes];
    client.send(&[&start, &[0; 12], key.as_bytes(), value.as_bytes()].concat());
    let header = client.bytes(24);
    (header[7], String::from_utf8(client.bytes(header[11].into())).unwrap())
}

#[test]
fn a_set_on_the_client_port_stores_nothing() {
    let (server, _) = node(&[]);
    let mut client = server.raw();
    client.send(b"set k 1 2 5\r\nget k\r\nset k 0 0 5 noreply\r\nhello\r\n");
    let replies = String::from_utf8(client.rest()).unwrap();
    assert!(replies.starts_with("OK") && replies.contains("--memcached-listen"), "{replies}");
    assert_eq!(server.text().ask("GET k"), "VALUE 1 2 5");
}

#[test]
fn bad_input_takes_bounded_memory_and_harms_no_other_client() {
    let (server, address) = node(&["--value-bytes-max=1000"]);
    let mut client = Raw::connect(&address);
    assert_eq!(ask(&mut client, "set kept 0 0 1|v|set large 0 0 1|v"), "STORED|STORED");
    let before = resident_bytes_max(server.pid());

    client.send(b"set large 0 0 200000000\r\n");
    let commands = b"flush_all\n".repeat(100_000);
    (0..200).for_each(|_| client.send(&commands));
    assert_eq!(ask(&mut client, "|get large"), "SERVER_ERROR object too large for cache|END");
    let too_long = format!("append kept 0 0 1000|{}", "v".repeat(1000));
    assert_eq!(ask(&mut client, &too_long), "NOT_STORED");
    assert_eq!(ask(&mut client, "*1|$4|PING"), "ERROR|ERROR|ERROR");

    let endless = [b"get ".repeat(1 << 20), b"x".repeat(3000)];
    for input in [&endless[0][..], &endless[1], b"POST / HTTP/1.1\r\n\r\nflush_all\r\n"] {
        let mut other = Raw::connect(&address);
        other.send_if_possible(input);
        assert_eq!(other.rest(), b"");
    }
    let mut truncated = Raw::connect(&address);
    truncated.send(b"set kept 0 0 5\r\nhalf");
    truncated.finish();
    assert_eq!(truncated.rest(), b"");

    let long_line = format!("get{} kept", " missing".repeat(40_000));
    assert_eq!(ask(&mut client, &long_line), "VALUE kept 0 1|v|END");
    assert!(resident_bytes_max(server.pid()) < before + (64 << 20));
}

#[test]
fn a_pipeline_that_touches_large_items_waits_for_its_client_to_read() {
    let (server, address) = node(&[]);
    let (mut other, value) = (Raw::connect(&address), "v".repeat(1_000_000));
    assert_eq!(ask(&mut other, &format!("set k 0 0 1000000|{value}")), "STORED");
    let before = resident_bytes_max(server.pid());
    for request in ["gat 0 k\r\n", "mg k v T0\r\n"] {
        let mut client = Raw::connect(&address);
        client.send(request.repeat(300).as_bytes());
        // The connection resumes after each pause.
        (0..30).for_each(|_| assert!(client.line_bytes().is_some()));
        // This entry follows all that the node has admitted.
        assert_eq!(ask(&mut other, "touch k 0"), "TOUCHED");
        assert!(resident_bytes_max(server.pid()) < before + (100 << 20), "{request}");
    }
}

#[test]
fn full_memory_is_reported_even_with_noreply() {
    let (_server, address) = node(&["--memory-max=2mb"]);
    let (mut client, value) = (Raw::connect(&address), "v".repeat(100_000));
    let mut replies =
        (0..100).map(|key| ask(&mut client, &format!("set {key} 0 0 100000|{value}")));
    let refusal = replies.find(|reply| reply != "STORED").unwrap();
    assert!(refusal.starts_with("SERVER_ERROR out of memory storing object"), "{refusal}");
    assert_eq!(ask(&mut client, "touch 0 100|md 0 I|mg 0"), "TOUCHED|HD|HD X W");
    client.send(format!("mn\r\nset new 0 0 100000 noreply\r\n{value}\r\nversion\r\n").as_bytes());
    assert_eq!(client.rest(), b"MN\r\n");
}

#[test]
fn tls_works_as_on_the_client_port() {
    let certificates = Certificates::new();
    let flags = certificates.flags("node");
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--tls=required"]).collect();
    let (_server, address) = node(&flags);
    let mut plain = Raw::connect(&address);
    plain.send(b"mn\r\n");
    assert!(plain.line().unwrap().starts_with("CLIENT_ERROR this server requires TLS"));
    assert!(binary(&mut Raw::connect(&address), 0x0a, "", "").1.contains("requires TLS"));

    let mut openssl = Command::new("openssl");
    let mut client = Process::start(openssl.args(["s_client", "-quiet", "-connect", &address]));
    client.send("ms k 1 q\r\nv\r\nmg k s\r\n");
    assert_eq!(client.line().trim_end(), "HD s1");
}

mod programs {
    use super::*;

    #[test]
    fn items_are_the_strings_of_one_database() {
        let (server, address) = node(&[]);
        let (mut client, mut redis) = (Raw::connect(&address), Resp::connect(server.address()));
        assert_eq!(ask(&mut client, "set k 0 0 4|item"), "STORED");
        for line in ["SET k other", "SELECT 15", "APPEND k s", "RPUSH list a"] {
            resp::ask(&mut redis, line);
        }
        assert_eq!(ask(&mut client, "get k list"), "VALUE k 0 5|items|END");
        assert_eq!(output_of(Command::new("memcdump").args(["--servers", &address])).trim(), "k");
        let on_list = "add list 0 0 1|x|append list 0 0 1|x|delete list|mg list N9|touch list -1";
        assert_eq!(ask(&mut client, on_list), "NOT_STORED|NOT_STORED|NOT_FOUND|EN|NOT_FOUND");
        assert!(resp::ask(&mut redis, "TYPE list").contains("list"));
        assert_eq!(ask(&mut client, "flush_all|get k"), "OK|END");
        assert_eq!(server.text().ask("GET k"), "VALUE other");

        let (server, address) = node(&["--memcached-database=0"]);
        assert_eq!(ask(&mut Raw::connect(&address), "set k 0 0 4|item"), "STORED");
        assert_eq!(server.text().ask("GET k"), "VALUE item");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_reply_over_the_limit_is_an_error_and_changes_nothing() {
        let (_server, address) = node(&[]);
        let mut client = Raw::connect(&address);
        assert_eq!(
            ask(&mut client, &format!("set k 0 0 8000000|{}", "v".repeat(8_000_000))),
            "STORED"
        );
        for command in ["get", "gat -1"] {
            let reply = ask(&mut client, &format!("{command}{}|mg k s", " k".repeat(1000)));
            assert!(
                reply.starts_with("SERVER_ERROR") && reply.ends_with("|HD s8000000"),
                "{reply}"
            );
        }
    }

    #[test]
    fn users_authenticate_and_keep_to_their_permissions() {
        let (server, address) = node(&[]);
        assert_eq!(ask(&mut Raw::connect(&address), "ms public 1|v|md public I"), "HD|HD");
        let mut admin = Resp::connect(server.address());
        admin.ask(&["ACL", "SETUSER", "app", "on", ">two words", "~app:*", "%R~public", "+@all"]);
        let setup = ["ACL SETUSER admin on >secret ~* &* +@all", "AUTH admin secret"];
        for line in
            setup.into_iter().chain(["ACL SETUSER default off", "ACL SETUSER app -@dangerous"])
        {
            assert!(resp::ask(&mut admin, line).contains("OK"), "{line}");
        }

        let mut client = Raw::connect(&address);
        assert_eq!(
            ask(&mut client, "get public|set a 0 0 7|app two|set a 0 0 13|app two words"),
            "CLIENT_ERROR unauthenticated|CLIENT_ERROR authentication failure|STORED"
        );
        // A user that cannot store the next value is not selected to compute it.
        assert_eq!(ask(&mut client, "ms app:1 1|v|mg app:1 v|mg public"), "HD|VA 1|v|HD X");
        for line in
            ["get app:1 a", "mg a", "mg DQph b", "mg public T1", "md public", "flush_all", "stats"]
        {
            let reply = ask(&mut client, line);
            assert!(reply.starts_with("CLIENT_ERROR") && !reply.contains('|'), "{line}: {reply}");
        }
        client.send(b"delete public noreply\r\nmn\r\n");
        assert_eq!(client.rest(), b"");

        let mut anonymous = Raw::connect(&address);
        anonymous.send(b"set k 0 0 12\r\nprivate data\r\n");
        assert!(anonymous.line().unwrap().contains("authentication failure"));
        assert!(!resp::ask(&mut admin, "ACL LOG").contains("private"));

        assert_eq!(binary(&mut Raw::connect(&address), 0x00, "app:1", "").0, 0x20);
        let mut client = Raw::connect(&address);
        assert_eq!(binary(&mut client, 0x20, "", ""), (0, "PLAIN".into()));
        assert_eq!(binary(&mut client, 0x21, "PLAIN", "\0app\0two").0, 0x20);
        assert_eq!(binary(&mut client, 0x21, "PLAIN", "\0app\0two words").0, 0);
        assert_eq!(binary(&mut client, 0x00, "app:1", ""), (0, "\0\0\0\0v".into()));
        resp::ask(&mut admin, "ACL SETUSER app resetkeys");
        assert_eq!(binary(&mut client, 0x00, "app:1", "").0, 0x20);
        resp::ask(&mut admin, "ACL DELUSER app");
        assert_eq!(client.rest(), b"");
    }
}
