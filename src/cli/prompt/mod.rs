//! `kvorum cli`: runs commands from an interactive prompt, from a pipe or from the arguments.
//!
//! Typed input has the syntax of redis-cli. Piped input has the syntax of the text protocol
//! (section 7 of `protocol/SPEC.md`), as do the replies. The wire protocol is the binary one, so
//! that every failure shows whether a write may have been applied.
//!
//! Reading order: `link` (the connection), `redis` and `quotes` (the two syntaxes), `table` (Redis
//! commands), `words`, `help` and `style`, then `editor` (interactive input).

mod editor;
mod link;
mod quotes;
mod redis;
mod style;
mod table;
mod words;

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal as _, Read as _, Write};
use std::os::unix::ffi::OsStrExt as _;

use kvorum_client::{Reply, Value};
use kvorum_formats::utf8;
use kvorum_protocol::text::{self, Call, Escaped, Line, LineError, Shape};
use kvorum_protocol::{Limits, Read, Request, Response};
use rustix::fs::{FileType, fstat};
use rustyline::error::ReadlineError;
use serde_json::json;

use crate::address::parse_database;
use crate::escaping::{self, printable};
use crate::output::{Stdout, counted};
use crate::servers::{ClientError, KeyFlags};
use crate::{Error, output};
use editor::{Entered, LineEditor};
use link::Link;
use quotes::Quoted;
use redis::Parsed;
use style::Style;
pub(super) use table::is_supported as is_redis_command;

#[derive(Debug, clap::Args)]
pub(super) struct PromptFlags {
    /// Parse piped input as redis-cli does, with quotes in any position
    ///
    /// Without this flag, a value is the rest of the line, and quotes are interpreted only if the
    /// key starts with one. A line that ends in an option of SET, such as `SET token abc EX 60`, is
    /// always parsed as in redis-cli.
    #[arg(long)]
    redis: bool,
    /// Print each reply as one line of JSON; implies --redis
    ///
    /// An error is `{"error":"..."}`, and a string that is not UTF-8 is `{"base64":"..."}`.
    #[arg(long)]
    json: bool,
    /// Run this command and exit; put -- before it if an argument starts with a dash
    #[arg(allow_negative_numbers = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    client: KeyFlags,
}

pub(super) fn run(flags: &PromptFlags) -> Result<(), Error> {
    let mut prompt = Prompt {
        link: Link::new(&flags.client)?,
        style: Style::of(io::stderr().is_terminal()),
        prints_json: flags.json,
        failed: 0,
    };
    let is_typed = io::stdin().is_terminal();
    if !flags.command.is_empty() {
        return prompt.run_arguments(&flags.command);
    }
    if is_typed && io::stdout().is_terminal() {
        return prompt.run_interactive();
    }
    prompt.run_piped(is_typed || flags.redis || flags.json)?;
    if prompt.failed == 0 {
        return Ok(());
    }
    Err(Error::Command(format!("{} failed", counted(prompt.failed, "request", "requests")).into()))
}

/// Executes input lines.
struct Prompt {
    link: Link,
    /// The style of standard error, where notices are printed.
    style: Style,
    prints_json: bool,
    /// How many requests have failed.
    failed: u64,
}

/// The result of one input line.
enum Output {
    /// A reply in the text protocol, with its line end.
    Reply(Vec<u8>),
    /// Any number of lines that are printed without colours.
    Text(String),
    Help,
    Quit,
}

impl Prompt {
    fn run_arguments(&mut self, arguments: &[OsString]) -> Result<(), Error> {
        let words: Vec<&[u8]> = arguments.iter().map(|word| word.as_bytes()).collect();
        match self.execute_words(&words) {
            Output::Reply(reply) if io::stdout().is_terminal() => {
                Stdout.write_all(&escape_controls(reply))?
            }
            Output::Reply(reply) => Stdout.write_all(&reply)?,
            Output::Text(text) => Stdout.write_all(text.as_bytes())?,
            Output::Help => Stdout.write_all(words::help().as_bytes())?,
            Output::Quit => {}
        }
        if self.failed == 0 { Ok(()) } else { Err(Error::Exited(1)) }
    }

