//! Clients of Redis, unmodified, against the real binary: the `redis` crate, redis-cli,
//! redis-benchmark and redis-py. CI installs them; where one is missing its test fails and says
//! what to install.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Output};

use redis::{Commands as _, Connection, ErrorKind, RedisResult, ServerErrorKind};

use crate::support::process::Run as _;
use crate::support::resp::Resp;
use crate::support::{PATIENCE, until};

/// A server of its own for each test, and the programs that talk to it.
struct Server {
    server: crate::support::server::Server,
}

impl Server {
    fn start() -> Server {
        Server { server: crate::support::server::Server::start(&[]) }
    }

    fn port(&self) -> &str {
        self.server.address().rsplit_once(':').expect("host:port").1
    }

    fn connect(&self, protocol: &str) -> Connection {
        let url = format!("redis://127.0.0.1:{}/?protocol={protocol}", self.port());
        let client = redis::Client::open(url).unwrap();
        let connection = client.get_connection_with_timeout(PATIENCE).unwrap();
        connection.set_read_timeout(Some(PATIENCE)).unwrap();
        connection.set_write_timeout(Some(PATIENCE)).unwrap();
        connection
    }

    /// Runs a program with `-p` and this server's port in front of `args`.
    fn run(&self, program: &str, args: &[&str], stdin: &str) -> Output {
        let output = Command::new(program)
            .args(["-h", "127.0.0.1", "-p", self.port()])
            .args(args)
            .run_with_input(stdin);
        assert!(output.status.success(), "{program} {args:?}: {output:?}");
        output
    }

    /// Returns the output of redis-cli for one command line.
    fn cli(&self, args: &[&str]) -> String {
        String::from_utf8(self.run("redis-cli", args, "").stdout).unwrap()
    }

