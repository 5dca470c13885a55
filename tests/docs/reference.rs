//! The reference pages, which are generated from the program between two marker comments.
//! `UPDATE_GOLDENFILES=1 cargo test --test docs` regenerates them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;

use kvorum_core::conditions::{Condition, Row, Serves};
use kvorum_core::delays::{self, Delay, Scope};
use kvorum_protocol::resp::{self, Shape, Version};
use kvorum_protocol::{ErrorCode, Response};
use serde_json::Value;

use crate::help::{Flag, Help, escape};
use crate::monitoring::metrics;
use crate::root;
use crate::support::process::Run as _;
use crate::support::server::Server;

const BEGIN: &str = "<!-- made from the program: UPDATE_GOLDENFILES=1 cargo test --test docs -->\n";
const END: &str = "<!-- end -->\n";

/// Compares a page's table with the generated one, or updates it.
fn check(page: &str, table: &str) {
    let path = root().join("docs").join(page);
    let text = fs::read_to_string(&path).expect("a page is text");
    let (before, rest) = text.split_once(BEGIN).expect("it has a table");
    let (found, after) = rest.split_once(END).expect("the table has an end");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(path, format!("{before}{BEGIN}{table}{END}{after}")).expect("it can be written");
    } else {
        let difference = found.lines().zip(table.lines()).find(|(old, new)| old != new);
        assert!(found == table, "docs/{page} is stale; {}{difference:#?}", &BEGIN[5..]);
    }
}

/// Escapes text for a table cell.
fn cell(text: &str) -> String {
    text.replace('|', r"\|")
}

fn flag_table(flags: &[Flag]) -> String {
    let mut table = String::from("| argument | meaning |\n|---|---|\n");
    for Flag { syntax, meaning, .. } in flags {
        writeln!(table, "| `{}` | {} |", cell(syntax), cell(meaning)).expect("a String");
    }
    if flags.is_empty() { String::new() } else { table + "\n" }
}

#[test]
fn every_condition_is_in_the_manual() {
    let mut table =
        String::from("| condition | problem | fit | serves | remedy |\n|---|---|---|---|---|\n");
    for Row { name, problem, remedy, is_fit, serves } in Condition::ALL.map(Condition::row) {
        let serves = match serves {
            Serves::Nothing => "no keys",
            Serves::LocalReads => "stale reads",
            Serves::Reads => "reads",
            Serves::Deletions => "reads, deletions",
            Serves::Everything => "everything",
        };
        let fit = if is_fit { "yes" } else { "no" };
        writeln!(table, "| `{name}` | {problem} | {fit} | {serves} | {remedy} |")
            .expect("a String");
    }
    check("failures.md", &table);
}

#[test]
fn every_delay_is_in_the_manual() {
    let mut table = String::from("| reason | delays | cause | remedy |\n|---|---|---|---|\n");
    for delays::Row { name, scope, cause, remedy, .. } in Delay::ALL.map(Delay::row) {
        let scope = match scope {
            Scope::All => "all writes",
            Scope::Database => "one database",
            Scope::Slots => "the moving slots",
            Scope::Documents => "indexed documents, for as long as it takes",
        };
        writeln!(table, "| `{name}` | {scope} | {cause} | {remedy} |").expect("a String");
    }
    check("writes.md", &table);
}

#[test]
fn every_setting_is_in_the_manual() {
    let mut page = String::new();
    for flags in Help::of("serve").flags.chunk_by(|a, b| a.heading == b.heading) {
        write!(page, "### {}\n\n{}", flags[0].heading, flag_table(flags)).expect("a String");
    }
    check("configuration.md", &page);
}

/// Describes a command and its subcommands, without repeating the `global` flags.
fn command_section(command: &str, global: &[Flag]) -> String {
    let Help { usage, about, flags, subcommands } = Help::of(command);
    let level = "#".repeat(1 + command.split(' ').count());
    let mut section = format!("{level} kvorum {command}\n\n```text\n{usage}\n```\n\n{about}");
    if command == "serve" {
        return section + "[Settings](configuration.md) lists its flags.\n\n";
    }
    let (shared, own): (Vec<_>, Vec<_>) = flags.into_iter().partition(|flag| global.contains(flag));
    section += &flag_table(&own);
    if shared.len() == global.len() {
        section += "Accepts the [global flags](#global-flags).\n\n";
    } else if !shared.is_empty() {
        let names: Vec<_> = shared.iter().map(|flag| format!("`{}`", flag.syntax)).collect();
        section += &format!("Accepts the [global flags](#global-flags) {}.\n\n", names.join(", "));
    }
    let nested = |name| command_section(&format!("{command} {name}"), global);
    section.extend(subcommands.iter().map(nested));
    section
}

