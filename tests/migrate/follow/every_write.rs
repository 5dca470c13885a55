//! Every write command and option of the newest Redis and Valkey, while an import follows them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use kvorum_protocol::resp::{Reply, Version};

use super::{Importer, Source, assert_equal, call};
use crate::support::program;
use crate::support::resp::Resp;
use crate::support::server::Server;

/// The writes without a case. Only a cluster accepts the first two. The others belong to vector
/// sets, which kvorum does not have.
const UNTESTED: &str = "trimslots cluster|flushslot vadd vrem vsetattr";

/// Three entries, of which two are pending.
const STREAM: &str = "XADD #s 1 f 1; XADD #s 2 f 2; XADD #s 3 f 3; XGROUP CREATE #s g 0; \
    XREADGROUP GROUP g c COUNT 2 STREAMS #s >";

const LIBRARY: &str = "#!lua name=library\n\
    redis.register_function('put', function(k) redis.call('set', k[1], 1) end)";

/// Returns a text for each combination of the alternatives in braces.
fn expand(text: &str) -> Vec<String> {
    let Some((before, rest)) = text.split_once('{') else { return vec![text.to_owned()] };
    let (alternatives, after) = rest.split_once('}').unwrap();
    alternatives.split('|').flat_map(|it| expand(&format!("{before}{it}{after}"))).collect()
}

/// Sends one command, which may be binary, on a new connection. Returns its reply as it is.
fn exchange(address: &str, words: &[&[u8]]) -> Vec<u8> {
    let (mut bytes, mut stream) = (Vec::new(), TcpStream::connect(address).unwrap());
    let mut command = Reply::new(&mut bytes, Version::Resp2);
    command.array(words.len());
    words.iter().for_each(|word| command.bulk(word));
    stream.write_all(&[&bytes[..], b"QUIT\r\n"].concat()).unwrap();
    let mut replies = Vec::new();
    stream.read_to_end(&mut replies).unwrap();
    replies.strip_suffix(b"\r\n+OK\r\n").unwrap().to_vec()
}

/// Returns the values of the words in the cases that stand for something else.
fn placeholders(source: &Source, other: &Source) -> BTreeMap<&'static str, Vec<u8>> {
    let string = |words: &[&[u8]]| {
        let reply = exchange(&source.address, words);
        reply.splitn(2, |byte| *byte == b'\n').last().unwrap().to_vec()
    };
    source.run("SET one 1");
    string(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]);
    let libraries = string(&[b"FUNCTION", b"DUMP"]);
    source.run("FUNCTION FLUSH");
    BTreeMap::from([
        ("LIBRARY", LIBRARY.into()),
        ("LIBRARIES", libraries),
        ("PAYLOAD", string(&[b"DUMP", b"one"])),
        ("DIGEST", string(&[b"DIGEST", b"one"])),
        ("PORT", other.address.rsplit(':').next().unwrap().into()),
        ("EMPTY", Vec::new()),
    ])
}

/// Returns the write commands of a server, and their options, that are not among `commands`.
fn missing(source: &Source, commands: &[String]) -> Vec<String> {
    let (mut connection, mut missing) = (Resp::connect(&source.address), Vec::new());
    let names = call(&mut connection, "ACL CAT write").to_lowercase();
    let names: Vec<_> = names.split(' ').skip(2).step_by(2).collect();
    assert!(names.contains(&"xgroup|create"), "{names:?}");
    for name in names.into_iter().filter(|name| !UNTESTED.split(' ').any(|it| it == *name)) {
        let start = name.replace('|', " ").to_uppercase() + " ";
        let uses = commands.iter().filter(|command| command.starts_with(&start));
        let used: BTreeSet<_> = uses.flat_map(|command| command.split(' ')).collect();
        let docs = call(&mut connection, &format!("COMMAND DOCS {name}"));
        let options = docs.split(" $5 token ").skip(1).filter_map(|rest| rest.split(' ').nth(1));
        let unused = options.filter(|option| !option.is_empty() && !used.contains(option));
        missing.extend(used.is_empty().then(|| start.clone()));
        missing.extend(unused.map(|option| format!("{start}{option}")));
    }
    missing
}

/// Runs all cases but those with the mark `skipped`.
fn follows_every_write(program: &str, skipped: &str) {
    let (server, source) = (Server::start(&[]), Source::start_program(program, ""));
    let other = Source::start_program(program, "--requirepass secret");
    let placeholders = placeholders(&source, &other);
    let mut importer = Importer::start(server.address(), &source.url);
    importer.wait_for("in sync");

    let lines = include_str!("every_write.txt").lines();
    let lines =
        lines.filter(|it| !(it.is_empty() || it.starts_with("//") || it.starts_with(skipped)));
    let cases = lines.flat_map(|line| expand(line.rsplit(": ").next().unwrap()));
    let (mut connection, mut commands) = (Resp::connect(&source.address), Vec::new());
    for (number, case) in cases.enumerate() {
        let case = case.replace("STREAM;", &format!("{STREAM};")).replace('#', &number.to_string());
        for command in case.split("; ") {
            let reply = if command.split(' ').any(|word| placeholders.contains_key(word)) {
                let words = command.split(' ');
                let words =
                    words.map(|it| placeholders.get(it).map_or(it.as_bytes(), Vec::as_slice));
                exchange(&source.address, &words.collect::<Vec<_>>()).escape_ascii().to_string()
            } else {
                call(&mut connection, command)
            };
            assert!(!reply.starts_with('-'), "{command}: {reply}");
            commands.push(command.to_owned());
        }
    }
    assert_eq!(missing(&source, &commands), [""; 0], "every_write.txt lacks cases");
    source.wait_for_replica();
    assert_equal(server.address(), &source);
}

mod programs {
    use super::*;

    #[test]
    fn every_write_of_valkey_9_is_followed() {
        let Some(program) = program("valkey", "valkey-server") else { return };
        follows_every_write(&program, "R: ");
    }
}

mod slow {
    use super::*;

    #[test]
    fn every_write_of_redis_8_is_followed() {
        let Some(program) = program("redis8", "redis-server") else { return };
        follows_every_write(&program, "V: ");
    }
}
