//! Typed calls for server-side commands: their effects and exactly-once execution.

use std::time::Duration;

use kvorum::client::{
    CallOptions, Cause, Check, Client, Command, ErrorKind, LogIndex, ReadFrom, SetOptions,
    SetOutcome, Ttl, Value,
};

use super::{connect, options};
use crate::support::cluster::Cluster;
use crate::support::server::Server;
use crate::support::until;

fn client_of(server: &Server) -> Client {
    Client::connect([server.address()], options()).unwrap()
}

fn status(word: &str) -> Value {
    Value::Status(word.into())
}

#[test]
fn any_command_can_be_run() {
    let server = Server::start(&[]);
    let client = client_of(&server);
    assert_eq!(client.command(&["SET", "k", "v"]).unwrap(), status("OK"));
    assert_eq!(client.command(&["APPEND", "k", "w"]).unwrap(), Value::Integer(2));
    assert_eq!(client.command(&["GET", "k"]).unwrap().as_bytes(), Some(&b"vw"[..]));
    assert_eq!(client.command(&["GET", "x"]).unwrap(), Value::Null);
    let values = vec![Value::Bytes(b"vw".to_vec()), Value::Null];
    assert_eq!(client.command(&["MGET", "k", "x"]).unwrap(), Value::Array(values));
    let error = client.command(&["INCR", "k"]).unwrap_err();
    assert_eq!((error.kind(), error.cause()), (ErrorKind::WrongUsage, &Cause::CommandFailed));
    assert_eq!(error.message(), Some("value is not an integer or out of range"));
    for words in [&["NONSENSE"][..], &["GET"], &["MULTI"], &[]] {
        assert_eq!(client.command(words).unwrap_err().kind(), ErrorKind::WrongUsage, "{words:?}");
    }
}

#[test]
fn keys_expire_after_their_ttl() {
    let server = Server::start(&[]);
    let client = client_of(&server);
    let hour = Duration::from_secs(3600);
    assert_eq!(client.ttl("k").unwrap(), Ttl::Absent);
    assert!(!client.expire("k", hour).unwrap());
    assert!(client.set_with("k", "v", SetOptions::default().ttl(hour)).unwrap().is_stored());
    let Ttl::Left(left) = client.ttl("k").unwrap() else { panic!("it has a deadline") };
    assert!(left <= hour && left > hour / 2, "{left:?}");
    client.set_with("k", "w", SetOptions::default().keep_ttl()).unwrap();
    std::assert_matches!(client.ttl("k").unwrap(), Ttl::Left(_));
    assert!(client.persist("k").unwrap());
    assert!(!client.persist("k").unwrap());
    assert_eq!(client.ttl("k").unwrap(), Ttl::Unlimited);
    assert!(client.expire("k", Duration::from_micros(1)).unwrap());
    until("it has ended", || client.get("k").unwrap().is_none().then_some(()));
}

#[test]
fn conditional_writes_check_the_current_state() {
    let server = Server::start(&[]);
    let client = client_of(&server);
    let absent = SetOptions::default().if_absent();
    let exists = SetOptions::default().if_exists();
    let none = SetOutcome::Conflict(LogIndex(0));
    assert_eq!(client.set_with("k", "v", exists).unwrap(), none);
    assert_eq!(client.compare_and_set("k", LogIndex(7), "v").unwrap(), none);
    let SetOutcome::Stored(first) = client.set_with("k", "v", absent).unwrap() else {
        panic!("it was absent")
    };
    assert_eq!(client.get("k").unwrap().unwrap().version, first);
    assert_eq!(client.set_with("k", "w", absent).unwrap(), SetOutcome::Conflict(first));
    assert!(client.set_with("k", "w", exists).unwrap().is_stored());
    let found = client.get("k").unwrap().unwrap();
    assert_eq!(found.value, b"w");
    let lost = client.compare_and_set("k", first, "x").unwrap();
    assert_eq!(lost, SetOutcome::Conflict(found.version));
    assert!(client.compare_and_set("k", found.version, "x").unwrap().is_stored());
    assert_eq!(client.get("k").unwrap().unwrap().value, b"x");
}

#[test]
fn a_transaction_is_atomic() {
    let server = Server::start(&[]);
    let client = client_of(&server);
    let version = client.set("from", "10").unwrap();
    let moves = [Command::incr("from", -3), Command::incr("to", 3), Command::get("from")];
    let checks = [Check::version("from", version), Check::absent("to")];
    let answers = client.transaction(&checks, &moves).unwrap().expect("the checks hold");
    let seven = Value::Bytes(b"7".to_vec());
    assert_eq!(answers, [Value::Integer(7), Value::Integer(3), seven]);
    assert_eq!(client.transaction(&checks, &moves).unwrap(), None);
    assert_eq!(client.get("to").unwrap().unwrap().value, b"3");
    // A failing command does not affect the other commands.
    let answers = client.transaction(
        &[Check::value("to", "3"), Check::exists("from"), Check::created_by("from", version)],
        &[Command::set("to", "x"), Command::incr("to", 1), Command::delete("from")],
    );
    let answers = answers.unwrap().expect("the checks hold");
    assert_eq!((&answers[0], &answers[2]), (&status("OK"), &Value::Integer(1)));
    assert!(matches!(&answers[1], Value::Error(words) if words.starts_with("ERR ")), "{answers:?}");
    // A read-only transaction appends no log entry.
    let last = server.status_number("last");
    let answers = client.transaction(&[], &[Command::get("to"), Command::new(&["TTL", "to"])]);
    let x = Value::Bytes(b"x".to_vec());
    assert_eq!(answers.unwrap(), Some(vec![x, Value::Integer(-1)]));
    assert_eq!(server.status_number("last"), last);
    let empty: [&str; 0] = [];
    let error = client.transaction(&[], &[Command::new(&empty)]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WrongUsage);
}