    /// Runs the interactive prompt until the user quits.
    fn run_interactive(&mut self) -> Result<(), Error> {
        let style = Style::of(true);
        self.link.interrupt.install().map_err(Error::Terminal)?;
        let mut editor = LineEditor::new(style).map_err(terminal)?;
        if let Err(failure) = self.link.ask(&Request::Ping) {
            println!("{}", style.reply(&printable(failure.to_string().as_bytes())));
        } else {
            println!("{}", style.dim("HELP lists the commands, TAB completes them, Ctrl-D exits"));
        }
        loop {
            let address = self.link.address().unwrap_or("not connected");
            let prompt = match self.link.database {
                0 => format!("{address}> "),
                database => format!("{address}[{database}]> "),
            };
            let line = match editor.read(&prompt, self.link.voters()).map_err(terminal)? {
                Entered::Line(line) => line,
                Entered::Nothing => continue,
                Entered::End => return Ok(()),
            };
            // Pasted input may have several lines.
            for line in line.lines() {
                match self.execute_redis_line(line.as_bytes()) {
                    Output::Quit => return Ok(()),
                    Output::Help => print!("{}", words::help()),
                    Output::Text(text) => print!("{}", printable(text.as_bytes())),
                    Output::Reply(reply) => {
                        let reply = printable(&escape_controls(reply));
                        println!("{}", style.reply(reply.trim_end_matches('\n')));
                    }
                }
                io::stdout().flush().map_err(Error::Terminal)?;
            }
        }
    }

