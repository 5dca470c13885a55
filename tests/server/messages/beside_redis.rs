//! Sends the same commands to Redis 7.0 and kvorum over several connections, and compares what each
//! connection receives.

use std::collections::BTreeSet;

use crate::support::redis::Redis;
use crate::support::resp::Resp;
use crate::support::server::Server;
use crate::support::until;

/// The connections to one of the two servers.
struct Side {
    connections: Vec<Resp>,
    /// Their client ids.
    ids: Vec<String>,
}

impl Side {
    fn new(address: &str, connections: usize) -> Side {
        let mut connections: Vec<Resp> = (0..connections).map(|_| Resp::connect(address)).collect();
        let id = |connection: &mut Resp| {
            let id = connection.ask(&["CLIENT", "ID"]);
            id[0].trim_end().trim_start_matches(':').to_owned()
        };
        let ids = connections.iter_mut().map(id).collect();
        Side { connections, ids }
    }

    /// Executes a step, such as `2 GET key` on the third connection, and returns the messages of
    /// each connection. `$1` is the client id of the second. A transaction is one step, with `|`
    /// between its commands.
    fn take(&mut self, step: &str) -> Vec<Vec<String>> {
        let (sender, command) = step.split_once(' ').expect("a number and a command");
        let sender: usize = sender.parse().expect("a number");
        let mut received = vec![Vec::new(); self.connections.len()];
        for command in command.split(" | ") {
            let words = command.split(' ').map(|word| {
                let at = word.strip_prefix('$').and_then(|at| at.parse::<usize>().ok());
                at.map_or(word, |at| self.ids[at].as_str())
            });
            self.connections[sender].send(&words.collect::<Vec<_>>());
        }
        // The pushes to other connections are queued before the reply.
        received[sender] = self.connections[sender].received();
        for (received, connection) in received.iter_mut().zip(&mut self.connections) {
            received.extend(connection.received());
            // The reply to HELLO contains the server's version.
            received.retain(|text| !text.starts_with("%7 $6 server "));
        }
        if command.starts_with("CLIENT") {
            let ids = self.ids.iter().enumerate();
            for (at, id) in ids {
                for text in received.iter_mut().flatten() {
                    *text = text.replace(&format!("redirect :{id} "), &format!("redirect ${at} "));
                }
            }
        }
        received
    }
}