#[test]
fn every_metric_is_in_the_manual() {
    let mut table = String::from("| metric | kind | meaning |\n|---|---|---|\n");
    for [name, kind, help] in metrics() {
        writeln!(table, "| `{name}` | {kind} | {} |", cell(&escape(&help))).expect("a String");
    }
    check("metrics.md", &table);
}

#[test]
fn every_error_is_in_the_manual() {
    let mut page = String::from("| code | RESP | write applied? | cause and remedy |\n");
    page += "|---|---|---|---|\n";
    let prefix = resp_prefix(&Response::NotLeader { leader: "" });
    let advice = "Send the write to the leader.";
    writeln!(page, "| `NOT_LEADER` (0x02) | {prefix} | no | {advice} |").expect("a String");
    for code in ErrorCode::ALL {
        let name = format!("`{}` ({:#04x})", code.word(), code as u8);
        let prefix = resp_prefix(&Response::Error { code, message: "" });
        let applied = if code.outcome_is_open() { "**possibly**" } else { "no" };
        writeln!(page, "| {name} | {prefix} | {applied} | {} |", remedy(code)).expect("a String");
    }
    check("errors.md", &format!("{page}\n## Exit codes\n\n{}", exit_codes()));
}

/// Returns the first word of the error that a Redis client receives.
fn resp_prefix(response: &Response<'_>) -> String {
    let [write, read] = [Shape::Written, Shape::Read].map(|shape| {
        let mut reply = Vec::new();
        resp::encode(&mut reply, Version::Resp2, shape, response);
        let reply = String::from_utf8(reply).expect("UTF-8");
        format!("`{}`", reply[1..].split_whitespace().next().expect("a prefix"))
    });
    if write == read { write } else { format!("{write}; {read} for a read") }
}

fn remedy(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::UnknownCommand => "Check the command's spelling and the server's version.",
        ErrorCode::BadRequest => "The request is invalid. The message gives the reason.",
        ErrorCode::TooLarge => {
            "A key, value, request or reply exceeds its limit. Split it, or raise the \
             [limit](configuration.md)."
        }
        ErrorCode::NoLeader => {
            "Retry shortly, or on another node. If the error persists, restore a majority of the \
             voters."
        }
        ErrorCode::QuorumTimeout => {
            "Too few voters responded within `--quorum-timeout-ms`. Check `kvorum status`."
        }
        ErrorCode::LeaderChanged => {
            "The leader changed, or this node lost contact with it, before the reply. Check the \
             outcome before you retry."
        }
        ErrorCode::Busy => {
            "A write has [waited too long](writes.md), too many requests are in flight, or the \
             build of a [search index](search.md) needs the memory. Back off and retry."
        }
        ErrorCode::MemoryLimit => {
            "Delete keys, drop search indexes, or raise the limit that the message names. For a \
             cache, set `--evict`."
        }
        ErrorCode::DiskFull => {
            "The disk of `--data` is full, or the data has reached the \
             [disk limit](writes.md#a-full-disk), even if `df` shows free space. Free space, or \
             delete keys. Reads still work."
        }
        ErrorCode::SessionExpired => {
            "Open a new session. An earlier attempt of this write may have been applied."
        }
        ErrorCode::Denied => {
            "Check the user's [permissions](security.md) and password. RESP reports a wrong \
             password as `WRONGPASS`."
        }
        ErrorCode::LoginRequired => "Authenticate, then retry.",
    }
}

/// Returns the paragraph of `kvorum help` on exit codes.
fn exit_codes() -> String {
    let about = Help::of("").about;
    let mut paragraphs = about.split_inclusive("\n\n");
    paragraphs.find(|text| text.starts_with("The exit code")).expect("it has one").to_owned()
}

