//! `kvorum cli`: text protocol commands at an interactive prompt, or line by line from a pipe.
//!
//! Input and output follow section 7 of `protocol/SPEC.md`. The wire protocol is the binary one, so
//! that every failure shows whether a write may have been applied.
//!
//! Reading order: `link` (the connection), `quotes` (keys with spaces), `table` (Redis commands
//! that the text protocol lacks), `words` and `style`, then `editor` (interactive input).

mod editor;
mod link;
mod quotes;
mod style;
mod table;
mod words;

use std::io::{self, IsTerminal as _, Read as _, Write};

use kvorum_protocol::text::{self, Call, Escaped, Line, LineError, Shape};
use kvorum_protocol::{Limits, Request, Response};
use rustyline::error::ReadlineError;

use super::Error;
use super::servers::{ClientError, ClientFlags};
use crate::client::{Reply, Value};
use editor::{Entered, LineEditor};
use link::Link;
use quotes::Quoted;
use style::Style;

/// The minimum read size for standard input.
const READ_BYTES: usize = 64 << 10;

#[derive(Debug, clap::Args)]
pub(super) struct PromptFlags {
    #[command(flatten)]
    client: ClientFlags,
}

pub(super) fn run(flags: &PromptFlags) -> Result<(), Error> {
    flags.client.check()?;
    let mut prompt = Prompt {
        link: Link::new(&flags.client)?,
        style: Style::of(io::stderr().is_terminal()),
        failed: 0,
    };
    if io::stdin().is_terminal() && io::stdout().is_terminal() {
        return prompt.talk();
    }
    prompt.read_lines()?;
    if prompt.failed == 0 { Ok(()) } else { Err(Error::Failed(prompt.failed)) }
}

/// Executes input lines.
struct Prompt {
    link: Link,
    /// The style of standard error, where notices are printed.
    style: Style,
    /// How many requests have failed.
    failed: u64,
}

/// The result of one input line.
enum Told {
    /// A reply in the text protocol, with its line end.
    Reply(Vec<u8>),
    Help,
    Quit,
}

impl Prompt {
    /// Runs the interactive prompt until the user quits.
    fn talk(&mut self) -> Result<(), Error> {
        let style = Style::of(true);
        let mut editor = LineEditor::new(style).map_err(terminal)?;
        if let Err(failure) = self.link.ask(&Request::Ping) {
            println!("{}", style.reply(&failure.to_string()));
        } else {
            println!("{}", style.dim("HELP lists the verbs, TAB completes them, Ctrl-D ends"));
        }
        loop {
            let prompt = format!("{}> ", self.link.address().unwrap_or("not connected"));
            let line = match editor.read(&prompt, self.link.voters()).map_err(terminal)? {
                Entered::Line(line) => line,
                Entered::Nothing => continue,
                Entered::End => return Ok(()),
            };
            // What was pasted may be several lines.
            for line in line.trim_start().split_inclusive('\n').filter(|line| *line != "\n") {
                match self.line_of_a_person(line) {
                    Told::Quit => return Ok(()),
                    Told::Help => print!("{}", words::help()),
                    Told::Reply(reply) => {
                        let reply = String::from_utf8_lossy(&reply);
                        println!("{}", style.reply(reply.trim_end_matches('\n')));
                    }
                }
                io::stdout().flush()?;
            }
        }
    }

    /// Executes an interactive line, and escapes control characters in the reply.
    fn line_of_a_person(&mut self, line: &str) -> Told {
        let line = format!("{}\n", line.trim_end_matches('\n'));
        let parsed = text::parse(line.as_bytes(), 0, &Limits::MAX);
        let told = match parsed {
            Ok(Some((parsed, _))) => self.answer(line.as_bytes(), parsed),
            Ok(None) => unreachable!("a line has its end"),
            Err(error) => Told::Reply(format!("ERROR BAD_REQUEST {error}\n").into_bytes()),
        };
        match told {
            Told::Reply(reply) => Told::Reply(harmless(reply)),
            told => told,
        }
    }