fn compare(steps: &str) {
    let (redis, server) = (Redis::start(&[]), Server::start(&[]));
    let mut theirs = Side::new(&redis.address().to_string(), 3);
    let mut ours = Side::new(server.address(), 3);
    let steps = steps.lines().map(str::trim).filter(|step| !step.is_empty());
    let mut differences = Vec::new();
    for step in steps {
        let (theirs, ours) = (theirs.take(step), ours.take(step));
        if theirs != ours {
            differences.push(format!("{step}\n  Redis:  {theirs:?}\n  kvorum: {ours:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn messages_reach_their_subscribers() {
    compare(
        "0 SUBSCRIBE a b a
        0 GET k
        0 CLIENT ID
        0 MULTI
        0 PING x y
        0 NOPE
        0 PSUBSCRIBE a*
        0 SSUBSCRIBE s
        1 PUBLISH a hello
        1 PUBLISH s nobody
        1 SPUBLISH s sharded
        1 SPUBLISH a nobody
        1 PUBSUB CHANNELS a*
        1 PUBSUB CHANNELS a b
        1 PUBSUB NUMSUB a b c
        1 PUBSUB NUMSUB
        1 PUBSUB NUMPAT
        1 PUBSUB SHARDCHANNELS
        1 PUBSUB SHARDNUMSUB s a
        1 PUBSUB NOPE
        0 UNSUBSCRIBE a
        0 UNSUBSCRIBE nope
        0 UNSUBSCRIBE
        0 UNSUBSCRIBE
        0 PUNSUBSCRIBE
        0 GET k
        0 SUNSUBSCRIBE
        0 SUNSUBSCRIBE
        0 GET k
        0 SUBSCRIBE again
        0 RESET
        0 GET k
        1 PUBSUB CHANNELS
        0 HELLO 3
        0 SUBSCRIBE a b
        0 PSUBSCRIBE ?
        0 GET k
        0 PUBLISH a own
        1 SUBSCRIBE a
        2 PUBLISH a both
        0 UNSUBSCRIBE b
        0 PUNSUBSCRIBE
        0 PUNSUBSCRIBE
        2 MULTI | PUBLISH a first | PUBLISH a second | DISCARD
        2 EVAL_RO return(redis.call('publish','a','x')) 0
        2 EVAL return(redis.call('subscribe','a')) 0
        1 PUBSUB NUMSUB a",
    );
}

#[test]
fn tracking_clients_receive_invalidations() {
    compare(
        "0 CLIENT TRACKINGINFO
        0 CLIENT GETREDIR
        0 CLIENT CACHING YES
        0 CLIENT TRACKING nope
        0 CLIENT TRACKING ON REDIRECT 999999
        0 CLIENT TRACKING ON REDIRECT x
        0 CLIENT TRACKING ON PREFIX a
        0 CLIENT TRACKING ON BCAST PREFIX a PREFIX ab
        0 CLIENT TRACKING ON BCAST OPTIN
        0 CLIENT TRACKING ON OPTIN OPTOUT
        0 HELLO 3
        0 CLIENT TRACKING ON
        0 CLIENT TRACKINGINFO
        0 CLIENT TRACKING ON BCAST
        0 GET k
        1 SET k 1
        1 SET k 2
        0 GET k
        0 SET k 3
        0 MGET k l m
        1 MSET k 1 l 2
        0 EXISTS k
        1 EXPIRE k 100
        0 STRLEN k
        1 RENAME k l
        0 GET l
        1 DEL l
        0 GET l
        1 FLUSHALL
        1 SET l 1
        0 GET l
        1 FLUSHDB
        0 MULTI | GET x | SET x 1 | EXEC
        0 EVAL return(redis.call('get',KEYS[1])) 1 y
        1 SET y 1
        0 CLIENT TRACKING ON NOLOOP
        0 GET x
        0 SET x 1
        1 SET x 1
        0 GET x
        1 SET x 2
        0 CLIENT TRACKING OFF
        0 GET x
        1 SET x 3
        0 CLIENT TRACKING ON BCAST PREFIX a PREFIX b
        0 CLIENT TRACKING ON BCAST PREFIX ax
        0 CLIENT TRACKING ON BCAST PREFIX c NOLOOP
        0 CLIENT TRACKINGINFO
        1 SET a1 1
        1 SET x 1
        0 SET b 1
        1 DEL b
        1 FLUSHALL
        0 CLIENT TRACKING ON
        0 CLIENT TRACKING OFF
        0 CLIENT TRACKING ON BCAST
        1 SET x 1
        0 CLIENT TRACKING OFF
        0 CLIENT TRACKING ON OPTIN
        0 CLIENT TRACKING ON OPTOUT
        0 CLIENT CACHING NO
        0 CLIENT CACHING nope
        0 GET x
        1 SET x 1
        0 CLIENT CACHING YES
        0 CLIENT TRACKINGINFO
        0 GET x
        0 GET y
        1 MSET x 1 y 1
        0 CLIENT CACHING YES
        0 MULTI | GET x | GET y | EXEC
        1 MSET x 1 y 1
        0 CLIENT TRACKING OFF
        0 CLIENT TRACKING ON OPTOUT
        0 CLIENT CACHING YES
        0 CLIENT CACHING NO
        0 CLIENT TRACKINGINFO
        0 GET x
        0 GET y
        1 MSET x 1 y 1
        0 RESET
        0 CLIENT TRACKINGINFO
        0 CLIENT TRACKING ON REDIRECT $2
        0 CLIENT TRACKINGINFO
        2 SUBSCRIBE __redis__:invalidate
        0 GET x
        1 SET x 2
        1 FLUSHALL
        2 UNSUBSCRIBE
        0 GET x
        1 SET x 2
        2 HELLO 3
        0 GET x
        1 SET x 3",
    );
}

#[test]
fn transactions_honour_watch_and_select() {
    compare(
        "0 WATCH a
        0 EXEC
        0 DISCARD
        1 SET a 1
        0 MULTI | PING | EXEC
        0 MULTI | EXEC nope
        0 MULTI | PING | EXEC
        0 MSET a 1 b 1 | SET c 1 | SET b 2 | WATCH a | UNWATCH | WATCH b | MULTI | GET b | EXEC
        0 SET b 3 | WATCH a | MULTI | DISCARD | WATCH b | MULTI | GET b | EXEC
        0 SET b 4 | WATCH a c | MULTI | NOPE | EXEC | WATCH b c | MULTI | GET b | EXEC
        0 SET b 5 | WATCH none | UNWATCH | WATCH b
        1 DEL b
        0 MULTI | PING | EXEC
        0 SET a 1 | WATCH a | SET a 2 | MULTI | SELECT 5 | SET k 5 | EXEC | SET k 0 | GET k
        0 SELECT 5 | GET k | SELECT 0 | GET k
        0 SET a 1 | MULTI | SELECT 5 | SET k 5 | EXEC | GET k | MULTI | SELECT 0 | EXEC | GET k
        0 MULTI | SELECT 5 | GET k | EXEC | SET k 6
        0 MULTI | SELECT 5 | SELECT 99 | EXEC | GET k
        0 SELECT 0 | GET k",
    );
}

#[test]
fn introspection_commands_are_parsed_as_in_redis() {
    compare(
        "0 CONFIG SET slowlog-log-slower-than -1
        0 SLOWLOG RESET
        0 SLOWLOG GET x
        0 SLOWLOG GET -2
        0 SLOWLOG GET -1
        0 CONFIG GET MaxMemory
        0 CONFIG GET MaxMemor?",
    );
}

/// Write commands whose keyspace events are compared.
const WRITES: &str = "
    SET a 1; SET a 2 EX 100; SET a 2 KEEPTTL; SET a 3 NX; SET a 3 XX GET; SET f 1 EX 100;
    SETNX a 1; SETNX b 1; SETEX a 100 x; PSETEX a 100000 x; GETSET a 1; GETDEL a; GETDEL a;
    GETEX b EX 100; GETEX b PERSIST; GETEX b PERSIST; GETEX b; GETEX b PXAT 1; GETEX b;
    MSET a 1 b 2 a 3; MSETNX a 1 z 1; MSETNX x1 1 x2 2; APPEND a x; APPEND a1 x;
    SETRANGE a 2 zz; SETRANGE nr 1 z; INCR n; INCR n; INCRBY n 2; DECR n; DECRBY n 2;
    INCRBYFLOAT n 1.5; INCR a; SETBIT bits 7 1; SETBIT bits 7 1; SETBIT bits 6 0; SETBIT bits 99 0;
    BITOP AND dst a bits; BITOP AND dst nokey; BITOP AND dst nokey; BITFIELD bf SET u8 0 1;
    BITFIELD bf GET u8 0; BITFIELD bf INCRBY u8 0 1; BITFIELD bf OVERFLOW FAIL INCRBY u8 0 255;
    BITFIELD bf SET u8 0 1 SET u8 8 1; BITFIELD bf SET u8 0 1; BITFIELD bf INCRBY u8 8 0;
    BITFIELD bf2 OVERFLOW FAIL INCRBY u8 0 256; DEL a b nokey; UNLINK a1;
    COPY n n2; COPY n n2 REPLACE; COPY n n3 DB 1; RENAME n n4; RENAME n4 n4; SET t 1;
    RENAME n4 t; RENAMENX t u; RENAMENX u u; RENAMENX u n2; MOVE n2 1; MOVE u 1; EXPIRE f 100;
    EXPIRE f 100 NX; EXPIRE nokey 100; PEXPIRE f 100000; EXPIREAT f 99999999999;
    PEXPIREAT f 99999999999999; PERSIST f; PERSIST f; EXPIRE f -1; SET f 1; PEXPIREAT f 1;
    SWAPDB 0 1; SWAPDB 0 1; FLUSHDB; FLUSHALL; MULTI | SET a 1 | INCR a | DEL a | EXEC;
    EVAL return(redis.call('incr','k')) 0;
    HSET h a 1 b 2; HMSET h c 3; HSETNX h a 1; HSETNX h d 4; HINCRBY h a 1; HINCRBYFLOAT h a 0.5;
    HDEL h none; HDEL h a b c d; SADD s 1 2 3 4; SADD s 1; SREM s 4; SREM s 4; SMOVE s s2 3;
    SUNIONSTORE s3 s s2; SINTERSTORE s3 s s2; SDIFFSTORE s3 s s2; SPOP s2; SPOP s 5;
    RPUSH l 3 1 2 5 4 6 7 8 9; LPUSH l 0; LPUSHX l 1; RPUSHX none 1; RPUSHX l 1; LSET l 0 7;
    LINSERT l BEFORE 5 4; LINSERT l BEFORE none 4; LREM l 1 4; LREM l 1 none; LTRIM l 0 -2;
    SORT l STORE l2; SORT none STORE l2; LPOP l; RPOP l 1; LMPOP 1 l LEFT; BLMPOP 0 1 l RIGHT;
    LMOVE l l2 LEFT RIGHT; RPOPLPUSH l l2; BLMOVE l l LEFT RIGHT 0; BRPOPLPUSH l l2 0;
    BLPOP none l 0; BRPOP l2 0; LTRIM l 1 0; ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9 i 10 j 11 k;
    ZADD z 1 a; ZADD z INCR 0.5 a; ZINCRBY z 0.25 a; ZREM z none; ZREM z a; ZRANGESTORE z2 z 0 1;
    ZUNIONSTORE z3 2 z z2; ZINTERSTORE z3 2 z z2; ZDIFFSTORE z3 2 z2 z; ZPOPMIN z; ZPOPMAX z;
    BZPOPMIN z 0; BZPOPMAX z 0; ZMPOP 1 z MIN; BZMPOP 0 1 z MAX; ZREMRANGEBYRANK z 0 0;
    ZREMRANGEBYSCORE z 0 6; ZREMRANGEBYLEX z - +; SET z2 1; RENAME s3 z2; COPY z2 z3; DEL z3;
    PFADD p a; PFADD p a; PFCOUNT p; PFMERGE p2 p; GEOADD g 13 38 a 15 37 b; GEOADD g 13 38 a;
    GEORADIUS g 13 38 9 km STORE g2; GEORADIUSBYMEMBER g a 9 km STOREDIST g2;
    GEOSEARCHSTORE g2 g FROMLONLAT 0 0 BYRADIUS 1 m; RESTORE r 0 x;
    XADD x 1-1 f v; XADD x MAXLEN 1 2-1 f v; XADD x 3-1 f v; XADD x 4-1 f v; XGROUP CREATE x g 0;
    XGROUP CREATECONSUMER x g c; XREADGROUP GROUP g d STREAMS x >; XCLAIM x g c 0 2-1;
    XAUTOCLAIM x g e 0 0; XACK x g 2-1; XDEL x 2-1; XDEL x 2-1; XTRIM x MAXLEN 1; XSETID x 9-1;
    XGROUP SETID x g 0; XGROUP DELCONSUMER x g c; XGROUP DESTROY x g;
    EVALSHA 0 0; FCALL f 0; FUNCTION FLUSH; FUNCTION DELETE x; FUNCTION LOAD x;
    FUNCTION RESTORE x; SELECT 3; SET other 1";

#[test]
fn changing_tracking_options_keeps_the_tracked_keys() {
    compare(
        "0 HELLO 3
        2 HELLO 3
        0 CLIENT TRACKING ON
        0 GET a
        0 CLIENT TRACKING ON NOLOOP
        1 SET a 1
        0 GET a
        0 CLIENT TRACKING ON REDIRECT $2
        1 SET a 2",
    );
}

/// A NOLOOP client caches the values that it has written.
#[test]
fn noloop_skips_only_the_writes_of_its_own_client() {
    compare(
        "0 HELLO 3
        0 CLIENT TRACKING ON NOLOOP
        0 SET a 1 | SET a 2 | SET a 3 | GET a
        1 SET a 4
        0 INCR a | GET a | INCR b | GET b
        1 MSET a 2 b 3
        0 MULTI | SET a 1 | SET a 2 | GET a | EXEC
        1 SET a 3
        0 EVAL return{redis.call('set',KEYS[1],1),redis.call('get',KEYS[1])} 1 a
        1 SET a 2
        0 GET a | SET a 1
        1 SET a 2
        0 CLIENT TRACKING OFF
        0 CLIENT TRACKING ON OPTIN
        0 CLIENT CACHING YES | CLIENT TRACKING ON OPTIN | GET a
        1 SET a 1",
    );
}

#[test]
fn pushes_are_delivered_while_replies_are_off() {
    compare(
        "0 HELLO 3
        0 CLIENT REPLY OFF | SUBSCRIBE a b | GET k | UNSUBSCRIBE b | CLIENT REPLY ON
        0 CLIENT REPLY SKIP | PSUBSCRIBE b* | GET k
        1 PUBLISH b x",
    );
}

#[test]
fn keyspace_events_match_those_of_redis() {
    let (redis, server) = (Redis::start(&[]), Server::start(&["--notify-keyspace-events", "Exg"]));
    let mut theirs = Side::new(&redis.address().to_string(), 2);
    let mut ours = Side::new(server.address(), 2);
    let settings = ours.take("0 CONFIG GET notify-keyspace-events");
    assert_eq!(settings[0], ["*2 $22 notify-keyspace-events $3 gxE "]);
    let mut both = |step: &str| (theirs.take(step), ours.take(step));
    let (_, answer) = both("0 CONFIG SET notify-keyspace-events KEAn");
    assert_eq!(answer[0], ["+OK "]);
    both("1 PSUBSCRIBE __key*");
    let (mut differences, mut names) = (Vec::new(), BTreeSet::new());
    for command in WRITES.split(';').map(str::trim) {
        names.insert(command.split(' ').next().unwrap().to_ascii_lowercase());
        let (theirs, ours) = both(&format!("0 {command}"));
        if theirs[1] != ours[1] {
            let (theirs, ours) = (&theirs[1], &ours[1]);
            differences.push(format!("{command}\n  Redis:  {theirs:?}\n  kvorum: {ours:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    // Every write of Redis is covered, unless kvorum refuses it.
    names.extend(["migrate", "pfdebug", "restore-asking"].map(String::from));
    let (theirs, ours) = both("0 COMMAND LIST FILTERBY ACLCAT write");
    let words = |list: &str| list.split(' ').map(str::to_owned).collect::<BTreeSet<String>>();
    let (theirs, ours) = (words(&theirs[0][0]), words(&ours[0][0]));
    let forgotten = ours.intersection(&theirs).filter(|word| {
        let is_name = word.starts_with(|letter: char| letter.is_ascii_lowercase());
        is_name && !names.contains(word.split('|').next().unwrap())
    });
    assert_eq!(forgotten.collect::<Vec<_>>(), Vec::<&String>::new());
}

#[test]
fn arrays_emit_the_events_of_redis_8() {
    let Some(program) = crate::support::program("redis8", "redis-server") else { return };
    let (redis, server) = (Redis::start_program(&program, &[]), Server::start(&[]));
    let mut theirs = Side::new(&redis.address().to_string(), 2);
    let mut ours = Side::new(server.address(), 2);
    assert_eq!(theirs.take("1 PSUBSCRIBE __key*"), ours.take("1 PSUBSCRIBE __key*"));
    let writes = "ARSET a 0 x; ARSET a 0 x; ARMSET a 1 x; ARINSERT a x; ARRING a 3 y; ARSEEK a 1; \
        ARSEEK b 1; ARDEL a 9; ARDEL a 0; ARDELRANGE a 7 9; ARDELRANGE a 9 0; \
        EVAL return(redis.call('arset','a',0,1)) 0; ARDEL a 0";
    for classes in ["KEAn", "Ka", "Kgl"] {
        let setting = format!("CONFIG SET notify-keyspace-events {classes}");
        for step in [&*setting].into_iter().chain(writes.split("; ")).map(|it| format!("0 {it}")) {
            assert_eq!(ours.take(&step), theirs.take(&step), "{classes}: {step}");
        }
    }
}

#[test]
fn an_expiry_is_published_once() {
    let server = Server::start(&["--notify-keyspace-events", "KEx"]);
    let mut client = Resp::connect(server.address());
    let mut listener = Resp::connect(server.address());
    listener.ask(&["PSUBSCRIBE", "__key*"]);
    for value in ["left alone", "written over"] {
        client.ask(&["SET", "k", value, "PX", "5"]);
        if value == "written over" {
            until("it has ended", || (client.ask(&["GET", "k"]) == ["$-1 "]).then_some(()));
            client.ask(&["SET", "k", "again"]);
        }
        let by_key = "*4 $8 pmessage $6 __key* $16 __keyspace@0__:k $7 expired ";
        let by_event = "*4 $8 pmessage $6 __key* $22 __keyevent@0__:expired $1 k ";
        assert_eq!([listener.next(), listener.next()], [by_key, by_event]);
    }
    assert_eq!(listener.received(), Vec::<String>::new());
}

/// Commands that Redis lacks use Redis's event names.
#[test]
fn acquiring_a_lock_publishes_an_event() {
    let server = Server::start(&["--notify-keyspace-events", "EAn"]);
    let mut client = Resp::connect(server.address());
    let mut listener = Resp::connect(server.address());
    listener.ask(&["PSUBSCRIBE", "__key*"]);
    let answer = client.ask(&["LOCK", "job", "60000", "first"]);
    let lease = answer[0].split_whitespace().nth(1).unwrap().trim_start_matches(':');
    client.ask(&["LOCK", "job", "60000", "second"]);
    client.ask(&["LEASE", "REVOKE", lease]);
    let received = listener.received().into_iter().map(|text| {
        let channel = text.split_whitespace().nth(6).unwrap();
        channel.strip_prefix("__keyevent@0__:").unwrap().to_owned()
    });
    assert_eq!(received.collect::<Vec<_>>(), ["new", "set", "del", "new", "set"]);
}

#[test]
fn a_noloop_write_does_not_hide_an_earlier_change_of_a_long_string() {
    let server = Server::start(&[]);
    let [mut other, mut tracker] = [(); 2].map(|()| Resp::connect(server.address()));
    other.ask(&["SETRANGE", "a", "100000", "x"]);
    tracker.ask(&["HELLO", "3"]);
    tracker.ask(&["CLIENT", "TRACKING", "ON", "BCAST", "NOLOOP"]);
    // Both writes go into one batch.
    server.pause();
    other.send(&["SETBIT", "a", "1", "1"]);
    tracker.send(&["SETBIT", "a", "2", "1"]);
    server.resume();
    while !tracker.next().contains("invalidate") {}
}
