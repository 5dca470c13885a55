//! Flags, tokens and scheduled flushes beside Redis commands, and in every copy of the state.

use std::path::Path;

use crate::harness::{ask, cluster, node};
use crate::support::client::Raw;
use crate::support::ports::free_address;
use crate::support::process::Run as _;
use crate::support::resp::{self, Resp};
use crate::support::server::{Server, kvorum};
use crate::support::store::Store;
use crate::support::until;

/// Runs commands, separated by `|`, in Memcached's database, and returns the last reply.
#[track_caller]
fn redis(server: &Server, commands: &str) -> String {
    let (mut client, mut reply) = (Resp::connect(server.address()), String::new());
    for command in ["SELECT 15"].into_iter().chain(commands.split('|')) {
        reply = resp::ask(&mut client, command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    reply
}

/// Runs a command line in a directory, and returns its output and its warnings.
#[track_caller]
fn run(server: &Server, directory: &Path, line: &str) -> String {
    let mut command = kvorum();
    command.env("KVORUM_SERVERS", server.address()).current_dir(directory);
    let output = command.args(line.split(' ')).run();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn token(client: &mut Raw, key: &str) -> u64 {
    ask(client, &format!("mg {key} c")).strip_prefix("HD c").unwrap().parse().unwrap()
}

#[test]
fn a_copy_does_not_make_a_stale_item_or_a_placeholder_valid() {
    let ((server, address), temp) = (node(&[]), tempfile::tempdir().unwrap());
    let mut client = Raw::connect(&address);
    ask(&mut client, "set valid 1 0 1|a|set stale 0 0 1|b|md stale I|mg placeholder N9000");
    run(&server, temp.path(), "backup backup");
    run(&server, temp.path(), "export lines");
    ask(&mut client, "flush_all|set valid 9 0 1|c");
    run(&server, temp.path(), "recover backup");
    assert_eq!(ask(&mut client, "mg valid f|mg stale f|mg placeholder f"), "HD f9|EN|EN");
    ask(&mut client, "flush_all");
    run(&server, temp.path(), "import lines");
    assert_eq!(ask(&mut client, "mg stale f|mg placeholder f"), "HD f0 X W|HD f0 X W");
}

#[test]
fn slots_move_with_attributes_but_not_before_a_scheduled_flush() {
    let store = Store::start(&[1, 1]);
    // This is the slot of the key `b`.
    let slot = "3300";
    for group in [1, 2] {
        let mut client = store.group(group).cluster_client();
        assert_eq!(resp::ask(&mut client, "MCFLUSH EXPIRY 9000"), "+OK");
        let output = store.try_shard(&["move", slot, "--to", "2", "--yes", "--force"]);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains("database 0 has a delayed flush_all"), "{text}");
        assert_eq!(resp::ask(&mut client, "MCFLUSH"), "+OK");
    }
    let item = redis(store.group(1).node(1), "MCSET b v FLAGS 7 EXPIRY 900|MCGAT 0 b");
    store.move_slots(slot, 2);
    assert_eq!(redis(store.group(2).node(1), "MCGET b"), item);
}

#[test]
fn a_scheduled_flush_stays_with_its_keys_until_it_is_replaced() {
    let (mut server, address) = node(&[]);
    redis(
        &server,
        "MULTI|SELECT 1|MCFLUSH EXPIRY 1|MCFLUSH EXPIRY 9000|SET postponed 1|\
         SELECT 2|MCFLUSH EXPIRY 1|MCFLUSH|SET cancelled 1|\
         SELECT 3|SET early 1|MCFLUSH EXPIRY 2|SET late 1|\
         SELECT 15|SET swapped 1|SWAPDB 3 15|EXEC|SAVE",
    );
    server.kill();
    server.start_again();
    let mut client = Raw::connect(&address);
    until("the flush is due", || (ask(&mut client, "get early") == "END").then_some(()));
    assert_eq!(ask(&mut client, "mg late|set new 0 0 1|1|mg new"), "EN|STORED|HD");
    for database in [1, 2, 3, 15] {
        assert_eq!(redis(&server, &format!("SELECT {database}|DBSIZE")), ":1", "{database}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn only_a_write_of_the_value_clears_the_flags() {
        for database in ["0", "15"] {
            let (server, address) = node(&["--memcached-database", database]);
            let mut client = Raw::connect(&address);
            for (commands, flags, keeps_token) in [
                ("SET k 2", 0, false),
                ("SET k 2 KEEPTTL", 0, false),
                ("PERSIST k|MSET k 2 other 2", 0, false),
                ("APPEND k 1", 0, false),
                ("SETRANGE k 0 2|PERSIST k", 0, false),
                ("EXPIRE k 500|SETBIT k 6 1", 0, false),
                ("RENAME k other|APPEND other 1|RENAME other k", 0, false),
                ("PERSIST k|EXPIRE k 500|GETEX k EX 600", 7, true),
                ("SWAPDB 0 15|SWAPDB 0 15", 7, true),
                ("RENAME k other|PERSIST other|COPY other k", 7, false),
                ("MOVE k 1|SELECT 1|MOVE k HOME", 7, false),
            ] {
                let commands = commands.replace("HOME", database);
                let calls = commands.replace(' ', "','").replace('|', "');redis.call('");
                let script = format!("EVAL redis.call('{calls}') 0");
                // A value is inline, shared, or changed in place by a script.
                for (way, len) in
                    [1, 3000, 9000].into_iter().flat_map(|it| [(&commands, it), (&script, it)])
                {
                    ask(&mut client, &format!("set k 7 0 {len}|{}", "1".repeat(len)));
                    let before = token(&mut client, "k");
                    assert_eq!(ask(&mut client, "touch k 1000"), "TOUCHED");
                    redis(&server, &format!("SELECT {database}|{way}"));
                    assert_eq!(ask(&mut client, "mg k f"), format!("HD f{flags}"), "{way}, {len}");
                    assert_eq!(token(&mut client, "k") == before, keeps_token, "{way}, {len}");
                }
            }
            ask(&mut client, "set k 7 0 1|1");
            let lease = redis(&server, "LEASE GRANT 600000").replace(':', "");
            redis(&server, &format!("SELECT {database}|LEASE ATTACH {lease} k"));
            assert_eq!(ask(&mut client, "incr k 1|mg k f"), "2|HD f7");
            redis(&server, &format!("SELECT {database}|INCR k"));
            assert_eq!(ask(&mut client, "mg k f"), "HD f0");
            let refusal = redis(&server, "EVAL return(redis.pcall('MCFLUSH').err) 0");
            assert!(refusal.contains("not allowed from script"), "{refusal}");
        }
    }

    #[test]
    fn items_survive_failover_restart_restore_and_import() {
        const READ: &str = "mg a f v c|mg touched f v c|mg stale f v c";
        let ((mut cluster, addresses), temp) = (cluster(&[]), tempfile::tempdir().unwrap());
        let (first, directory) = (cluster.leader(), temp.path());
        let connect = |id: usize| Raw::connect(&addresses[id - 1]);
        let mut client = connect(first);
        ask(
            &mut client,
            "set a 1 0 1|x|set a 4294967295 0 1|a|set touched 2 0 1|b|touch touched 900",
        );
        redis(cluster.node(first), "SAVE");
        ask(&mut client, "set stale 3 0 1|c|md stale I|mg stale|flush_all 9000");
        let expected = ask(&mut client, READ);
        assert!(expected.contains("f4294967295") && expected.contains("Z X"), "{expected}");

        cluster.kill(first);
        let second = cluster.leader();
        assert_eq!(ask(&mut connect(second), READ), expected);
        cluster.start_node_with(first, &["--memcached-listen", &addresses[first - 1]]);
        cluster.wait_until_applied(&[1, 2, 3]);
        assert_eq!(ask(&mut connect(first), READ), expected);

        let source = cluster.node(second);
        run(source, directory, "backup backup");
        run(source, directory, "export lines");
        let warning = run(source, directory, "export --format rdb --skip-unsupported dump.rdb");
        assert!(warning.contains("lose their flags") && warning.contains("3 keys"), "{warning}");
        ask(&mut connect(second), &["set a 0 0 1|y"; 20].join("|"));
        run(source, directory, "restore backup --data restored");
        let address = free_address();
        let copy = Server::start_in(&directory.join("restored"), &["--memcached-listen", &address]);
        let mut client = Raw::connect(&address);
        assert_eq!(ask(&mut client, READ), expected);
        ask(&mut client, "set a 0 0 1|z");
        assert!(token(&mut client, "a") > token(&mut connect(second), "a"));

        ask(&mut client, "flush_all");
        run(&copy, directory, "import lines");
        assert_eq!(ask(&mut client, "mg a f v|mg stale f"), "VA 1 f4294967295|a|HD f3 X W");
        assert_eq!(redis(&copy, "PEXPIRETIME touched"), redis(source, "PEXPIRETIME touched"));
        assert_ne!(redis(&copy, "TTL a"), ":-1", "the scheduled flush has become a TTL");

        ask(&mut client, "flush_all|set stale 9 0 1|n");
        run(&copy, directory, "recover backup");
        assert_eq!(
            ask(&mut client, "mg a f t|mg touched f|mg stale f"),
            "HD f4294967295 t-1|HD f2|HD f9"
        );
        assert_ne!(redis(&copy, "TTL touched"), ":-1");
    }
}