#[test]
fn every_redis_command_is_in_the_manual() {
    let server = Server::start(&[]);
    let port = server.address().rsplit_once(':').expect("HOST:PORT").1;
    let output = std::process::Command::new("redis-cli")
        .args(["-p", port, "--json", "COMMAND", "DOCS"])
        .run();
    let docs: Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
    let mut commands = Vec::new();
    for (name, command) in docs.as_object().expect("a map") {
        let subcommands = command["subcommands"].as_object();
        let itself = subcommands.is_none_or(|_| name == "command").then_some((name, command));
        for (name, command) in itself.into_iter().chain(subcommands.into_iter().flatten()) {
            commands.push((name.to_uppercase().replace('|', " "), command));
        }
    }
    check("commands.md", &command_tables(&commands));
    check("redis.md", &compatibility_table(&commands));
}

fn summary(command: &Value) -> &str {
    command["summary"].as_str().expect("each has one")
}

fn command_tables(commands: &[(String, &Value)]) -> String {
    let mut groups = BTreeMap::<&str, String>::new();
    for (name, command) in commands {
        let rows = groups.entry(command["group"].as_str().expect("each has one")).or_default();
        let usage = cell(format!("{name} {}", syntax_of_all(command, " ")).trim());
        writeln!(rows, "| `{usage}` | {} |", cell(&escape(summary(command)))).expect("a String");
    }
    let head = "| command | what it does |\n|---|---|";
    groups.iter().map(|(group, rows)| format!("## {group}\n\n{head}\n{rows}\n")).collect()
}

/// Counts the commands of each group that work, and names those that only return an error.
fn compatibility_table(commands: &[(String, &Value)]) -> String {
    const REFUSALS: [&str; 3] = ["Not supported", "Always an error", "Returns an error"];
    let mut groups = BTreeMap::<&str, (usize, Vec<String>)>::new();
    for (name, command) in commands {
        let (working, refused) =
            groups.entry(command["group"].as_str().expect("each has one")).or_default();
        if REFUSALS.iter().any(|refusal| summary(command).starts_with(refusal)) {
            refused.push(format!("`{name}`"));
        } else {
            *working += 1;
        }
    }
    let mut table = String::from("| group | commands that work | refused |\n|---|---|---|\n");
    for (group, (working, refused)) in groups {
        writeln!(table, "| {group} | {working} | {} |", refused.join(", ")).expect("a String");
    }
    table
}

fn syntax_of_all(of: &Value, between: &str) -> String {
    let arguments = of["arguments"].as_array().into_iter().flatten();
    arguments.map(syntax).collect::<Vec<_>>().join(between)
}

/// Formats the syntax of an argument.
fn syntax(argument: &Value) -> String {
    let text = |key: &str| argument[key].as_str().unwrap_or_default().to_owned();
    let has = |flag: &str| {
        argument["flags"].as_array().is_some_and(|flags| flags.iter().any(|other| other == flag))
    };
    let value = match text("type").as_str() {
        "pure-token" => String::new(),
        "block" => syntax_of_all(argument, " "),
        "oneof" => syntax_of_all(argument, "|"),
        _ => text("name"),
    };
    let mut syntax = format!("{} {value}", text("token")).trim().to_owned();
    if has("multiple") {
        syntax = format!("{syntax} [{syntax} ...]");
    }
    if has("optional") { format!("[{syntax}]") } else { syntax }
}

mod slow {
    use super::*;

    #[test]
    fn every_subcommand_is_in_the_manual() {
        let mut global = Help::of("get").flags;
        global.retain(|flag| flag.heading == "Connection");
        let Help { about, subcommands: commands, .. } = Help::of("");
        let (_summary, conventions) = about.split_once("\n\n").expect("it has both");
        let links: Vec<_> =
            commands.iter().map(|name| format!("[{name}](#kvorum-{name})")).collect();
        let mut page = links.join(",\n") + "\n\n## Global flags\n\n";
        page += &conventions.replace(&exit_codes(), "");
        page += &flag_table(&global);
        page.extend(commands.iter().map(|command| command_section(command, &global)));
        check("command-line.md", &page);
    }
}
