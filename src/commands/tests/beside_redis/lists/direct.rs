//! What a comparison with Redis 7.0 cannot show: newer behaviour, limits and permissions.

use kvorum_collections::Kind;
use kvorum_commands::acl::User;
use kvorum_commands::{ScriptKeys, Writes, blocking_of, run_for_script};
use kvorum_protocol::resp::{Args, Arguments};

use crate::node::Node;
use crate::words;

/// Returns a reply with spaces in place of its line ends.
fn ask(node: &mut Node, command: &str) -> String {
    let reply = String::from_utf8(node.ask(0, &words(command))).unwrap();
    reply.trim_end().replace("\r\n", " ")
}

fn expect(node: &mut Node, steps: &[(&str, &str)]) {
    for (command, reply) in steps {
        assert_eq!(ask(node, command), *reply, "{command}");
    }
}

fn with_args<R>(command: &str, then: impl FnOnce(Arguments<'_>) -> R) -> R {
    let mut args = Args::new();
    command.split(' ').for_each(|word| args.add(word.as_bytes()));
    then(args.of(&[]))
}

#[test]
fn newer_replies_are_those_of_redis_8() {
    let mut node = Node::new();
    let range = "-ERR value is out of range, value must between -9223372036854775807 and \
                 9223372036854775807";
    expect(
        &mut node,
        &[
            ("ZADD z 0.1 a 1e17 b", ":2"),
            ("ZRANGE z 0 -1 WITHSCORES", "*4 $1 a $3 0.1 $1 b $18 100000000000000000"),
            ("ZRANK z a WITHSCORE", "*2 :0 $3 0.1"),
            ("ZADD w 7 b", ":1"),
            ("ZUNION 2 z w WEIGHTS 2 3 AGGREGATE COUNT WITHSCORES", "*4 $1 a $1 2 $1 b $1 5"),
            ("ZINTER 2 z w AGGREGATE COUNT WITHSCORES", "*2 $1 b $1 2"),
            ("ZRANK z c WITHSCORE", "*-1"),
            ("ZRANK z a x", "-ERR syntax error"),
            ("ZRANK z a WITHSCORE x", "-ERR wrong number of arguments for 'zrank' command"),
            ("LPOS l a RANK -9223372036854775808", range),
            ("BLPOP l inf", "-ERR timeout is out of range"),
            ("BLPOP l 0x7FFFFFFFFFFFFF", "-ERR timeout is out of range"),
        ],
    );
    ask(&mut node, "HELLO 3");
    expect(&mut node, &[("ZREVRANK z a WITHSCORE", "*2 :1 ,0.1"), ("ZREVRANK y a WITHSCORE", "_")]);
}

#[test]
fn a_command_that_changes_nothing_keeps_the_version() {
    let mut node = Node::new();
    expect(&mut node, &[("RPUSH l a b", ":2"), ("ZADD z 1 a 2 b", ":2"), ("WATCH l z x", "+OK")]);
    let commands = "LPOP l 0,LREM l 0 c,LTRIM l 0 -1,LINSERT l AFTER c d,LSET l 2 c,LPUSHX x a,\
        LMOVE l z LEFT LEFT,BLMOVE x l LEFT LEFT 0,BLPOP x 0,BLPOP l -1,ZADD z 1 a,ZADD z NX 5 a,\
        ZADD z GT 0 a 1 b,ZADD x XX 1 a,ZADD z 3 c x d,ZINCRBY z 0 a,ZREM z c,ZPOPMIN z 0,\
        ZREMRANGEBYSCORE z 5 6,ZUNIONSTORE z 1 l,ZINTERSTORE x 2 z x,SORT l STORE z";
    commands.split(',').for_each(|command| drop(ask(&mut node, command)));
    expect(&mut node, &[("MULTI", "+OK"), ("EXEC", "*0")]);
}

/// The expected events were recorded from Redis 7.0.
#[test]
fn keyspace_events_are_those_of_redis() {
    let mut node = Node::new();
    for (command, events) in [
        ("RPUSH l 1 2 3 4 5 6", "rpush:l"),
        ("LPUSHX l 0", "lpush:l"),
        ("LSET l 0 7", "lset:l"),
        ("LINSERT l AFTER 7 8", "linsert:l"),
        ("LREM l 0 8", "lrem:l"),
        ("LREM l 0 8", ""),
        ("LTRIM l 0 -1", "ltrim:l"),
        ("SORT l STORE m", "sortstore:m"),
        ("LPOP l 2", "lpop:l"),
        ("BRPOP x l 0", "rpop:l"),
        ("LMPOP 1 l LEFT COUNT 3", "lpop:l"),
        ("RPOPLPUSH l l", "lpush:l rpop:l"),
        ("LMOVE l m LEFT RIGHT", "rpush:m lpop:l del:l"),
        ("LTRIM m 1 0", "ltrim:m del:m"),
        ("ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g", "zadd:z"),
        ("ZADD z 1 a", ""),
        ("ZADD z INCR 1 g", "zincr:z"),
        ("ZINCRBY z 0 g", ""),
        ("ZRANGESTORE y z 0 0", "zrangestore:y"),
        ("ZUNIONSTORE y 1 z", "zunionstore:y"),
        ("ZINTERSTORE y 1 z", "zinterstore:y"),
        ("ZDIFFSTORE y 1 z", "zdiffstore:y"),
        ("ZDIFFSTORE y 2 z z", "del:y"),
        ("ZREM z a", "zrem:z"),
        ("ZREMRANGEBYRANK z 0 0", "zremrangebyrank:z"),
        ("ZREMRANGEBYSCORE z 3 3", "zremrangebyscore:z"),
        ("ZPOPMIN z", "zpopmin:z"),
        ("BZPOPMAX z 0", "zpopmax:z"),
        ("ZMPOP 1 z MIN", "zpopmin:z"),
        ("ZREMRANGEBYLEX z - +", "zremrangebylex:z del:z"),
    ] {
        ask(&mut node, command);
        assert_eq!(std::mem::take(&mut node.model.events).join(" "), events, "{command}");
    }
}

#[test]
fn blocking_commands_report_their_conditions() {
    let waits = |command: &str| {
        with_args(command, |args| {
            let found = blocking_of(args)?.map_err(|reply| String::from_utf8(reply).unwrap());
            Some(found.map(|it| (it.timeout_ms, it.kind, it.keys().collect::<Vec<_>>().concat())))
        })
    };
    for (command, timeout_ms, kind, keys) in [
        ("BLPOP a b 0", None, Kind::List, "ab"),
        ("brpop a 0.0001", Some(1), Kind::List, "a"),
        ("BLMOVE a b LEFT RIGHT 1.5", Some(1500), Kind::List, "a"),
        ("BRPOPLPUSH a b 2", Some(2000), Kind::List, "a"),
        ("BLMPOP 1 2 a b LEFT COUNT 3", Some(1000), Kind::List, "ab"),
        ("BZPOPMIN a b 1", Some(1000), Kind::SortedSet, "ab"),
        ("BZPOPMAX a -0", None, Kind::SortedSet, "a"),
        ("BZMPOP 0 1 a MAX", None, Kind::SortedSet, "a"),
    ] {
        assert_eq!(waits(command), Some(Ok((timeout_ms, kind, keys.into()))), "{command}");
    }
    for (command, error) in [
        ("BLPOP a -1", "timeout is negative"),
        ("BRPOPLPUSH a b x", "timeout is not a float or out of range"),
        ("BLMOVE a b UP LEFT x", "syntax error"),
        ("BZMPOP x 0 a MIN", "numkeys should be greater than 0"),
    ] {
        assert_eq!(waits(command), Some(Err(format!("-ERR {error}\r\n"))), "{command}");
    }
    for command in ["LPOP a", "LMPOP 1 a LEFT", "BLPOP a", "NOSUCH"] {
        assert_eq!(waits(command), None, "{command}");
    }
}

#[test]
fn sort_orders_bytes_and_keeps_the_order_of_ties() {
    expect(
        &mut Node::new(),
        &[
            ("RPUSH l b a\0b B a\0a", ":4"),
            ("SORT l ALPHA", "*4 $1 B $3 a\0a $3 a\0b $1 b"),
            ("SORT l BY w_* ALPHA DESC", "*4 $1 b $3 a\0b $1 B $3 a\0a"),
            ("SADD s 9 10 8", ":3"),
            ("SORT s BY nosort", "*3 $2 10 $1 8 $1 9"),
        ],
    );
}

#[test]
fn sort_needs_permission_for_the_keys_of_its_options() {
    for (rules, command, is_permitted) in [
        ("~l", "SORT_RO l BY nosort ALPHA", true),
        ("%R~l %W~d", "SORT l STORE d", true),
        ("~l", "SORT l STORE d", false),
        ("~l ~w*", "SORT l BY w*", false),
        ("~l %W~*", "SORT_RO l GET w*", false),
        ("%R~*", "SORT l BY w* GET x*", true),
        ("%R~*", "SORT l STORE d", false),
        ("%R~* %W~d", "SORT l STORE e STORE d", true),
        ("%R~* %W~d", "SORT l STORE d LIMIT 0 1 STORE e", false),
        ("%R~*", "SORT l GET STORE BY STORE", true),
    ] {
        let user = User::parse(format!("on +@all {rules}").as_bytes());
        let permitted = with_args(command, |args| user.permits(args, 0));
        assert_eq!(permitted.is_ok(), is_permitted, "{rules}: {command}");
        let (mut node, mut reply) = (Node::new(), Vec::new());
        let keys = &mut ScriptKeys::Write(&mut node.model, Writes::All);
        with_args(command, |args| run_for_script(Some(&user), keys, args, usize::MAX, &mut reply));
        assert_eq!(!reply.starts_with(b"-"), is_permitted, "{rules}: {command} in a script");
    }
}

#[test]
fn commands_over_a_limit_are_refused_and_change_nothing() {
    let mut node = Node::new();
    let members: Vec<String> = (0..10_000).map(|at| format!("{at} {at}")).collect();
    ask(&mut node, &format!("ZADD z {}", members.join(" ")));
    let huge = "x".repeat(16 << 20);
    ask(&mut node, &format!("ZADD big 1 {huge}"));
    let elements = "-ERR the command is over the limit of 16777216 elements to process";
    let bytes = "-ERR data to process is over the limit of 1073741824";
    for (command, error) in [
        (format!("ZUNIONSTORE d 4000{}", " z".repeat(4000)), elements),
        (format!("ZINTERCARD 4000{}", " z".repeat(4000)), elements),
        (format!("ZDIFF 4000{}", " z".repeat(4000)), elements),
        (format!("SORT z{} STORE d", " GET #".repeat(4000)), elements),
        (format!("ZUNION 100{}", " big".repeat(100)), bytes),
        (format!("SORT big ALPHA{} STORE d", " GET #".repeat(100)), bytes),
        (format!("SORT z STORE {}", &huge[..1 << 16]), "-ERR key is over the limit of 65535"),
    ] {
        assert_eq!(ask(&mut node, &command), error, "{}", &command[..12]);
    }
    expect(&mut node, &[("DBSIZE", ":2")]);
}
