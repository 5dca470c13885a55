//! Tables in the manual that are generated from the program, each between two marker comments.
//! `UPDATE_GOLDENFILES=1 cargo test --test docs` regenerates them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;

use clap::Args as _;
use kvorum::config::SettingFlags;
use serde_json::Value;

use crate::root;
use crate::support::process::Run as _;
use crate::support::server::{Server, kvorum};

const BEGIN: &str = "<!-- made from the program: UPDATE_GOLDENFILES=1 cargo test --test docs -->\n";
const END: &str = "<!-- end -->\n";

/// Compares a page's table with the generated one, or updates it.
pub fn check(page: &str, table: &str) {
    let path = root().join("docs").join(page);
    let text = fs::read_to_string(&path).expect("a page is text");
    let (before, rest) = text.split_once(BEGIN).expect("it has a table");
    let (found, after) = rest.split_once(END).expect("the table has an end");
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(path, format!("{before}{BEGIN}{table}{END}{after}")).expect("it can be written");
    } else {
        assert!(found == table, "docs/{page} is stale; {}it must be:\n{table}", &BEGIN[5..]);
    }
}

/// Escapes text for a table cell.
pub fn cell(text: &str) -> String {
    text.replace('|', r"\|")
}

#[test]
fn every_setting_is_in_the_manual() {
    let mut table = String::from("| flag | meaning | default |\n|---|---|---|\n");
    let command = SettingFlags::augment_args(clap::Command::new("serve"));
    for argument in command.get_arguments() {
        let name = argument.get_long().expect("all are flags");
        let value = argument.get_value_names().expect("all have a value").join(" ");
        let help = argument.get_help().expect("all are explained").to_string();
        let (meaning, default) = match help.split_once(" [default: ") {
            Some((meaning, default)) => (meaning, default.trim_end_matches(']')),
            None => (help.as_str(), ""),
        };
        let (value, meaning, default) = (cell(&value), cell(meaning), cell(default));
        writeln!(table, "| `--{name} {value}` | {meaning} | {default} |").expect("a String");
    }
    check("configuration.md", &table);
}

#[test]
fn every_subcommand_is_in_the_manual() {
    let output = kvorum().arg("help").run();
    let help = String::from_utf8(output.stdout).expect("UTF-8");
    let commands = help.split("Commands:\n").nth(1).expect("it lists them");
    let mut table = String::from("| command | what it does |\n|---|---|\n");
    for line in commands.lines().take_while(|line| !line.is_empty()) {
        let (name, meaning) = line.trim().split_once(' ').expect("each is explained");
        if name != "help" {
            writeln!(table, "| `{name}` | {} |", cell(meaning.trim())).expect("a String");
        }
    }
    check("command-line.md", &table);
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
    check("commands.md", &command_table(&commands));
    check("redis.md", &compatibility_table(&commands));
}

fn summary(command: &Value) -> &str {
    command["summary"].as_str().expect("each has one")
}

fn command_table(commands: &[(String, &Value)]) -> String {
    let mut table = String::from("| command | what it does |\n|---|---|\n");
    for (name, command) in commands {
        let usage = cell(format!("{name} {}", syntax_of_all(command, " ")).trim());
        writeln!(table, "| `{usage}` | {} |", cell(summary(command))).expect("a String");
    }
    table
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
