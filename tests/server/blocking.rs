//! Blocking commands on a single node.

use std::collections::BTreeSet;
use std::thread;

use kvorum::client::{Connection, Reply};
use kvorum_protocol::binary::RequestHead;
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op, Request, SessionSequence};

use crate::support::resp::{Resp, encode_text};
use crate::support::server::Server;
use crate::support::{deadline, until};

const NULL: &str = "*-1 ";
const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value ";

/// A server, and a connection to it that never blocks.
struct Node {
    server: Server,
    control: Resp,
}

impl Node {
    fn start(arguments: &[&str]) -> Node {
        let server = Server::start(arguments);
        Node { control: Resp::connect(server.address()), server }
    }

    fn connect(&self) -> Resp {
        Resp::connect(self.server.address())
    }

    fn ask(&mut self, line: &str) -> String {
        ask(&mut self.control, line)
    }

    fn blocked(&mut self) -> usize {
        let info = self.ask("INFO clients");
        let count = info.lines().find_map(|line| line.strip_prefix("blocked_clients:"));
        count.unwrap().parse().unwrap()
    }

    fn await_blocked(&mut self, count: usize) {
        until("the number of blocked clients", || (self.blocked() == count).then_some(()));
    }

    /// Sends a command on `client`, and waits until it is blocked.
    fn block_on(&mut self, client: &mut Resp, line: &str) {
        let before = self.blocked();
        send(client, line);
        self.await_blocked(before + 1);
    }

    fn block(&mut self, line: &str) -> Resp {
        let mut client = self.connect();
        self.block_on(&mut client, line);
        client
    }

    fn last_index(&self) -> u64 {
        self.server.status_number("last")
    }
}

fn send(client: &mut Resp, line: &str) {
    client.send(&line.split(' ').collect::<Vec<_>>());
}

fn ask(client: &mut Resp, line: &str) -> String {
    send(client, line);
    client.next()
}

fn popped(key: &str, element: &str) -> String {
    format!("*2 ${} {key} ${} {element} ", key.len(), element.len())
}

#[test]
fn every_blocking_command_waits_for_a_push_and_times_out() {
    let mut node = Node::start(&[]);
    for (command, push, reply) in [
        ("BLPOP other k TIMEOUT", "RPUSH k a b", "*2 $1 k $1 a "),
        ("BRPOP k k TIMEOUT", "RPUSH k a b", "*2 $1 k $1 b "),
        ("BLMOVE k to LEFT RIGHT TIMEOUT", "RPUSH k a b", "$1 a "),
        ("BLMOVEM k to LEFT RIGHT TIMEOUT COUNT 5 BULK", "RPUSH k a b", "*2 $1 a $1 b "),
        ("BLMOVEM k to LEFT LEFT TIMEOUT EXACTLY 2 OBO", "RPUSH k a b", "*2 $1 b $1 a "),
        ("BRPOPLPUSH k to TIMEOUT", "RPUSH k a b", "$1 b "),
        ("BLMPOP TIMEOUT 2 other k LEFT COUNT 5", "RPUSH k a b", "*2 $1 k *2 $1 a $1 b "),
        ("BZPOPMIN k TIMEOUT", "ZADD k 1 a 2 b", "*3 $1 k $1 a $1 1 "),
        ("BZPOPMAX k TIMEOUT", "ZADD k 1 a 2 b", "*3 $1 k $1 b $1 2 "),
        ("BZMPOP TIMEOUT 1 k MIN", "ZADD k 1 a 2 b", "*2 $1 k *1 *2 $1 a $1 1 "),
    ] {
        let before = node.last_index();
        assert_eq!(node.ask(&command.replace("TIMEOUT", "0.001")), NULL, "{command}");
        let mut client = node.block(&command.replace("TIMEOUT", "0"));
        assert_eq!(node.last_index(), before, "waiting writes nothing to the log");
        assert_eq!(node.ask(push), ":2 ");
        assert_eq!(client.next(), reply, "{command}");
        node.ask("FLUSHALL");
        node.ask(push);
        assert_eq!(node.ask(&command.replace("TIMEOUT", "0")), reply, "{command}");
        node.ask("FLUSHALL");
    }
    assert_eq!(node.blocked(), 0);
    assert_eq!(node.ask("BLPOP k -1"), "-ERR timeout is negative ");
    node.ask("HELLO 3");
    assert_eq!(node.ask("BLPOP k 0.001"), "_ ");
}

