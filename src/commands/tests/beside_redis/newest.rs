//! The commands and options of cluster version 9, beside Redis 8.8 and Valkey 9.1.

use kvorum_protocol::cluster_version::SHARDS;
use kvorum_test_support::program;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::node::Node;
use crate::redis::Redis;
use crate::{Hooks, compare_at, compare_with, difference, shown, words};

#[test]
fn bit_selections() {
    let Some(program) = program("redis8", "redis-server") else { return };
    let operations =
        ["DIFF", "DIFF1", "ANDOR", "ONE"].map(|it| format!("BITOP {it} <key> <key> [<key>]*"));
    let others = ["MSET a <value> b <value> c <value>", "MGET a b c", "RPUSH <key> x"];
    let patterns: Vec<_> = operations.iter().map(String::as_str).chain(others).collect();
    compare_at(Redis::start_program(&program), "bit selections", &patterns, Hooks::NONE);
}

#[test]
fn equal_text_weights_keep_the_order_of_a_list() {
    let set_up =
        |_: &mut SmallRng| ["RPUSH l e c a d b", "MSET w_a x w_c x w_d y"].map(words).into();
    let patterns = ["SORT l BY w_* ALPHA [DESC] [LIMIT <small> <small>] [STORE l]"];
    compare_with("ties", &patterns, Hooks { set_up, ..Hooks::NONE });
}

#[test]
fn version_8_applies_these_commands_as_it_did() {
    let mut node = Node::new();
    node.model.cluster_version = SHARDS;
    for (command, reply) in [
        ("BITOP ONE a b", "-ERR syntax error"),
        ("GEOSEARCHSTORE a b BYPOLYGON 3 0 0 2 0 1 2", "-ERR syntax error"),
        ("HSETEX h NX FIELDS 1 f 1", "-ERR unknown argument"),
        ("RPUSH l b a", ":2"),
        ("SORT l BY w_* ALPHA", "*2\r\n$1\r\na"),
    ] {
        assert!(node.ask(0, &words(command)).starts_with(reply.as_bytes()), "{command}");
    }
}

mod programs {
    use super::*;

    #[test]
    fn polygons_contain_the_members_of_valkey_in_its_order() {
        let Some(program) = program("valkey", "valkey-server") else { return };
        let mut valkey = Redis::start_program(&program);
        for seed in 0..100 {
            let random = &mut SmallRng::seed_from_u64(seed);
            let spread = 40.0 / f64::from(1 << random.random_range(0..14));
            let center = [139.0, 44.0].map(|limit: f64| random.random_range(-limit..limit));
            let mut near = || {
                center.map(|it| (it + random.random_range(-spread..spread)).to_string()).join(" ")
            };
            let members: String = (0..60).map(|number| format!(" {} p{number}", near())).collect();
            let mut commands = vec![words(&format!("GEOADD a{members}"))];
            for (count, options) in [(3, "WITHHASH"), (4, "COUNT 3 ANY"), (9, "DESC WITHDIST")] {
                let vertices: Vec<_> = (0..count).map(|_| near()).collect();
                let polygon = format!("BYPOLYGON {count} {}", vertices.join(" "));
                commands.push(words(&format!("GEOSEARCH a {polygon} {options}")));
                commands.push(words(&format!("GEOSEARCHSTORE b a {polygon}")));
            }
            if let Some(found) = difference(&mut valkey, "2", &commands, Hooks::NONE) {
                panic!("seed {seed}: {}\n{found}", shown(&found.command));
            }
        }
    }

    #[test]
    fn options_of_valkey() {
        let Some(program) = program("valkey", "valkey-server") else { return };
        let mut valkey = Redis::start_program(&program);
        let commands = "HSETEX h XX FIELDS 1 f 1; HSETEX h NX NX FIELDS 1 f 2; \
            HSETEX h NX FIELDS 1 g 3; \
            HSETEX h XX FNX FIELDS 1 f 4; HSETEX h XX FIELDS 1 g 5; HSETEX h NX XX FIELDS 1 f 6; \
            HGETALL h; GEOSEARCH g #; GEOSEARCH g # #; GEOSEARCH h #; GEOSEARCH g # FROMMEMBER m; \
            GEOSEARCH g FROMLONLAT 1 1 #; GEOSEARCH g # BYBOX 1 1 m; GEOSEARCH g BYRADIUS 1 m #; \
            GEOSEARCH g BYPOLYGON 2 1 1 2 2; GEOSEARCH g BYPOLYGON 3 1 1 2 2 3; \
            GEOSEARCH g BYPOLYGON x 1 1 2 2; GEOSEARCH g BYPOLYGON 3 1 1 2 2 3 90; \
            GEOSEARCH g ASC ASC ASC BYPOLYGON 3; GEORADIUS g 1 1 1 m #";
        let commands = commands.replace('#', "BYPOLYGON 3 0 0 2 0 1 2");
        let commands: Vec<_> = commands.split("; ").map(words).collect();
        if let Some(found) = difference(&mut valkey, "2", &commands, Hooks::NONE) {
            panic!("{}\n{found}", shown(&found.command));
        }
    }
}