    /// Executes the lines of a pipe or a file.
    fn run_piped(&mut self, has_redis_syntax: bool) -> Result<(), Error> {
        // Fail early, or every line would wait for its own timeout.
        if let Err(failure) = self.link.ask(&Request::Ping) {
            return Err(Error::NotConnected(failure.to_string()));
        }
        let (stdin, mut out) = (io::stdin().lock(), escaping::stdout());
        let is_file = fstat(&stdin).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file());
        // Detecting the encoding would delay a short first line that is typed.
        let mut input: Box<dyn BufRead> = match stdin.is_terminal() {
            true => Box::new(stdin),
            false => Box::new(utf8(stdin)),
        };
        let mut raw = Vec::new();
        for number in 1.. {
            raw.clear();
            let mut limited = input.by_ref().take(Limits::MAX.request_bytes_max() as u64);
            if limited.read_until(b'\n', &mut raw).map_err(ClientError::Input)? == 0 {
                break;
            }
            if number == 1 && raw.contains(&b'\r') && !raw.ends_with(b"\n") {
                // The input has no other line ends than carriage returns.
                let lines = raw.iter().map(|byte| if *byte == b'\r' { b'\n' } else { *byte });
                input = Box::new(io::Cursor::new(Vec::from_iter(lines)).chain(input));
                raw.clear();
                input.read_until(b'\n', &mut raw).map_err(ClientError::Input)?;
            }
            // Many editors omit the last newline. A line that is too long still fails.
            if is_file && !raw.ends_with(b"\n") {
                raw.push(b'\n');
            }
            let (output, is_last) = match text::parse(&raw, 0, &Limits::MAX) {
                Ok(_) if raw.trim_ascii().is_empty() => continue,
                Ok(Some(_)) if has_redis_syntax => (self.execute_redis_line(&raw), false),
                Ok(Some(_)) => (self.execute_text_line(raw.trim_ascii_start()), false),
                // The producer of a pipe may have died in the middle of the value.
                Ok(None) => (self.reject("the last line has no newline, so it was not sent"), true),
                Err(error) => (self.reject(&error.to_string()), true),
            };
            let printed = match output {
                Output::Reply(reply) => reply,
                Output::Text(text) => text.into_bytes(),
                Output::Help => {
                    let mut help = Vec::new();
                    text::encode_help(&mut help);
                    help
                }
                Output::Quit => break,
            };
            // The input may be endless, and may have writes, so a closed pipe is a failure.
            out.write_all(&printed).and_then(|()| out.flush()).map_err(Error::Output)?;
            if is_last {
                break;
            }
        }
        Ok(())
    }

    /// Executes a line in the syntax of redis-cli.
    fn execute_redis_line(&mut self, line: &[u8]) -> Output {
        match quotes::words(line) {
            Some(words) if words.is_empty() => Output::Text(String::new()),
            Some(words) => self.execute_words(&words.iter().map(Vec::as_slice).collect::<Vec<_>>()),
            None => self.reject(quotes::UNBALANCED),
        }
    }

    fn execute_words(&mut self, words: &[&[u8]]) -> Output {
        match redis::parse(words, self.prints_json, &mut Vec::new()) {
            Parsed::Text(line) => self.execute(line),
            Parsed::Redis => self.execute_redis(words),
            Parsed::HelpFor(command) => self.help_for(command),
            Parsed::Unknown => {
                let name = Escaped(&words[0][..words[0].len().min(NAME_BYTES_SHOWN)]);
                self.reply(format!(
                    "ERROR UNKNOWN_COMMAND '{name}' is unknown or not supported at this prompt; \
                     see HELP, and use redis-cli for MULTI, SELECT, SUBSCRIBE or CONFIG\n"
                ))
            }
        }
    }

    /// Executes a line in the syntax of the text protocol. `raw` includes the line end.
    fn execute_text_line(&mut self, raw: &[u8]) -> Output {
        let quoted = Quoted::read(raw);
        let line = match (&quoted, text::parse(raw, 0, &Limits::MAX)) {
            (Some(Ok(quoted)), _) => quoted.line(),
            (Some(Err(error)), _) => Err(*error),
            (None, Ok(Some((line, _)))) => line,
            (None, _) => return self.reject("the line is not a command; HELP lists the commands"),
        };
        let trimmed = raw.trim_ascii_end();
        match line {
            // Trailing blanks count only as part of a value.
            Err(LineError::Usage(_)) if raw.len() > trimmed.len() + 1 => {
                return self.execute_text_line(&[trimmed, b"\n"].concat());
            }
            // A quoted value is unambiguous, and ends in its quote in the raw line.
            Ok(line)
                if line.value().is_some_and(|value| {
                    trimmed.ends_with(value.trim_ascii_end()) && text::ends_in_set_option(value)
                }) =>
            {
                return self.execute_redis_line(raw);
            }
            Err(LineError::UnknownVerb(name))
                if table::is_data_command(name) || is(name, "SELECT") =>
            {
                let Some(words) = quotes::piped_words(raw) else {
                    return self.reject(quotes::UNBALANCED);
                };
                return self.execute_redis(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
            }
            _ => {}
        }
        self.execute(line)
    }

    /// Executes a command of the text protocol.
    fn execute(&mut self, line: Result<Line<'_>, LineError<'_>>) -> Output {
        match line {
            Ok(Line::Quit) => Output::Quit,
            Ok(Line::Help) => Output::Help,
            // The request for another database would also need the permission for `VERSION`.
            Ok(Line::Request(Request::Read(Read::Get(key)))) if self.link.database != 0 => {
                self.execute_redis(&[b"GET", key])
            }
            Ok(Line::Request(request)) => self.send(&request, Format::Line(Shape::of(&request))),
            Ok(Line::Call(Call::Watch { .. })) => self.reject("to watch keys, run `kvorum watch`"),
            Ok(Line::Call(call)) => {
                self.send(&call.request(&mut Vec::new()), Format::Call(call.shape()))
            }
            Err(error) => {
                let mut reply = Vec::new();
                text::encode_line_error(&mut reply, &error);
                self.reply(reply)
            }
        }
    }

    fn execute_redis(&mut self, words: &[&[u8]]) -> Output {
        if is(words[0], "SELECT") {
            return self.select(&words[1..]);
        }
        let value = match self.call(words) {
            Ok(value) => value,
            Err(line) => return self.reply(line),
        };
        let returns_old_value = || words.iter().skip(3).any(|option| is(option, "GET"));
        match value {
            value if self.prints_json && !matches!(value, Value::Error(_)) => {
                Output::Text(format!("{}\n", output::of_reply(&value)))
            }
            Value::Bytes(info) if is(words[0], "INFO") => {
                Output::Text(String::from_utf8_lossy(&info).replace('\r', ""))
            }
            Value::Null if is(words[0], "SET") && !returns_old_value() => self.reply("NOT_SET\n"),
            value => {
                let mut reply = Vec::new();
                table::show(&value, &mut reply);
                self.reply(reply)
            }
        }
    }

    /// Executes `SELECT`. Each request names its database, so the server keeps no state for it.
    fn select(&mut self, arguments: &[&[u8]]) -> Output {
        let &[number] = arguments else { return self.reject("usage: SELECT database") };
        match parse_database(&String::from_utf8_lossy(number)) {
            Ok(database) => {
                self.link.database = database;
                self.reply("OK\n")
            }
            Err(reason) => self.reject(reason),
        }
    }

    /// Describes a command, from the server's `COMMAND DOCS` and the prompt's own list.
    fn help_for(&mut self, command: &[&[u8]]) -> Output {
        let name = command.join(&b'|');
        let docs = self.call(&[b"COMMAND", b"DOCS", &name]);
        let from_server = docs.as_ref().map(of_docs).ok().filter(|text| !text.is_empty());
        match (from_server.or_else(|| words::help_for(command[0])), docs) {
            (Some(text), _) => Output::Text(text),
            (None, Err(line)) => self.reply(line),
            (None, Ok(_)) => self.reject("no command has this name; HELP lists the commands"),
        }
    }

    /// Sends a Redis command. The error is a line of the text protocol.
    fn call(&mut self, words: &[&[u8]]) -> Result<Value, Vec<u8>> {
        let reply = self.ask(&table::request(words, &mut Vec::new()))?;
        let value = match &reply {
            Reply::Value { value, .. } => Value::decode(value),
            _ => None,
        };
        value.ok_or_else(|| encode(&reply, Format::Line(Shape::Done)))
    }

    fn send(&mut self, request: &Request<'_>, format: Format) -> Output {
        let line = self.ask(request).map_or_else(|line| line, |reply| encode(&reply, format));
        self.reply(line)
    }

    /// Sends a request, and reports a change of server. The error is a line of the text protocol.
    fn ask(&mut self, request: &Request<'_>) -> Result<Reply, Vec<u8>> {
        let result = self.link.ask(request);
        if let Some(notice) = self.link.take_notice() {
            self.notify(&notice);
        }
        result.map_err(|failure| format!("{failure}\n").into_bytes())
    }

    fn notify(&self, notice: &str) {
        let _ = writeln!(io::stderr(), "{}", self.style.dim(&printable(notice.as_bytes())));
    }

    fn reject(&mut self, reason: &str) -> Output {
        self.reply(format!("ERROR BAD_REQUEST {reason}\n"))
    }

    /// Counts a reply line that is an error, and converts the line to JSON if that is requested.
    fn reply(&mut self, line: impl Into<Vec<u8>>) -> Output {
        let line = line.into();
        self.failed += u64::from(line.starts_with(b"ERROR "));
        if !self.prints_json {
            return Output::Reply(line);
        }
        let line = String::from_utf8_lossy(line.trim_ascii_end());
        let json = line.strip_prefix("ERROR ").map_or(json!(line), |it| json!({ "error": it }));
        Output::Text(format!("{json}\n"))
    }
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// How many bytes of an unknown command's name an error shows.
const NAME_BYTES_SHOWN: usize = 32;

/// The text protocol format of a reply.
#[derive(Clone, Copy)]
enum Format {
    /// The reply to a [`Line::Request`].
    Line(Shape),
    /// The reply to a [`Line::Call`].
    Call(Shape),
}

/// Formats a reply as a line of the text protocol.
fn encode(reply: &Reply, format: Format) -> Vec<u8> {
    let response = match (format, reply) {
        (Format::Call(shape), Reply::Value { version, value }) => {
            Some((shape, Response::Reply { version: *version, reply: value }))
        }
        (Format::Line(shape), _) => response(reply).map(|response| (shape, response)),
        (Format::Call(_), _) => response(reply).map(|response| (Shape::Done, response)),
    };
    let mut line = Vec::new();
    match response {
        Some((shape, response)) => text::encode(&mut line, shape, &response),
        None => line = format!("ERROR WRONG_ANSWER {reply:?}\n").into_bytes(),
    }
    line
}

/// Converts a reply for the text encoder; `None` for replies that the text protocol lacks.
fn response(reply: &Reply) -> Option<Response<'_>> {
    Some(match reply {
        Reply::Ok => Response::Ok,
        Reply::Written { version } => Response::Written { version: *version },
        Reply::Deleted { version, count } => Response::Deleted { version: *version, count: *count },
        Reply::Value { version, value } => Response::Value { version: *version, value },
        Reply::NotFound => Response::NotFound,
        Reply::Leader(leader) => Response::Leader(leader.as_deref()),
        Reply::Status(line) => Response::Status(line),
        Reply::Members(line) => Response::Members(line),
        Reply::NotLeader { leader } => Response::NotLeader { leader },
        Reply::Error { code, message } => Response::Error { code: *code, message },
        Reply::Number(number) => Response::Number(*number),
        Reply::Values(_) | Reply::SnapshotPart { .. } => return None,
    })
}

