//! Path commands on large JSON documents, which have outlines from cluster version 11 on. The
//! former version scans the text, and serves as the model.

use kvorum_protocol::cluster_version::{NEWEST, RELEASE_0_1_4};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::support::is_exhaustive;
use crate::support::replica::Replica;

/// `P` stands for a path, `V` for a value, and `I` for an index.
const COMMANDS: &str = "GET k P,\
    GET k P P,MGET k absent P,TYPE k P,ARRLEN k P,OBJLEN k P,STRLEN k P,\
    OBJKEYS k P,RESP k P,ARRINDEX k P 7,SET k P V,SET k P V,SET k P V NX,SET k P V XX,MERGE k P V,\
    MSET k P V,MSET k P V k P V,DEL k P,CLEAR k P,TOGGLE k P,NUMINCRBY k P 999,STRAPPEND k P \"x\",\
    ARRAPPEND k P V V,ARRAPPEND k P V,ARRINSERT k P I V,ARRPOP k P,ARRPOP k P I,ARRTRIM k P I I";

fn document(count: usize) -> String {
    let user = |at| format!(r#""u{at}":{{"n":{at},"ok":true,"name":"x","list":[1,7]}}"#);
    let users = Vec::from_iter((0..count).map(user)).join(",");
    let list = Vec::from_iter((0..4 * count).map(|at| format!("[{at}]"))).join(",");
    format!(r#"{{"n":1,"users":{{{users}}},"list":[{list}],"name":"{}"}}"#, "é".repeat(3000))
}

fn draw_word(word: &str, rng: &mut SmallRng) -> String {
    let index = rng.random_range(-3000..3000) / [1, 1000][rng.random_range(0..2)];
    let user = format!(".users.u{}", rng.random_range(0..40) * 19);
    let mut pick = |all: &[&str]| (*all.choose(rng).unwrap()).to_owned();
    match word {
        "I" => index.to_string(),
        "V" => pick(&["1", "null", "[]", r#"{"n":null,"list":[2]}"#, &document(3), &document(100)]),
        "P" => {
            let (element, slice) =
                (format!(".list[{index}]"), format!(".list[{index}:{}:2]", index + 5));
            let start =
                pick(&[&user, &user, &user, &element, &element, &slice, ".list", ".absent"]);
            let end =
                ["", "", "", ".n", ".ok", ".name", ".list", "[0]", ".users.u2.n", ".*", "..n"];
            let rare =
                ["$", ".", "$.users", "$.name", "$.users[?(@.n==$.n)].n", "$.users[?(@.n==19)].n"];
            let (path, rare) = (pick(&["$", "$", ""]) + &start + &pick(&end), pick(&rare));
            if rng.random_bool(0.03) { rare } else { path }
        }
        _ => word.into(),
    }
}

fn draw(rng: &mut SmallRng) -> Vec<String> {
    let command = *Vec::from_iter(COMMANDS.split(',')).choose(rng).unwrap();
    format!("JSON.{command}").split(' ').map(|word| draw_word(word, rng)).collect()
}

/// Returns a script of several commands, whose changes are dropped if it does not end.
fn draw_script(rng: &mut SmallRng) -> String {
    let mut script = "EVAL r={};".to_owned();
    for _ in 0..3 {
        let words = match rng.random_range(0..8) {
            0 => ["EXPIRE", "k", "1000"].map(String::from).into(),
            1 => ["COPY", "k", "copy", "REPLACE"].map(String::from).into(),
            _ => draw(rng),
        };
        script += &format!("r[#r+1]=redis.pcall('{}');", words.join("','"));
    }
    let excess = "repeat\nredis.call('SETRANGE',#r,2^25,'x');r[#r+1]=1;until(false);";
    script + if rng.random_bool(0.1) { excess } else { "" } + "return(r) 0"
}

#[test]
fn an_outline_changes_no_reply_and_no_text() {
    for seed in 0..if is_exhaustive() { 60 } else { 6 } {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let [mut model, mut outlined] = [RELEASE_0_1_4, NEWEST].map(Replica::at_version);
        for step in 0..200 {
            let line = match rng.random_range(0..20) {
                _ if step % 40 == 0 => format!("JSON.SET k $ {}", document(700)),
                0 => "JSON.GET k".into(),
                1 => "PERSIST k".into(),
                2 | 3 => draw_script(rng),
                _ => draw(rng).join(" "),
            };
            let [expected, found] = [&mut model, &mut outlined].map(|it| it.call(&line));
            assert!(
                found == expected,
                "seed {seed}: {line:.300}: {found:.200} and {expected:.200}"
            );
            outlined.state.store.do_maintenance();
            if step % 10 == 9 {
                for line in ["JSON.GET k", "JSON.GET copy", "TTL k"] {
                    assert!(model.call(line) == outlined.call(line), "seed {seed}, step {step}");
                }
                let state = &outlined.state;
                assert_eq!(state.hash(), state.hash_from_scratch());
                assert_eq!(state.store.bytes(), state.store.bytes_from_scratch());
            }
        }
    }
}

#[test]
fn the_work_of_a_path_command_does_not_depend_on_the_size_of_its_document() {
    let [small, large] = [1000, 20_000].map(|count| {
        let mut replica = Replica::at_version(NEWEST);
        replica.call(&format!("JSON.SET k $ {}", document(count)));
        let before = replica.state.script_steps();
        for line in [
            "JSON.GET k $.users.u900.n",
            "JSON.GET k $.list[3990:3995]",
            "JSON.NUMINCRBY k $.users.u900.n 100",
            "JSON.SET k $.users.new 1",
            "JSON.DEL k $.users.u3",
            "JSON.ARRAPPEND k $.list 1",
            "JSON.ARRPOP k $.list 0",
            "JSON.ARRTRIM k $.list 2 -1",
            "JSON.OBJLEN k $.users",
            "EVAL redis.call('JSON.NUMINCRBY','k','$.n',1) 0",
        ] {
            assert!(!replica.call(line).starts_with('-'), "{line}");
        }
        replica.state.script_steps() - before
    });
    assert_eq!(small, large);
}

#[test]
fn the_former_text_is_freed_after_a_read_of_the_whole_document() {
    let mut replica = Replica::at_version(NEWEST);
    replica.call(&format!("JSON.SET k $ {}", document(1000)));
    while replica.state.store.needs_maintenance() {
        replica.state.store.do_maintenance();
    }
    replica.call("JSON.NUMINCRBY k $.n 1");
    for line in
        ["RPUSH list k", "SORT list BY * GET *", "LLEN k", "OBJECT ENCODING k", "EXPIRE k 9"]
    {
        replica.call(line);
        assert!(!replica.state.store.needs_maintenance(), "{line} assembles no text");
    }
    assert!(replica.call("JSON.GET k").contains(r#"{"n":2,"#));
    assert!(replica.state.store.needs_maintenance());
    replica.state.store.do_maintenance();
    assert!(!replica.state.store.needs_maintenance());
}