#[test]
fn waiters_are_served_in_order_and_a_new_one_does_not_overtake_them() {
    let mut node = Node::start(&[]);
    let mut clients: Vec<Resp> = (0..3).map(|_| node.block("BLPOP k 0")).collect();
    // A script's pushes are seen only when they are applied.
    let mut late = node.server.raw();
    let script = encode_text(&["EVAL", "return redis.call('RPUSH', 'k', 'a', 'b', 'c')", "0"]);
    late.send((script + &encode_text(&["BLPOP", "k", "0"])).as_bytes());
    for (client, element) in clients.iter_mut().zip(["a", "b", "c"]) {
        assert_eq!(client.next(), popped("k", element));
    }
    node.await_blocked(1);
    node.ask("RPUSH k d");
    let expected = b":3\r\n*2\r\n$1\r\nk\r\n$1\r\nd\r\n";
    assert_eq!(late.bytes(expected.len()), expected);
}

#[test]
fn pops_directly_follow_their_push_in_the_log() {
    let mut node = Node::start(&[]);
    let mut mover = node.block("BLMOVE k next LEFT LEFT 0");
    let mut second = node.block("BLPOP k 0");
    let mut linked = node.block("BLPOP next 0");
    assert_eq!(node.ask("RPUSH other a"), ":1 ");
    let before = node.last_index();
    // The pipelined pops are admitted before the push is applied, and still come too late.
    let mut producer = node.server.raw();
    let commands = [
        encode_text(&["RPUSH", "k", "a", "b"]),
        encode_text(&["LPOP", "k"]),
        encode_text(&["LPOP", "next"]),
    ];
    producer.send(commands.concat().as_bytes());
    assert_eq!(producer.bytes(14), b":2\r\n$-1\r\n$-1\r\n");
    assert_eq!(mover.next(), "$1 a ");
    assert_eq!(second.next(), popped("k", "b"));
    assert_eq!(linked.next(), popped("next", "a"));
    assert_eq!(node.last_index(), before + 6);
}

#[test]
fn every_way_to_create_a_key_wakes_its_waiters() {
    for arguments in [&[][..], &["--history-bytes", "1"]] {
        let mut node = Node::start(arguments);
        for lines in [
            &["RPUSH from a", "RENAME from k"][..],
            &["RPUSH from a", "COPY from k"],
            &["RPUSH from a", "SORT from ALPHA STORE k"],
            &["SELECT 1", "RPUSH k a", "MOVE k 0", "SELECT 0"],
            &["SELECT 1", "RPUSH k a", "SWAPDB 0 1", "SELECT 0"],
            &["MULTI", "RPUSH k lost", "DEL k", "EXEC", "MULTI", "RPUSH k a", "EXEC"],
            &["SET k string", "RPUSH k refused", "DEL k", "ZADD k 1 member", "DEL k", "RPUSH k a"],
        ] {
            let mut client = node.block("BLPOP k 0");
            lines.iter().for_each(|line| _ = node.ask(line));
            assert_eq!(client.next(), popped("k", "a"), "{lines:?}");
            node.ask("FLUSHALL");
        }
    }
}

#[test]
fn a_key_of_another_type_is_an_error() {
    let mut node = Node::start(&[]);
    send(&mut node.control, "SET string a");
    send(&mut node.control, "BLPOP absent string 0");
    assert_eq!([node.control.next(), node.control.next()], ["+OK ", WRONG_TYPE]);
    let mut mover = node.block("BRPOPLPUSH k string 0");
    let mut next = node.block("BLPOP k 0");
    node.ask("RPUSH k a");
    assert_eq!(mover.next(), WRONG_TYPE);
    assert_eq!(next.next(), popped("k", "a"));

    node.ask("RPUSH list a");
    let error = "ERROR WRONGTYPE Operation against a key holding the wrong kind of value";
    assert_eq!(node.server.text().ask("GET list"), error);
    assert_eq!(node.server.text().ask("INCR list"), error);
}