/// Escapes a value with control characters or invalid UTF-8, which a terminal might interpret.
fn escape_controls(reply: Vec<u8>) -> Vec<u8> {
    let Some(value) = reply.strip_prefix(b"VALUE ").and_then(|rest| rest.strip_suffix(b"\n"))
    else {
        return reply;
    };
    match str::from_utf8(value) {
        Ok(plain) if !plain.chars().any(char::is_control) => reply,
        _ => format!("VALUE_ESCAPED {}\n", Escaped(value)).into_bytes(),
    }
}

fn terminal(error: ReadlineError) -> Error {
    match error {
        ReadlineError::Io(error) => Error::Terminal(error),
        other => Error::Terminal(io::Error::other(other)),
    }
}

/// Returns the syntax and summary of each command in `docs`, or of its subcommands.
fn of_docs(docs: &Value) -> String {
    let Value::Map(commands) = docs else { return String::new() };
    let describe = |(name, command): &(Value, Value)| {
        if let Some(subcommands) = field(command, "subcommands") {
            return of_docs(subcommands);
        }
        let name = text(Some(name)).to_uppercase().replace('|', " ");
        let usage = format!("{name} {}", arguments(command, " "));
        format!("  {}\n      {}\n", usage.trim_end(), text(field(command, "summary")))
    };
    commands.iter().map(describe).collect()
}