#[test]
fn all_keys_with_a_prefix_are_found() {
    let server = Server::start(&[]);
    let client = client_of(&server);
    let names: Vec<String> = (0..5000).map(|n| format!("user*:{n:04}")).collect();
    let pairs: Vec<(&str, &str)> = names.iter().map(|name| (&name[..], "x")).collect();
    client.set_many(&pairs).unwrap();
    client.set_many(&[("userx:1", "x"), ("User*:1", "x"), ("other", "x")]).unwrap();
    let mut found: Vec<Vec<u8>> = client.scan("user*:").collect::<Result<_, _>>().unwrap();
    found.sort_unstable();
    found.dedup();
    assert!(found.iter().eq(names.iter().map(|name| name.as_bytes())), "{}", found.len());
    assert_eq!(client.scan("nobody").count(), 0);
    assert_eq!(client.scan("").filter(Result::is_ok).count(), 5003);
}

#[test]
fn any_member_serves_read_only_commands() {
    let cluster = Cluster::start(3);
    let client = connect(&cluster);
    let SetOutcome::Stored(min_version) =
        client.set_with("k", "v", SetOptions::default().ttl(Duration::from_secs(3600))).unwrap()
    else {
        panic!("there was no condition")
    };
    for _ in 0..6 {
        let read_from = Some(ReadFrom::RoundRobin);
        let nearby = CallOptions { read_from, min_version, ..CallOptions::default() };
        std::assert_matches!(client.with(nearby).ttl("k").unwrap(), Ttl::Left(_));
    }
}

const LEFT: &str = "local left = tonumber(redis.call('GET', KEYS[1]) or 0)
    if left < tonumber(ARGV[1]) then return false end
    return redis.call('DECRBY', KEYS[1], ARGV[1])";

#[test]
fn a_script_is_loaded_once_and_again_when_it_was_flushed() {
    let server = Server::start(&[]);
    let client = client_of(&server);
    client.set("stock", "10").unwrap();
    let take = client.script(LEFT);
    assert_eq!(take.run(&["stock"], &["3"]).unwrap(), Value::Integer(7));
    let before = server.status_number("last");
    assert_eq!(take.run(&["stock"], &["8"]).unwrap(), Value::Null);
    assert_eq!(server.status_number("last"), before + 1, "it is called by its name");
    client.command(&["SCRIPT", "FLUSH"]).unwrap();
    assert_eq!(take.run(&["stock"], &["7"]).unwrap(), Value::Integer(0));
    let error = take.read(&["stock"], &["0"]).unwrap_err();
    assert!(error.message().unwrap().starts_with("Write commands are not allowed"), "{error}");
    let length = client.script("return #KEYS + #ARGV");
    assert_eq!(length.read(&["a", "b"], &["c"]).unwrap(), Value::Integer(3));
    let error = client.script("return (").run::<&str, &str>(&[], &[]).unwrap_err();
    assert_eq!((error.kind(), error.cause()), (ErrorKind::WrongUsage, &Cause::CommandFailed));
}

/// Loaded scripts are replicated, and each call executes exactly once.
#[test]
fn a_loaded_script_survives_a_failover() {
    let mut cluster = Cluster::start(3);
    let client = connect(&cluster);
    let count = client.script("return redis.call('INCR', KEYS[1])");
    for number in 1..=60 {
        if number == 30 {
            cluster.kill(cluster.leader());
        }
        assert_eq!(count.run::<_, &str>(&["n"], &[]).unwrap(), Value::Integer(number));
    }
}

mod slow {
    use super::*;

    /// Each sum is returned once, so no retry has incremented twice.
    #[test]
    fn increments_apply_exactly_once_across_failovers() {
        let mut cluster = Cluster::start(3);
        let client = connect(&cluster);
        let mut sum = 0;
        for _ in 0..3 {
            let leader = cluster.leader();
            std::thread::scope(|scope| {
                let adds = scope.spawn(|| {
                    (1..=300).for_each(|n| assert_eq!(client.incr("n", 1).unwrap(), sum + n));
                });
                let half = sum + 100;
                let reads = connect(&cluster);
                until("some are added", || {
                    (reads.incr("n", 0).unwrap_or_default() >= half).then_some(())
                });
                cluster.kill(leader);
                adds.join().unwrap();
            });
            sum += 300;
            cluster.start_node(leader);
        }
        assert_eq!(client.get("n").unwrap().unwrap().value, sum.to_string().as_bytes());
    }
}