    /// Lines from a pipe or a file: one reply line for each.
    fn read_lines(&mut self) -> Result<(), Error> {
        // Fail early, or every line would wait for its own timeout.
        if let Err(failure) = self.link.ask(&Request::Ping) {
            return Err(Error::NotConnected(failure.to_string()));
        }
        let (mut input, mut out) = (io::stdin().lock(), io::stdout().lock());
        let (mut buffer, mut length, mut scanned) = (Vec::new(), 0, 0);
        loop {
            let mut at = 0;
            while let Some((line, bytes)) =
                match text::parse(&buffer[at..length], scanned, &Limits::MAX) {
                    Ok(parsed) => parsed,
                    Err(error) => {
                        self.failed += 1;
                        return Ok(writeln!(out, "ERROR BAD_REQUEST {error}")?);
                    }
                }
            {
                let typed = &buffer[at..at + bytes];
                (at, scanned) = (at + bytes, 0);
                match self.answer(typed, line) {
                    Told::Reply(reply) => out.write_all(&reply)?,
                    Told::Help => {
                        let mut help = Vec::new();
                        text::encode_help(&mut help);
                        out.write_all(&help)?;
                    }
                    Told::Quit => return Ok(out.flush()?),
                }
                out.flush()?;
            }
            buffer.copy_within(at..length, 0);
            length -= at;
            scanned = length;
            buffer.resize(length + length.max(READ_BYTES), 0);
            match input.read(&mut buffer[length..]) {
                Ok(0) => break,
                Ok(read) => length += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(ClientError::Input(error).into()),
            }
        }
        if length > 0 {
            // The producer may have died in the middle of the value.
            self.failed += 1;
            writeln!(out, "ERROR BAD_REQUEST the last line has no line end: it was not sent")?;
        }
        Ok(())
    }

    /// Executes the raw line `typed`. `line` is its parse in the text protocol.
    fn answer(&mut self, typed: &[u8], line: Result<Line<'_>, LineError<'_>>) -> Told {
        let (mut reply, mut scratch) = (Vec::new(), Vec::new());
        let quoted = Quoted::read(typed);
        let line = match &quoted {
            Some(Ok(quoted)) => quoted.line(),
            Some(Err(error)) => Err(*error),
            None => line,
        };
        match line {
            Ok(Line::Quit) => return Told::Quit,
            Ok(Line::Help) => return Told::Help,
            Ok(Line::Request(request)) => {
                self.ask(&request, Printed::Line(Shape::of(&request)), &mut reply);
            }
            Ok(Line::Call(Call::Watch { .. })) => {
                reply = b"ERROR BAD_REQUEST to watch keys, run `kvorum watch`\n".to_vec();
            }
            Ok(Line::Call(call)) => {
                let request = call.request(&mut scratch);
                self.ask(&request, Printed::Call(call.shape()), &mut reply);
            }
            Err(error @ LineError::UnknownVerb(_)) => match table::request(typed, &mut scratch) {
                Some(Ok(request)) => self.ask(&request, Printed::Value, &mut reply),
                Some(Err(words)) => reply = format!("ERROR BAD_REQUEST {words}\n").into_bytes(),
                None => text::encode_line_error(&mut reply, &error),
            },
            Err(error) => text::encode_line_error(&mut reply, &error),
        }
        if let Some(news) = self.link.take_news() {
            // Ignore a closed standard error.
            let _ = writeln!(io::stderr(), "{}", self.style.dim(&news));
        }
        if reply.starts_with(b"ERROR ") {
            self.failed += 1;
        }
        Told::Reply(reply)
    }

    /// Sends a request and formats its reply or error into `reply`.
    fn ask(&mut self, request: &Request<'_>, printed: Printed, reply: &mut Vec<u8>) {
        match self.link.ask(request) {
            Ok(answer) => print(&answer, printed, reply),
            Err(failure) => *reply = format!("{failure}\n").into_bytes(),
        }
    }
}

/// How an answer is to be printed.
#[derive(Clone, Copy)]
enum Printed {
    /// As the text protocol does.
    Line(Shape),
    /// As the text protocol does for a data command.
    Call(Shape),
    /// As `table` does.
    Value,
}

fn print(answer: &Reply, printed: Printed, reply: &mut Vec<u8>) {
    let response = match (printed, answer) {
        (Printed::Call(shape), Reply::Value { version, value: reply }) => {
            Some((shape, Response::Reply { version: *version, reply }))
        }
        (Printed::Value, Reply::Value { value, .. }) => match Value::decode(value) {
            Some(value) => return table::show(&value, reply),
            None => None,
        },
        (Printed::Line(shape), answer) => response(answer).map(|response| (shape, response)),
        (_, answer) => response(answer).map(|response| (Shape::Done, response)),
    };
    match response {
        Some((shape, response)) => text::encode(reply, shape, &response),
        None => *reply = format!("ERROR WRONG_ANSWER {answer:?}\n").into_bytes(),
    }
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
fn harmless(reply: Vec<u8>) -> Vec<u8> {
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
            assert_eq!(harmless(reply.to_vec()), shown);
        }
    }
}