fn arguments(parent: &Value, separator: &str) -> String {
    elements(field(parent, "arguments")).iter().map(syntax).collect::<Vec<_>>().join(separator)
}

/// Formats an argument as the Redis command reference does.
fn syntax(argument: &Value) -> String {
    let flags = elements(field(argument, "flags"));
    let has = |flag: &str| flags.iter().any(|other| other.as_bytes() == Some(flag.as_bytes()));
    let value = match text(field(argument, "type")).as_str() {
        "pure-token" => String::new(),
        "block" => arguments(argument, " "),
        "oneof" => arguments(argument, "|"),
        _ => text(field(argument, "name")),
    };
    let mut syntax = format!("{} {value}", text(field(argument, "token"))).trim().to_owned();
    if has("multiple") {
        syntax = format!("{syntax} [{syntax} ...]");
    }
    if has("optional") { format!("[{syntax}]") } else { syntax }
}

fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Map(fields) = map else { return None };
    fields.iter().find(|(key, _)| key.as_bytes() == Some(name.as_bytes())).map(|(_, value)| value)
}

fn elements(list: Option<&Value>) -> &[Value] {
    match list {
        Some(Value::Array(elements) | Value::Set(elements)) => elements,
        _ => &[],
    }
}

fn text(value: Option<&Value>) -> String {
    String::from_utf8_lossy(value.and_then(Value::as_bytes).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_does_nothing_to_the_terminal() {
        for (reply, shown) in [
            (&b"VALUE plain \xc3\xa4 \\\n"[..], &b"VALUE plain \xc3\xa4 \\\n"[..]),
            (b"VALUE \x1b[2J\n", b"VALUE_ESCAPED \\x1b[2J\n"),
            (b"VALUE \xff\\\n", b"VALUE_ESCAPED \\xff\\\\\n"),
            (b"VALUE_ESCAPED a\\nb\n", b"VALUE_ESCAPED a\\nb\n"),
            (b"OK\n", b"OK\n"),
        ] {
            assert_eq!(escape_controls(reply.to_vec()), shown);
        }
    }
}
