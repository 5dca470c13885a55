//! Invariants of every row of the table.

use kvorum_protocol::cluster_version::{COMMANDS, RELEASE_0_1_5};
use kvorum_protocol::limits::Limits;
use kvorum_protocol::resp::{Decoded, Decoder};

use super::*;
use crate::spec::flag::Flag;

fn with_subcommands() -> impl Iterator<Item = &'static CommandSpec> {
    rows().flat_map(|row| std::iter::once(row).chain(row.about.subcommands))
}

fn with_args<R>(words: &[&[u8]], then: impl FnOnce(Arguments<'_>) -> R) -> R {
    let mut input = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        input.extend(format!("${}\r\n", word.len()).bytes());
        input.extend_from_slice(word);
        input.extend_from_slice(b"\r\n");
    }
    let mut args = Args::new();
    let decoded = Decoder::default().decode(&input, &Limits::default(), &mut args);
    assert_eq!(decoded, Ok(Decoded::Command { consumed: input.len() }));
    then(args.of(&input))
}

/// A run does not check its commands for these properties.
#[test]
fn no_plain_command_needs_a_check_of_its_own() {
    use kvorum_protocol::{Command, Request};

    use crate::pause::changes_pause;

    let mut count = 0;
    for row in rows() {
        let mut bytes = Vec::new();
        Call::encode(0, [row.name.as_bytes(), b"1", b"1", b"1"].into_iter(), &mut bytes);
        let call = Call::written(&bytes);
        let (number, command) = (CommandNumber::of_call(call), Command::new(Op::Call(call)));
        let needs = [
            number.blocks(),
            changes_pause(&command.op),
            crate::needs_sync(&command),
            crate::may_run_script(&command),
            matches!(row.name, "acl" | "import" | "shard"),
            crate::may_need_all_keys(&Request::Write(command)),
            acl::uses_leases(&Request::Write(command)),
            crate::drops_index(&command.op),
            crate::reads_index(call),
            crate::lists_keys(call),
            crate::ExportCommand::is_named_by(call),
        ];
        assert!(!number.is_plain() || !needs.contains(&true), "{}: {needs:?}", row.name);
        count += usize::from(number.is_plain());
    }
    assert!(count > 100, "{count}");
}

#[test]
fn every_row_is_found_by_its_name_in_any_case() {
    for row in with_subcommands() {
        assert_eq!(row.name, row.name.to_ascii_lowercase());
        for name in [row.name.to_owned(), row.name.to_ascii_uppercase()] {
            let found = find(name.as_bytes(), NEWEST).expect(row.name);
            assert!(std::ptr::eq(found, row), "{name} is {} too", found.name);
        }
    }
    assert_eq!(rows().count(), COUNT);
    for nobody in [&b""[..], b"ge", b"gets", b"client|", b"client|nope", b"|", b"get|get", &[0; 99]]
    {
        assert!(find(nobody, NEWEST).is_none(), "{}", nobody.escape_ascii());
    }
}

#[test]
fn only_the_case_of_letters_is_ignored() {
    for row in rows() {
        for (at, byte) in row.name.bytes().enumerate() {
            let mut name = row.name.as_bytes().to_vec();
            name[at] ^= 0x20;
            assert_eq!(is_command(&name), byte.is_ascii_alphabetic(), "{}", name.escape_ascii());
        }
    }
}

#[test]
fn only_commands_on_named_keys_are_plain() {
    let is_plain = |line: &str| {
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        with_args(&words, |args| plain::PlainCommand::of(args).is_some())
    };
    for line in ["GET k", "SET k v EX 1", "HGET k f", "ZUNION 2 a b", "DEL a b"] {
        assert!(is_plain(line), "{line}");
    }
    for line in [
        "GET a b",
        "BLPOP k 0",
        "EVAL_RO s 1 k",
        "FCALL f 1 k",
        "SORT_RO k",
        "LIST p",
        "LOCK k 1 v",
        "WATCH k",
        "SPUBLISH c m",
    ] {
        assert!(!is_plain(line), "{line}");
    }
    assert!(!rows().any(|row| is_plain(row.name)), "a plain command has a first argument");
}