#[test]
fn transactions_and_scripts_do_not_block() {
    let mut node = Node::start(&[]);
    node.ask("MULTI");
    node.ask("BLPOP k 0");
    assert_eq!(node.ask("EXEC"), "*1 *-1 ");
    assert_eq!(node.ask("EVAL return(redis.call('BLPOP','k',0)) 0"), "$-1 ");
}

#[test]
fn later_commands_of_a_blocked_client_wait_but_invalidations_do_not() {
    let mut node = Node::start(&[]);
    let mut client = node.connect();
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET cached"] {
        ask(&mut client, line);
    }
    node.block_on(&mut client, "BLPOP k 0");
    send(&mut client, "SET later 1");
    node.ask("SET cached 1");
    assert_eq!(client.next(), ">2 $10 invalidate *1 $6 cached ");
    assert_eq!(node.ask("EXISTS later"), ":0 ");
    node.ask("RPUSH k a");
    assert_eq!([client.next(), client.next()], [popped("k", "a"), "+OK ".into()]);
}

#[test]
fn nothing_is_popped_for_a_client_that_is_gone() {
    let mut node = Node::start(&[]);
    drop(node.block("BLPOP k 0"));
    node.await_blocked(0);

    let mut half_closed = node.server.raw();
    half_closed.send(
        (encode_text(&["BLPOP", "k", "0"]) + &encode_text(&["SET", "later", "1"])).as_bytes(),
    );
    half_closed.finish();
    assert_eq!(half_closed.rest(), b"");

    let mut killed = node.block("BLPOP k 0");
    assert_eq!(node.ask("CLIENT KILL TYPE normal"), ":1 ");
    assert_eq!(killed.try_next(), None);

    node.ask("RPUSH k a");
    assert_eq!([node.ask("LLEN k"), node.ask("EXISTS later")], [":1 ", ":0 "]);
}

#[test]
fn client_unblock_ends_a_wait() {
    let mut node = Node::start(&[]);
    let mut client = node.connect();
    let id = ask(&mut client, "CLIENT ID").trim_matches([':', ' ']).to_owned();
    assert_eq!(node.ask(&format!("CLIENT UNBLOCK {id}")), ":0 ");
    for (mode, reply) in [
        ("", NULL),
        (" timeout", NULL),
        (" ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK "),
    ] {
        node.block_on(&mut client, "BLPOP k 0");
        assert!(node.ask(&format!("CLIENT LIST ID {id}")).contains(" flags=b "));
        assert_eq!(node.ask(&format!("CLIENT UNBLOCK {id}{mode}")), ":1 ");
        assert_eq!(client.next(), reply);
        assert!(node.ask(&format!("CLIENT LIST ID {id}")).contains(" flags=N "));
    }
    let error = "-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR ";
    assert_eq!(node.ask("CLIENT UNBLOCK 1 NOW"), error);
    assert_eq!(node.ask("CLIENT UNBLOCK one"), "-ERR value is not an integer or out of range ");
}

#[test]
fn a_wait_ends_with_its_permission() {
    let mut node = Node::start(&[]);
    node.ask("ACL SETUSER worker on nopass +@all ~a ~b");
    let [mut a, mut b] = ["BLPOP a 0", "BLPOP b 0"].map(|line| {
        let mut client = node.connect();
        assert_eq!(ask(&mut client, "AUTH worker any"), "+OK ");
        node.block_on(&mut client, line);
        client
    });
    node.ask("ACL SETUSER worker resetkeys ~b");
    let reply = a.next();
    assert!(reply.starts_with("-NOPERM "), "{reply}");
    assert_eq!(node.blocked(), 1);
    node.ask("ACL DELUSER worker");
    assert_eq!(b.try_next(), None);
}

#[test]
fn a_stopping_node_closes_its_blocked_clients_without_an_error() {
    let mut node = Node::start(&[]);
    let mut client = node.block("BLPOP k 0");
    node.server.terminate();
    assert_eq!(client.try_next(), None);
}

