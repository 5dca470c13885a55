//! Pipelines whose replies are far longer than their requests.

use super::MIB;
use crate::support::resources::resident_bytes_max;
use crate::support::resp::{Resp, ask, encode_text};
use crate::support::server::Server;
use crate::support::until;

/// Each pipeline asks for this many values of 1 MiB.
const COUNT: usize = 300;

const RESIDENT_BYTES_MAX: usize = 120 * MIB;

fn start() -> (Server, Resp) {
    let server = Server::start(&["--client-output-max=8mb"]);
    let mut client = Resp::connect(server.address());
    let value = "x".repeat(MIB);
    for write in ["SET page", "RPUSH list", "HSET hash field"] {
        assert!(!ask(&mut client, &format!("{write} {value}")).starts_with('-'));
    }
    (server, client)
}

fn send_all(client: &mut Resp, lines: &str) {
    let encode = |line: &str| encode_text(&Vec::from_iter(line.split(' ')));
    client.send_raw(String::from_iter(lines.split('|').map(encode)).repeat(COUNT).as_bytes());
}

mod long {
    use super::*;

    #[test]
    fn a_client_that_reads_gets_all_values_that_its_writes_return() {
        let (server, mut client) = start();
        for lines in [
            "GETEX page EX 600",
            "SET page other NX GET",
            "LMOVE list list LEFT RIGHT",
            "INCR n|HGET hash field",
            "MULTI|INCR n|GET page|EXEC",
            "MULTI|INCR n|HGETALL hash|EXEC",
            "MULTI|INCR n|LRANGE list 0 -1|EXEC",
        ] {
            send_all(&mut client, lines);
            let replies = (0..COUNT * lines.split('|').count()).map(|_| client.next());
            assert_eq!(replies.filter(|reply| reply.len() > MIB).count(), COUNT, "{lines}");
            assert!(resident_bytes_max(server.pid()) < RESIDENT_BYTES_MAX, "{lines}");
        }
    }

    #[test]
    fn a_client_that_reads_gets_all_values_that_it_pops() {
        let (_server, mut client) = start();
        let push = format!("RPUSH jobs {}", "x".repeat(MIB));
        for (pop, count) in [("LPOP jobs", 60), ("RPOP jobs 10", 6)] {
            (0..60).for_each(|_| _ = ask(&mut client, &push));
            assert_eq!(client.pipeline(&vec![pop; count]).concat().len() / MIB, 60, "{pop}");
        }
    }

    #[test]
    fn replies_that_are_not_predicted_close_only_the_client_that_does_not_read_them() {
        let script = "EVAL redis.call('incr','n');return(redis.call('get','page')) 0";
        for lines in [script, "MULTI|INCR n|GETRANGE page 0 -1|EXEC"] {
            let (mut server, mut client) = start();
            let mut greedy = Resp::connect(server.address());
            send_all(&mut greedy, lines);
            until("a window of writes has run", || {
                let count = ask(&mut client, "INCRBY n 0")[1..].parse::<usize>().unwrap();
                (count >= 128).then_some(())
            });
            assert!(resident_bytes_max(server.pid()) < RESIDENT_BYTES_MAX, "{lines}");
            let log = server.terminate().stderr;
            assert_eq!(log.matches("(--client-output-max)").count(), 1, "{log}");
        }
    }
}
