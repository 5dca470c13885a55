//! `MSETEX`, which Redis 7.0 lacks.

use kvorum_commands::run_slice;
use kvorum_protocol::command::Call;
use kvorum_protocol::resp::{Args, Slice};

use super::{outcome, replay};
use crate::node::Node;

#[test]
fn replies_and_events_are_those_of_redis_8() {
    replay(
        "MSETEX 1 a 1 => :1 set:a
         MSETEX 0 a 1 => -ERR invalid numkeys value
         MSETEX x a 1 => -ERR invalid numkeys value
         MSETEX 2147483648 a 1 => -ERR invalid numkeys value
         MSETEX 2147483647 a 1 => -ERR wrong number of key-value pairs
         MSETEX 2 a 1 b => -ERR wrong number of key-value pairs
         MSETEX 1 a 1 NX NX => :0
         MSETEX 1 a 1 NX XX => -ERR syntax error
         MSETEX 1 a 1 GET => -ERR syntax error
         MSETEX 1 a 1 IFEQ 1 => -ERR syntax error
         MSETEX 1 a 1 PERSIST => -ERR syntax error
         MSETEX 1 a 1 EX => -ERR syntax error
         MSETEX 1 a 1 EX 10 PX 20 => -ERR syntax error
         MSETEX 1 a 1 EX 10 KEEPTTL => -ERR syntax error
         MSETEX 1 a 1 EX x => -ERR value is not an integer or out of range
         MSETEX 1 a 1 EX 0 NX => -ERR invalid expire time in 'msetex' command
         MSETEX 1 a 1 EX x EX 20 => :1 expire:a set:a
         MSETEX 2 a 1 b 2 KEEPTTL => :1 set:a set:b
         TTL a => :20
         TTL b => :-1
         MSETEX 2 a 1 b 2 PXAT 1 => :1 expire:a set:a expire:b set:b
         EXISTS a b => :0
         MSETEX 2 a 1 a 2 NX EX 100 => :1 expire:a set:a expire:a set:a
         MSETEX 2 a 3 c 3 XX => :0
         GET a => $1 2
         LPUSH l x => :1 lpush:l
         MSETEX 2 a 1 l 2 XX => :1 set:a set:l
         TTL a => :-1
         COMMAND GETKEYS MSETEX 2 a 1 b 2 NX => *2 $1 a $1 b",
    );
}

#[test]
fn the_size_of_a_slice_does_not_change_the_result() {
    for keys_max in 1..8 {
        let (mut node, mut slice) = (Node::new(), Slice::WHOLE);
        slice.set_keys_max(keys_max);
        for (command, expected) in [
            ("MSETEX 3 c 1 d 1 e 1 NX", b":1\r\n"),
            ("MSETEX 3 a 2 b 2 c 2 NX", b":0\r\n"),
            ("MSETEX 2 d 3 f 3", b":1\r\n"),
        ] {
            let (mut call, mut args, mut reply) = (Vec::new(), Args::new(), Vec::new());
            Call::encode(0, crate::words(command).iter().map(Vec::as_slice), &mut call);
            while reply.is_empty() || slice.is_midway() {
                reply.clear();
                run_slice(&mut node.model, Call::written(&call), &mut slice, &mut args, &mut reply);
            }
            assert_eq!(reply, expected, "{command}");
        }
        let values = outcome(&mut node, "MGET a c d e f");
        assert_eq!(values, "*5 $-1 $1 1 $1 3 $1 1 $1 3 set:c set:d set:e set:d set:f");
    }
}