#[test]
fn the_slow_log_has_a_pop_that_was_served_after_a_wait() {
    let mut node = Node::start(&[]);
    node.ask("CONFIG SET slowlog-log-slower-than 0");
    let mut client = node.connect();
    ask(&mut client, "CLIENT SETNAME worker");
    node.block_on(&mut client, "BLPOP k 0");
    node.ask("RPUSH k a");
    assert_eq!(client.next(), popped("k", "a"));
    let log = node.ask("SLOWLOG GET 2");
    assert!(log.contains("*3 $5 BLPOP $1 k $1 0 $1") && log.contains("$6 worker"), "{log}");
}

/// Sends a command over the binary protocol, and returns its reply.
fn call(connection: &mut Connection, session: Option<SessionSequence>, line: &str) -> String {
    let (words, mut bytes) = (line.split(' ').collect::<Vec<_>>(), Vec::new());
    Call::encode(0, words.iter().map(|word| word.as_bytes()), &mut bytes);
    let request = Request::Write(Command { session, op: Op::Call(Call::written(&bytes)) });
    match connection.call(RequestHead::default(), &request, deadline()).unwrap() {
        Reply::Value { value, .. } => String::from_utf8_lossy(&value).replace("\r\n", " "),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_binary_call_waits_and_a_retry_in_a_session_returns_the_first_reply() {
    let mut node = Node::start(&[]);
    let mut connection = node.server.binary();
    let open = Request::Write(Command::new(Op::OpenSession { window: 4 }));
    let opened = connection.call(RequestHead::default(), &open, deadline());
    let Ok(Reply::Written { version }) = opened else { panic!("{opened:?}") };
    let first = Some(SessionSequence { session: version.0, sequence: 1 });
    for session in [None, first] {
        thread::scope(|scope| {
            let waiter = scope.spawn(|| call(&mut connection, session, "BLPOP k 0"));
            node.await_blocked(1);
            node.ask("RPUSH k a");
            assert_eq!(waiter.join().unwrap(), popped("k", "a"));
        });
    }
    assert_eq!(call(&mut connection, first, "BLPOP k 0"), popped("k", "a"));
    node.ask("RPUSH k b");
    assert_eq!(call(&mut connection, first, "BLPOP k 0"), popped("k", "a"));
    assert_eq!(node.ask("LLEN k"), ":1 ");
}

/// Returns the reply to a read of the entry `id` of the stream `key`, which has the field `f v`.
fn entry(key: &str, id: &str) -> String {
    format!("*1 *2 ${} {key} *1 *2 ${} {id} *2 $1 f $1 v ", key.len(), id.len())
}

#[test]
fn xread_resolves_its_ids_once_and_an_entry_wakes_every_reader() {
    let mut node = Node::start(&[]);
    node.ask("XADD s 1-1 f v");
    let before = node.last_index();
    assert_eq!(node.ask("XREAD BLOCK 1 STREAMS s $"), NULL);
    assert_eq!(node.ask("XREAD BLOCK 0 STREAMS s 0"), entry("s", "1-1"));
    assert_eq!(node.ask("XREAD BLOCK 0 STREAMS s +"), entry("s", "1-1"));
    let readers = ["s $", "s $", "absent s $ 1-1"];
    let mut readers = readers.map(|it| node.block(&format!("XREAD BLOCK 0 STREAMS {it}")));
    let mut later = node.block("XREAD BLOCK 0 STREAMS s 2-1");
    let mut first = node.block("XREAD COUNT 1 BLOCK 0 STREAMS new +");
    node.ask("XADD s 2-1 f v");
    readers.iter_mut().for_each(|reader| assert_eq!(reader.next(), entry("s", "2-1")));
    assert_eq!((node.blocked(), node.last_index()), (2, before + 1));

    ["MULTI", "XADD new 1-1 f v", "XADD new 1-2 f v", "EXEC"]
        .into_iter()
        .for_each(|it| _ = node.ask(it));
    assert_eq!(first.next(), entry("new", "1-1"));

    let mut reader = node.block("XREAD BLOCK 0 STREAMS large $");
    let value = "v".repeat(4 << 20);
    node.control.ask(&["XADD", "large", "1-1", "f", &value]);
    assert!(reader.next().ends_with(&format!(" {value} ")), "a long reply");

    node.ask("SET s string");
    assert_eq!(node.ask("XREAD BLOCK 0 STREAMS absent s $ $"), WRONG_TYPE);
    node.ask("DEL s");
    node.ask("XADD s 3-1 f v");
    assert_eq!(later.next(), entry("s", "3-1"));
}

#[test]
fn xread_can_be_unblocked_denied_and_tracked() {
    let mut node = Node::start(&[]);
    node.ask("ACL SETUSER reader on nopass +@all %R~s");
    let mut client = node.connect();
    for line in ["HELLO 3 AUTH reader any", "CLIENT TRACKING ON"] {
        ask(&mut client, line);
    }
    let id = ask(&mut client, "CLIENT ID").trim_matches([':', ' ']).to_owned();
    node.block_on(&mut client, "XREAD BLOCK 0 STREAMS s $");
    assert_eq!(node.ask(&format!("CLIENT UNBLOCK {id}")), ":1 ");
    assert_eq!(client.next(), "_ ");

    let invalidation = ">2 $10 invalidate *1 $1 s ";
    node.block_on(&mut client, "XREAD BLOCK 0 STREAMS s $");
    node.ask("XADD s 1-1 f v");
    assert_eq!(client.next(), invalidation);
    assert!(client.next().starts_with("%1 $1 s "));
    node.ask("XADD s 1-2 f v");
    assert_eq!(client.received(), [invalidation], "the reply is tracked too");
    ask(&mut client, "CLIENT TRACKING OFF");

    node.block_on(&mut client, "XREAD BLOCK 0 STREAMS s $");
    node.ask("ACL SETUSER reader resetkeys");
    assert!(client.next().starts_with("-NOPERM "));
}

#[test]
fn consumers_of_an_idle_stream_write_nothing_and_are_served_in_order() {
    let mut node = Node::start(&[]);
    node.ask("XGROUP CREATE s g $ MKSTREAM");
    node.ask("XGROUP CREATE s other $");
    let read =
        |consumer: &str, ms: u32| format!("XREADGROUP GROUP {consumer} BLOCK {ms} STREAMS s >");
    let (consumers, before) = (["g a", "g b", "other a"], node.last_index());
    for consumer in [consumers; 3].concat() {
        assert_eq!(node.ask(&read(consumer, 1)), NULL);
    }
    let [mut a, mut b, mut other] = consumers.map(|consumer| node.block(&read(consumer, 0)));
    assert_eq!(node.last_index(), before + 3, "only the creation of each consumer");

    // The pipelined read is admitted before the entry is applied, and still comes too late.
    let mut producer = node.server.raw();
    let commands = ["XADD s 1-1 f v", "XREADGROUP GROUP g late STREAMS s >"];
    producer.send(
        commands.map(|it| encode_text(&it.split(' ').collect::<Vec<_>>())).concat().as_bytes(),
    );
    assert_eq!(producer.bytes(14), b"$3\r\n1-1\r\n*-1\r\n");
    assert_eq!([a.next(), other.next()], [entry("s", "1-1"), entry("s", "1-1")]);
    assert_eq!(node.last_index(), before + 7);

    node.ask("XGROUP SETID s g 0");
    assert_eq!(b.next(), entry("s", "1-1"));
    assert_eq!(node.ask("XREADGROUP GROUP g idle BLOCK 0 STREAMS s 0"), "*1 *2 $1 s *0 ");
}

#[test]
fn an_exact_batch_waits_for_all_its_elements_and_lets_smaller_ones_pass() {
    let mut node = Node::start(&[]);
    let [mut three, mut two] =
        [3, 2].map(|count| node.block(&format!("BLMOVEM k to LEFT RIGHT 0 EXACTLY {count} BULK")));
    let before = node.last_index();
    node.ask("RPUSH k a");
    assert_eq!((node.blocked(), node.last_index()), (2, before + 1));
    node.ask("LINSERT k AFTER a b");
    assert_eq!(two.next(), "*2 $1 a $1 b ");
    node.ask("RPUSH k c d e f");
    assert_eq!(three.next(), "*3 $1 c $1 d $1 e ");
    assert_eq!(node.ask("LRANGE k 0 -1"), "*1 $1 f ");
}

#[test]
fn a_claiming_consumer_wakes_when_an_entry_becomes_idle_and_writes_nothing_until_then() {
    let mut node = Node::start(&[]);
    let read = |idle_ms: u32| format!("XREADGROUP GROUP g b CLAIM {idle_ms} BLOCK 0 STREAMS s >");
    let claimed = |reply: String| {
        let rest = reply.strip_prefix("*1 *2 $1 s *1 *4 $3 1-1 *2 $1 f $1 v :").expect(&reply);
        let numbers = rest.trim_end().split(" :").map(|number| number.parse::<u64>().unwrap());
        <[u64; 2]>::try_from(Vec::from_iter(numbers)).unwrap()
    };
    node.ask("XGROUP CREATE s g $ MKSTREAM");
    let mut consumer = node.block(&read(3_600_000));
    node.ask("XADD s 1-1 f v");
    assert_eq!(claimed(consumer.next()), [0, 0]);

    node.block_on(&mut consumer, &read(3_600_000));
    let before = node.last_index();
    let [idle_ms, deliveries] = claimed(node.ask(&read(300)));
    assert!(idle_ms >= 300 && deliveries == 1, "{idle_ms} {deliveries}");
    assert_eq!(node.last_index(), before + 1);

    // Another command brings the time of the claim forward.
    node.ask("XCLAIM s g a 0 1-1 IDLE 3599900 JUSTID");
    assert!(claimed(consumer.next())[0] >= 3_600_000);
    node.block_on(&mut consumer, &read(3_600_000));
    node.ask("XNACK s g FAIL IDS 1 1-1");
    assert_eq!(claimed(consumer.next())[1], 3);

    // A pending entry that was deleted wakes no consumer.
    node.ask("XDEL s 1-1");
    let before = node.last_index();
    assert_eq!(node.ask("XREADGROUP GROUP g b CLAIM 0 BLOCK 250 STREAMS s >"), NULL);
    assert_eq!(node.last_index(), before);
}

#[test]
fn a_consumer_gets_an_error_when_its_stream_or_group_is_removed() {
    let mut node = Node::start(&[]);
    let no_stream = "-UNBLOCKED the stream key no longer exists ";
    let no_group = "-NOGROUP the consumer group this client was blocked on no longer exists ";
    for (line, error) in [
        ("DEL s", no_stream),
        ("SET s string", no_stream),
        ("PEXPIRE s 1", no_stream),
        ("FLUSHALL", no_stream),
        ("SWAPDB 0 1", no_stream),
        ("XGROUP DESTROY s g", no_group),
    ] {
        let read = "XREADGROUP GROUP g a BLOCK 0 STREAMS s >";
        assert!(node.ask(read).starts_with("-NOGROUP No such key"));
        node.ask("XGROUP CREATE s g $ MKSTREAM");
        let mut consumers = [node.block(read), node.block(read)];
        node.ask(line);
        consumers.iter_mut().for_each(|consumer| assert_eq!(consumer.next(), error, "{line}"));
        node.ask("FLUSHALL");
    }
}

mod slow {
    use super::*;

    #[test]
    fn racing_timeouts_and_unblocks_deliver_each_element_once() {
        const ELEMENTS: usize = 400;
        let mut node = Node::start(&[]);
        let (ids, workers): (Vec<_>, Vec<_>) = (0..4)
            .map(|_| {
                let mut client = node.connect();
                let id = ask(&mut client, "CLIENT ID").trim_matches([':', ' ']).to_owned();
                let work = move || {
                    let replies = std::iter::repeat_with(|| ask(&mut client, "BLPOP k stop 0.001"));
                    let replies = replies.take_while(|reply| !reply.contains("stop"));
                    replies.filter(|reply| reply != NULL).collect::<Vec<_>>()
                };
                (id, thread::spawn(work))
            })
            .collect();
        for number in 0..ELEMENTS {
            send(&mut node.control, &format!("RPUSH k {number}"));
            node.ask(&format!("CLIENT UNBLOCK {}", ids[number % ids.len()]));
            node.control.next();
        }
        node.ask("RPUSH stop 1 2 3 4");
        let replies: Vec<String> = workers.into_iter().flat_map(|it| it.join().unwrap()).collect();
        assert_eq!(replies.len(), ELEMENTS);
        let expected: BTreeSet<_> = (0..ELEMENTS).map(|it| popped("k", &it.to_string())).collect();
        assert_eq!(BTreeSet::from_iter(replies), expected);
    }
}