    /// Runs a script of this directory with the port as its argument.
    fn run_python(&self, script: &str) {
        let path = format!("{}/tests/server/{script}", env!("CARGO_MANIFEST_DIR"));
        let output = Command::new("python3").args([&path, self.port()]).run();
        assert!(
            output.status.success(),
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

#[test]
fn the_redis_crate_speaks_both_versions() {
    let server = Server::start();
    for protocol in ["resp2", "resp3"] {
        let mut redis = server.connect(protocol);
        let () = redis.set("key", "value").unwrap();
        let value: Option<String> = redis.get("key").unwrap();
        assert_eq!(value.as_deref(), Some("value"));
        let absent: Option<String> = redis.get("absent").unwrap();
        assert_eq!(absent, None);
        let binary: Vec<u8> = (0..=255).collect();
        let () = redis.set(&binary[..], &binary[..]).unwrap();
        let value: Vec<u8> = redis.get(&binary[..]).unwrap();
        assert_eq!(value, binary);
        let () = redis.mset(&[("a", "1"), ("b", "2"), ("a", "3")]).unwrap();
        let values: Vec<Option<String>> = redis.mget(&["a", "absent", "b"]).unwrap();
        assert_eq!(values, [Some("3".into()), None, Some("2".into())]);
        let length: usize = redis.strlen("key").unwrap();
        assert_eq!(length, 5);
        let existing: usize = redis.exists(&["a", "a", "absent"]).unwrap();
        assert_eq!(existing, 2);
        let kind: String = redis::cmd("TYPE").arg("a").query(&mut redis).unwrap();
        assert_eq!(kind, "string");
        let removed: usize = redis.del(&["a", "b", "absent"]).unwrap();
        assert_eq!(removed, 2);
        let removed: usize = redis.unlink(&["key"]).unwrap();
        assert_eq!(removed, 1);
        let removed: usize = redis.del(&binary[..]).unwrap();
        assert_eq!(removed, 1);
        let keys: u64 = redis::cmd("DBSIZE").query(&mut redis).unwrap();
        assert_eq!(keys, 0);
    }
}

#[test]
fn replies_to_a_pipeline_come_in_order() {
    let server = Server::start();
    for protocol in ["resp2", "resp3"] {
        let mut redis = server.connect(protocol);
        let mut pipeline = redis::pipe();
        for number in 0..1000 {
            pipeline.set("key", number).ignore().get("key");
            // Barriers and immediate replies among them must neither overtake nor be overtaken.
            if number % 100 == 0 {
                pipeline.cmd("ECHO").arg(number).cmd("DBSIZE");
            }
        }
        let replies: Vec<u64> = pipeline.query(&mut redis).unwrap();
        let expected = (0..1000).flat_map(|number| {
            let extra = if number % 100 == 0 { vec![number, 1] } else { Vec::new() };
            [number].into_iter().chain(extra)
        });
        assert_eq!(replies, expected.collect::<Vec<u64>>());
    }
}

#[test]
fn large_values_pass_and_larger_ones_are_refused() {
    let server = Server::start();
    let mut redis = server.connect("resp2");
    let largest = vec![b'x'; 64 << 20];
    let () = redis.set("key", &largest[..]).unwrap();
    let value: Vec<u8> = redis.get("key").unwrap();
    assert!(value == largest);
    let error = redis.set::<_, _, ()>("key", vec![b'y'; largest.len() + 1]).unwrap_err();
    assert!(error.to_string().contains("67108864 bytes (--value-bytes-max)"), "{error}");
    let value: Vec<u8> = redis.get("key").unwrap();
    assert!(value == largest);
}

#[test]
fn unsupported_commands_return_an_error_and_keep_the_connection() {
    let server = Server::start();
    let mut redis = server.connect("resp3");
    let commands: [&[&str]; 5] = [
        &["NOSUCH", "key", "value"],
        &["DEBUG", "SLEEP", "1"],
        &["CLIENT", "MAINT_NOTIFICATIONS", "ON"],
        &["AUTH", "password"],
        &["SELECT", "16"],
    ];
    for command in commands {
        let result: RedisResult<redis::Value> =
            redis::cmd(command[0]).arg(&command[1..]).query(&mut redis);
        let error = result.expect_err(command[0]);
        assert_eq!(error.kind(), ErrorKind::Server(ServerErrorKind::ResponseError), "{error}");
    }
    let value: Option<String> = redis.get("key").unwrap();
    assert_eq!(value, None);
}

fn ask(redis: &mut Connection, words: &str) -> RedisResult<redis::Value> {
    let words: Vec<&str> = words.split(' ').collect();
    redis::cmd(words[0]).arg(&words[1..]).query(redis)
}

const OK: RedisResult<redis::Value> = Ok(redis::Value::Okay);

/// The usual optimistic loop: WATCH, GET, MULTI, SET and EXEC, until there is no conflict.
#[test]
fn a_conflicting_transaction_is_retried() {
    let server = Server::start();
    for protocol in ["resp2", "resp3"] {
        let (mut redis, mut other) = (server.connect(protocol), server.connect(protocol));
        let () = redis.set("n", 1).unwrap();
        let mut attempts = 0;
        let (after,): (u64,) = redis::transaction(&mut redis, &["n"], |redis, pipeline| {
            attempts += 1;
            let before: u64 = redis.get("n")?;
            if attempts == 1 {
                let () = other.set("n", 10)?;
            }
            pipeline.set("n", before + 1).ignore().get("n").query(redis)
        })
        .unwrap();
        assert_eq!((after, attempts), (11, 2));
    }
}

#[test]
fn each_database_has_keys_of_its_own() {
    let server = Server::start();
    let mut redis = server.connect("resp3");
    assert_eq!(ask(&mut redis, "SET key zero"), OK);
    assert_eq!(ask(&mut redis, "SELECT 3"), OK);
    assert_eq!(ask(&mut redis, "EXISTS key"), Ok(redis::Value::Int(0)));
    assert_eq!(ask(&mut redis, "SET key three EX 100"), OK);
    let info: redis::InfoDict = redis::cmd("INFO").arg("keyspace").query(&mut redis).unwrap();
    assert_eq!(info.get::<String>("db0").as_deref(), Some("keys=1,expires=0,avg_ttl=0"));
    assert_eq!(info.get::<String>("db3").as_deref(), Some("keys=1,expires=1,avg_ttl=0"));
    assert_eq!(ask(&mut redis, "SWAPDB 0 3"), OK);
    assert_eq!(ask(&mut redis, "GET key"), Ok(redis::Value::BulkString(b"zero".into())));
    assert_eq!(ask(&mut redis, "FLUSHDB"), OK);
    assert_eq!(ask(&mut redis, "DBSIZE"), Ok(redis::Value::Int(0)));
    assert_eq!(ask(&mut redis, "SELECT 0"), OK);
    assert_eq!(ask(&mut redis, "GET key"), Ok(redis::Value::BulkString(b"three".into())));
}

/// Calls of SCAN find every key, and all of them once while nothing changes.
#[test]
fn scan_finds_all_keys() {
    let server = Server::start();
    let mut redis = server.connect("resp2");
    let mut pipeline = redis::pipe();
    (0..5000).for_each(|number| {
        pipeline.set(format!("sess:{number}"), number).ignore();
    });
    let () = pipeline.set("other", 1).ignore().query(&mut redis).unwrap();
    let keys = redis.scan_match::<_, String>("sess:*").unwrap();
    let mut keys: Vec<String> = keys.collect::<RedisResult<_>>().unwrap();
    keys.sort_unstable();
    keys.dedup();
    assert_eq!(keys.len(), 5000);
    let all: Vec<String> = redis.keys("*").unwrap();
    assert_eq!(all.len(), 5001);
}

#[test]
fn a_connection_can_pause_and_kill_clients() {
    let server = Server::start();
    let (mut redis, mut other) = (server.connect("resp3"), server.connect("resp2"));
    let id: u64 = redis::cmd("CLIENT").arg("ID").query(&mut other).unwrap();
    assert_eq!(ask(&mut redis, &format!("CLIENT KILL ID {id}")), Ok(redis::Value::Int(1)));
    assert!(ask(&mut other, "PING").is_err());
    assert!(ask(&mut redis, "CLIENT KILL 127.0.0.1:1").is_err());
    // Writes wait for the end of the pause, reads do not.
    let mut other = server.connect("resp2");
    assert_eq!(ask(&mut redis, "CLIENT PAUSE 100000 WRITE"), OK);
    other.send_packed_command(&redis::cmd("INCR").arg("n").get_packed_command()).unwrap();
    assert_eq!(ask(&mut redis, "GET n"), Ok(redis::Value::Nil));
    assert_eq!(ask(&mut redis, "CLIENT UNPAUSE"), OK);
    assert_eq!(other.recv_response(), Ok(redis::Value::Int(1)));
    let own: u64 = redis::cmd("CLIENT").arg("ID").query(&mut redis).unwrap();
    let own = ask(&mut redis, &format!("CLIENT KILL ID {own} SKIPME no"));
    assert_eq!(own, Ok(redis::Value::Int(1)));
    assert!(ask(&mut redis, "PING").is_err());
}

#[test]
fn client_reply_suppresses_replies() {
    let server = Server::start();
    let mut stream = TcpStream::connect(server.server.address()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let commands = [
        "CLIENT REPLY SKIP",
        "INCR n",
        "INCR n",
        "CLIENT REPLY OFF",
        "INCR n",
        "GET n",
        "INFO",
        "NOSUCH",
        "PING",
        "CLIENT REPLY ON",
        "GET n",
        "QUIT",
    ];
    for command in commands {
        let words: Vec<&str> = command.split(' ').collect();
        let mut packed = redis::cmd(words[0]);
        stream.write_all(&packed.arg(&words[1..]).get_packed_command()).unwrap();
    }
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, ":2\r\n+OK\r\n$1\r\n3\r\n+OK\r\n");
}

#[test]
fn some_settings_can_be_changed_while_the_node_runs() {
    let server = Server::start();
    // On a busy machine, the library's handshake could be slow, which would shift the IDs below.
    let mut raw = Resp::connect(server.server.address());
    assert_eq!(raw.ask(&["CONFIG", "SET", "slowlog-log-slower-than", "-1"]), ["+OK "]);
    drop(raw);
    let mut redis = server.connect("resp2");
    let length =
        |redis: &mut Connection| -> u64 { redis::cmd("SLOWLOG").arg("LEN").query(redis).unwrap() };
    assert_eq!(ask(&mut redis, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 2"), OK);
    for _ in 0..3 {
        ask(&mut redis, "KEYS *").unwrap();
    }
    assert_eq!(length(&mut redis), 2);
    type Slow = (u64, u64, u64, Vec<String>, String, String);
    let slow: Vec<Slow> = redis::cmd("SLOWLOG").arg("GET").query(&mut redis).unwrap();
    assert_eq!((slow[0].0, &slow[0].3[..]), (4, &["SLOWLOG".to_owned(), "LEN".to_owned()][..]));
    assert_eq!(slow[1].3, ["KEYS", "*"]);
    assert_eq!(ask(&mut redis, "SLOWLOG RESET"), OK);
    assert_eq!(length(&mut redis), 1, "the reset itself");
    // CONFIG SET is atomic.
    assert!(ask(&mut redis, "CONFIG SET slowlog-max-len 7 port 1").is_err());
    assert!(ask(&mut redis, "CONFIG SET slowlog-log-slower-than -2").is_err());
    assert_eq!(ask(&mut redis, "CONFIG SET maxmemory 100mb"), OK);
    assert!(ask(&mut redis, "CONFIG SET maxmemory -1").is_err());
    let settings: Vec<String> =
        redis::cmd("CONFIG").arg(&["GET", "slowlog-max-len"]).query(&mut redis).unwrap();
    assert_eq!(settings, ["slowlog-max-len", "2"]);
    let settings: Vec<String> =
        redis::cmd("CONFIG").arg(&["GET", "maxmemory"]).query(&mut redis).unwrap();
    assert_eq!(settings, ["maxmemory", "104857600"]);
    assert_eq!(ask(&mut redis, "CONFIG SET maxclients 1"), OK);
    let mut surplus = TcpStream::connect(server.server.address()).unwrap();
    surplus.write_all(b"*1\r\n$4\r\nPING\r\n").unwrap();
    let mut reply = String::new();
    surplus.read_to_string(&mut reply).unwrap();
    assert_eq!(reply, "-ERR max number of clients reached\r\n");
    assert_eq!(ask(&mut redis, "CONFIG RESETSTAT"), OK);
    let info: redis::InfoDict = redis::cmd("INFO").arg("stats").query(&mut redis).unwrap();
    assert_eq!(info.get::<u64>("total_connections_received"), Some(0));
    assert_eq!(info.get::<u64>("rejected_connections"), Some(0));
}

/// A single node has no replicas to wait for.
#[test]
fn wait_counts_replicas_and_waitaof_also_this_node() {
    let server = Server::start();
    let mut redis = server.connect("resp3");
    let mut ask = |words: &str| ask(&mut redis, words);
    let copies = |here, elsewhere| redis::Value::Array(vec![here, elsewhere]);
    let number = redis::Value::Int;
    assert_eq!(ask("WAIT 0 0"), Ok(number(0)));
    assert_eq!(ask("SET key value"), Ok(redis::Value::Okay));
    assert_eq!(ask("WAIT 2 0"), Ok(number(0)));
    assert_eq!(ask("WAITAOF 1 0 0"), Ok(copies(number(1), number(0))));
    assert_eq!(ask("READONLY"), Ok(redis::Value::Okay));
    assert_eq!(ask("GET key"), Ok(redis::Value::BulkString(b"value".into())));
    assert_eq!(ask("READWRITE"), Ok(redis::Value::Okay));
    assert!(ask("WAITAOF 2 0 0").is_err());
    let mut redis = server.connect("resp2");
    let pipeline: (bool, i64, i64, String) = redis::pipe()
        .set("key", "other")
        .cmd("WAIT")
        .arg(&[1, 0])
        .cmd("WAIT")
        .arg(&[0, 1])
        .get("key")
        .query(&mut redis)
        .unwrap();
    assert_eq!(pipeline, (true, 0, 0, "other".to_owned()));
}

#[test]
fn info_has_the_fields_that_clients_read() {
    let server = Server::start();
    let mut redis = server.connect("resp2");
    let () = redis.set("key", "value").unwrap();
    let info: redis::InfoDict = redis::cmd("INFO").query(&mut redis).unwrap();
    assert_eq!(info.get::<String>("role").as_deref(), Some("master"));
    assert_eq!(info.get::<u64>("loading"), Some(0));
    assert_eq!(info.get::<u16>("tcp_port"), server.port().parse().ok());
    assert_eq!(info.get::<String>("run_id").map(|id| id.len()), Some(40));
    assert_eq!(info.get::<u64>("connected_clients"), Some(1));
    let keys = info.get::<String>("db0");
    assert_eq!(keys.as_deref(), Some("keys=1,expires=0,avg_ttl=0"));
    let version = info.get::<String>("redis_version").unwrap();
    assert!(version.starts_with("7.4."), "{version}");
}

#[test]
fn connections_have_distinct_identities() {
    let server = Server::start();
    let (mut one, mut other) = (server.connect("resp2"), server.connect("resp3"));
    let () = redis::cmd("CLIENT").arg("SETNAME").arg("one").query(&mut one).unwrap();
    let name: Option<String> = redis::cmd("CLIENT").arg("GETNAME").query(&mut other).unwrap();
    assert_eq!(name, None);
    let id: u64 = redis::cmd("CLIENT").arg("ID").query(&mut one).unwrap();
    let list: String = redis::cmd("CLIENT").arg("LIST").query(&mut other).unwrap();
    assert_eq!(list.lines().count(), 2);
    let line = list.lines().find(|line| line.starts_with(&format!("id={id} "))).unwrap();
    assert!(line.contains(" name=one ") && line.contains(" resp=2 "), "{line}");
    assert!(line.contains(" lib-name=redis-rs "), "{line}");
}

#[test]
fn redis_cli_prints_what_it_prints_for_redis() {
    let server = Server::start();
    assert_eq!(server.cli(&["SET", "key", "two words"]), "OK\n");
    for version in ["-2", "-3"] {
        assert_eq!(server.cli(&[version, "GET", "key"]), "two words\n");
        assert_eq!(server.cli(&[version, "--no-raw", "GET", "absent"]), "(nil)\n");
        assert_eq!(server.cli(&[version, "--no-raw", "STRLEN", "key"]), "(integer) 9\n");
        let unknown = server.cli(&[version, "nonsense", "a"]);
        let expected = "ERR unknown command 'nonsense', with args beginning with: 'a'";
        assert_eq!(unknown.trim_end(), expected);
        assert!(server.cli(&[version, "INFO", "server"]).contains("redis_version:7.4."));
        assert!(server.cli(&[version, "COMMAND", "DOCS"]).contains("summary"));
    }
    assert!(server.cli(&["--json", "CONFIG", "GET", "save"]).contains(r#"{"save":""}"#));
    let piped = "SET a 1\nGET a\nMSET b 2 c 3\nMGET a b c\nDEL a b c\nDBSIZE\n";
    let output = server.run("redis-cli", &[], piped);
    let lines = String::from_utf8(output.stdout).unwrap();
    assert_eq!(lines.lines().collect::<Vec<_>>(), ["OK", "1", "OK", "1", "2", "3", "3", "1"]);
    let bulk = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n".repeat(100);
    let output = server.run("redis-cli", &["--pipe"], &bulk);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("errors: 0, replies: 100"), "{text}");
}

/// As Redis's documentation has it: LASTSAVE, BGSAVE, and LASTSAVE until it changes.
#[test]
fn redis_cli_triggers_a_snapshot() {
    let server = Server::start();
    let number = |args: &[&str]| -> u64 {
        server.cli(args).lines().next().unwrap().parse().expect("a number")
    };
    let before = number(&["LASTSAVE"]);
    until("the clock has moved on", || (number(&["TIME"]) > before).then_some(()));
    assert_eq!(server.cli(&["SET", "k", "v"]), "OK\n");
    assert_eq!(server.cli(&["BGSAVE"]), "Background saving started\n");
    until("it is saved", || (number(&["LASTSAVE"]) > before).then_some(()));
    let info = server.cli(&["INFO", "persistence"]);
    for line in [
        "rdb_changes_since_last_save:0",
        "rdb_bgsave_in_progress:0",
        "rdb_last_bgsave_status:ok",
        &format!("rdb_last_save_time:{}", number(&["LASTSAVE"])),
    ] {
        assert!(info.lines().any(|found| found.trim_end() == line), "{line}: {info}");
    }
    // A save succeeds even without changes.
    assert_eq!(server.cli(&["BGSAVE", "SCHEDULE"]), "Background saving started\n");
    assert_eq!(server.cli(&["BGSAVE", "NOW"]).trim_end(), "ERR syntax error");

    let mut socket = TcpStream::connect(server.server.address()).unwrap();
    socket.write_all(&b"*1\r\n$6\r\nBGSAVE\r\n".repeat(2)).unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "+Background saving started");
    assert_eq!(lines.next().unwrap(), "-ERR Background save already in progress");
}

#[test]
fn redis_cli_helps_while_a_command_is_typed() {
    Server::start().run_python("redis_cli_interactive.py");
}

mod programs {
    use super::*;

    #[test]
    fn redis_py_8_works_unmodified() {
        Server::start().run_python("redis_py.py");
    }

    #[test]
    fn redis_py_8_receives_messages_and_invalidations() {
        Server::start().run_python("redis_py_messages.py");
    }
}

mod slow {
    use super::*;

    /// Its PING_INLINE test opens connections with `PING\r\n`.
    #[test]
    fn redis_benchmark_runs() {
        let server = Server::start();
        let runs: [(&[&str], usize); 4] = [
            (&["-t", "ping,set,get,incr,mset", "-n", "2000", "-c", "10"], 5),
            (&["-t", "ping,set,get,mset", "-n", "20000", "-P", "16", "-r", "1000", "-d", "100"], 4),
            (&["-3", "-t", "ping,set,get,mset", "-n", "2000", "-c", "10"], 4),
            (&["-t", "ping", "-n", "2000", "-c", "10", "-k", "0"], 2),
        ];
        for (args, expected) in runs {
            let output = server.run("redis-benchmark", &[args, &["-q"]].concat(), "");
            let text = String::from_utf8_lossy(&output.stdout);
            let tests = text.matches("requests per second").count();
            assert!(tests >= expected, "{args:?}: {text}");
            // With `-k 0`, it prints advice on kernel settings.
            let printed = String::from_utf8_lossy(&output.stderr);
            let printed =
                printed.lines().find(|line| !line.starts_with("WARNING: Keepalive disabled."));
            assert_eq!(printed, None, "{args:?}");
        }
    }
}
