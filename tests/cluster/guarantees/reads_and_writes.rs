//! Reads return the latest write, for any number of clients.

use std::thread;

use crate::support::client::Text;
use crate::support::server::Server;

mod long {
    use super::*;

    #[test]
    fn get_returns_the_value_that_was_set() {
        let server = Server::start(&[]);
        let mut client = server.text();
        assert_eq!(client.ask("SET name Ada"), "OK");
        assert_eq!(client.ask("GET name"), "VALUE Ada");
    }

    #[test]
    fn get_of_a_missing_key_returns_not_found() {
        assert_eq!(Server::start(&[]).text().ask("GET nobody"), "NOT_FOUND");
    }

    #[test]
    fn delete_removes_the_key() {
        let server = Server::start(&[]);
        let mut client = server.text();
        assert_eq!(client.ask("SET k v"), "OK");
        assert_eq!(client.ask("DELETE k"), "OK");
        assert_eq!(client.ask("GET k"), "NOT_FOUND");
    }

    #[test]
    fn set_overwrites_the_value() {
        let server = Server::start(&[]);
        let mut client = server.text();
        assert_eq!(client.ask("SET k old"), "OK");
        assert_eq!(client.ask("SET k new"), "OK");
        assert_eq!(client.ask("GET k"), "VALUE new");
        assert_eq!(server.status_number("keys"), 1);
    }

    #[test]
    fn get_set_set_with_spaces_and_delete_are_parsed() {
        let server = Server::start(&[]);
        let mut client = server.text();
        assert_eq!(client.ask("SET k one"), "OK");
        assert_eq!(client.ask("SET k several words  and two spaces"), "OK");
        assert_eq!(client.ask("GET k"), "VALUE several words  and two spaces");
        assert_eq!(client.ask("DELETE k"), "OK");
    }

    #[test]
    fn invalid_commands_return_an_error_and_keep_the_connection() {
        let server = Server::start(&[]);
        let mut client = server.text();
        for line in ["NONSENSE", "GET", "SET onlykey", "DELETE", ""] {
            let reply = client.ask(line);
            assert!(reply.starts_with("ERROR "), "{line:?} -> {reply}");
            assert_eq!(client.ask("PING"), "PONG");
        }
    }

    #[test]
    fn concurrent_clients_are_all_served() {
        let server = Server::start(&[]);
        let address = server.address();
        thread::scope(|scope| {
            for client in 0..16 {
                scope.spawn(move || {
                    let mut connection = Text::connect(address);
                    for n in 0..50 {
                        let key = format!("client{client}");
                        assert_eq!(connection.ask(&format!("SET {key} {n}")), "OK");
                        assert_eq!(connection.ask(&format!("GET {key}")), format!("VALUE {n}"));
                    }
                });
            }
        });
        assert_eq!(server.status_number("keys"), 16);
    }

    /// A reader whose replies cannot be delivered stands for every slow reader.
    #[test]
    fn reads_never_wait_for_reads() {
        let server = Server::start(&[]);
        let mut quick = server.text();
        assert_eq!(quick.ask(&format!("SET big {}", "x".repeat(1 << 20))), "OK");
        let mut stuck = server.raw();
        stuck.send(&b"GET big\n".repeat(200));
        for _ in 0..100 {
            assert_eq!(quick.ask("GET none"), "NOT_FOUND");
        }
        assert_eq!(stuck.line_bytes().expect("a reply").len(), "VALUE ".len() + (1 << 20));
    }
}