/// A subcommand is two words, although COMMAND DOCS prints it as one.
#[test]
fn the_full_name_of_a_subcommand_is_no_command() {
    with_args(&[b"client|id", b"x"], |args| assert!(resolve(args).is_err()));
}

#[test]
fn subcommands_are_named_after_their_command_and_have_none() {
    for row in rows() {
        for sub in row.about.subcommands {
            assert_eq!(sub.name, format!("{}|{}", row.name, sub.last_word()));
            assert!(sub.about.subcommands.is_empty(), "{}", sub.name);
        }
        let is_empty = matches!(row.run, Handler::Subcommand) && row.about.subcommands.is_empty();
        assert!(!is_empty, "{} does nothing", row.name);
    }
}

/// The highest cluster version of any release. `released.txt` is that release's `COMMAND LIST`.
const RELEASED_VERSION: u16 = RELEASE_0_1_5;

/// New members would apply such a command, and old members would reject it.
#[test]
fn no_new_row_claims_a_released_cluster_version() {
    let released: Vec<&str> = include_str!("released.txt").lines().collect();
    let claimed: Vec<&str> = all_in(RELEASED_VERSION).map(|row| row.name).collect();
    for name in &claimed {
        assert!(released.contains(name), "no release has {name}: set its About::cluster_version");
    }
    assert_eq!(claimed, released, "released commands keep their version and their order");
    for row in with_subcommands() {
        assert!(row.exists_in(NEWEST), "{} needs a version that does not exist", row.name);
    }
}

#[test]
fn a_row_is_unknown_before_its_cluster_version() {
    for row in with_subcommands() {
        let words: Vec<&[u8]> = row.name.split('|').map(str::as_bytes).collect();
        let mut bytes = Vec::new();
        Call::encode(0, words.iter().copied(), &mut bytes);
        let needed = cluster_version_of(&Op::Call(Call::written(&bytes)));
        // Earlier releases have this command, but execute it without an entry.
        let was_local = row.name == "client|unpause";
        let since = row.about.cluster_version;
        assert_eq!(needed, if was_local { 12 } else { since }, "{}", row.name);
        for version in COMMANDS..=NEWEST {
            let is_known = with_args(&words, |args| named(args, version).is_ok());
            assert_eq!(is_known, version >= since, "{} under version {version}", row.name);
        }
    }
}

/// Rows inherit flags from the constants of their family, so a wrong one is easily overlooked.
#[test]
fn internal_flags_are_on_the_commands_that_need_them() {
    let scripts = "eval evalsha eval_ro evalsha_ro fcall fcall_ro";
    let for_subscribers = "ping quit reset subscribe unsubscribe psubscribe punsubscribe \
                           ssubscribe sunsubscribe";
    for (flag, expected) in [
        (Flag::RunsScript, scripts),
        (Flag::NotQueued, "quit reset multi exec discard watch"),
        (Flag::ForSubscribers, for_subscribers),
        (Flag::OneChannel, "publish spublish"),
        (Flag::Channels, "subscribe ssubscribe"),
        (Flag::ChannelPatterns, "psubscribe"),
        (Flag::KeyPrefix, "list locks"),
    ] {
        let flagged = all_in(RELEASED_VERSION).filter(|row| row.has(flag)).map(|row| row.name);
        assert_eq!(flagged.collect::<Vec<_>>().join(" "), expected, "{flag:?}");
    }
}

#[test]
fn the_likely_element_follows_from_the_documented_arguments() {
    for (command, expected) in [
        ("HSET key field value", Some("field")),
        ("hget key field", Some("field")),
        ("SADD key one two", Some("one")),
        ("ZADD key NX 1 member", Some("member")),
        ("ZINCRBY key 1 member", Some("member")),
        ("ZRANGE key 0 9", None),
        ("LPUSH key element", None),
        ("HGET key", None),
        ("UNKNOWN key field", None),
    ] {
        let mut bytes = Vec::new();
        Call::encode(
            0,
            command.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(),
            &mut bytes,
        );
        assert_eq!(likely_element(Call::written(&bytes)), expected.map(str::as_bytes), "{command}");
    }
}
