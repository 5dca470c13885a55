//! Formats log events, one per line. Control characters are escaped, so that a name or key with a
//! line break cannot forge an event.

use std::fmt::{self, Display, Write as _};
use std::sync::OnceLock;

use jiff::Timestamp;
use log::Level;
use serde_json::{Value, json};

use super::standard_error::say;

/// How events are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Style {
    /// Human-readable text.
    #[default]
    Plain,
    /// Like `Plain`, with terminal colors.
    Colored,
    /// One JSON object per line.
    Json,
}

/// Set once when logging starts. The default is `Plain`.
pub(super) static STYLE: OnceLock<Style> = OnceLock::new();

/// The group of a member that shares its machine's log with others.
pub(super) static GROUP: OnceLock<u32> = OnceLock::new();

/// Makes all later lines name a group.
pub fn set_group(number: u32) {
    GROUP.get_or_init(|| number);
}

fn group_prefix() -> String {
    GROUP.get().map(|number| format!("group {number}: ")).unwrap_or_default()
}

/// The kind of a message that bypasses the log filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// A fatal error, or a notice of lost lines.
    Error,
    /// A message between members.
    Trace,
}

/// Prints a message that bypasses the log filter: with a prefix in text, and as an ordinary event
/// in JSON, so that parsers see one format.
pub fn say_event(tone: Tone, message: &str) {
    say(&line_of(style(), tone, Timestamp::now(), message));
}

pub(super) fn style() -> Style {
    STYLE.get().copied().unwrap_or_default()
}

/// Formats a message that bypasses the log filter.
pub(super) fn line_of(style: Style, tone: Tone, now: Timestamp, message: &str) -> Vec<u8> {
    let (level, prefix) = match tone {
        Tone::Error => (Level::Error, "kvorum:"),
        Tone::Trace => (Level::Trace, "trace"),
    };
    match style {
        Style::Json => event(style, now, level, "kvorum", &message, &[]),
        Style::Plain | Style::Colored => {
            format!("{prefix} {}{}\n", group_prefix(), OneLine(message)).into()
        }
    }
}

/// Formats an event as one line. `fields` repeat parts of the message for programs, in JSON only.
pub(super) fn event(
    style: Style,
    now: Timestamp,
    level: Level,
    target: &str,
    message: &dyn Display,
    fields: &[(&str, Value)],
) -> Vec<u8> {
    let message = without_credentials(&message.to_string());
    let message_line = format!("{}{}", group_prefix(), OneLine(&message));
    let line = match style {
        Style::Plain => format!("[{now:.3} {level:<5} {target}] {message_line}\n"),
        Style::Colored => {
            let color = match level {
                Level::Error => 31,
                Level::Warn => 33,
                Level::Info => 32,
                Level::Debug => 34,
                Level::Trace => 36,
            };
            format!(
                "\x1b[90m[\x1b[0m{now:.3} \x1b[{color}m{level:<5}\x1b[0m {target}\x1b[90m]\x1b[0m \
                 {message_line}\n"
            )
        }
        Style::Json => {
            let (time, level) = (format!("{now:.3}"), level.as_str());
            let mut object =
                json!({ "time": time, "level": level, "target": target, "message": message });
            fields.iter().for_each(|(name, value)| object[name] = value.clone());
            GROUP.get().inspect(|number| object["group"] = json!(number));
            // JSON allows DEL and the C1 controls, which a terminal would interpret.
            let escape = |c: char| match c.is_control() {
                true => format!("\\u{:04x}", u32::from(c)),
                false => c.into(),
            };
            object.to_string().chars().map(escape).chain(["\n".into()]).collect()
        }
    };
    line.into()
}

/// Hides the user, the password and the query of each URL in a message.
fn without_credentials(message: &str) -> String {
    let mut parts = message.split("://");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (url, rest) = part.split_at(part.find(char::is_whitespace).unwrap_or(part.len()));
        let (url, query) = url.split_once('?').map_or((url, ""), |(url, _)| (url, "?***"));
        match url.split('/').next().and_then(|authority| authority.rfind('@')) {
            Some(at) => text.extend(["://***", &url[at..], query, rest]),
            None => text.extend(["://", url, query, rest]),
        }
    }
    text
}

/// Text whose control characters are escaped.
struct OneLine<'a>(&'a str);

impl Display for OneLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Some programs treat the Unicode line and paragraph separators as line breaks.
        let is_escaped = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}');
        let mut rest = self.0;
        while let Some(at) = rest.find(is_escaped) {
            let (before, after) = rest.split_at(at);
            f.write_str(before)?;
            let mut after = after.chars();
            after
                .next()
                .into_iter()
                .flat_map(char::escape_default)
                .try_for_each(|c| f.write_char(c))?;
            rest = after.as_str();
        }
        f.write_str(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORGED: &str =
        "key a\r\n[2026-01-01T00:00:00.000Z ERROR kvorum] \u{1b}[2J\u{2028}\"all lost\"";

    fn print(style: Style) -> String {
        let now = Timestamp::from_millisecond(1_767_225_600_007).unwrap();
        String::from_utf8(event(style, now, Level::Info, "kvorum::server", &FORGED, &[])).unwrap()
    }

    #[test]
    fn an_event_is_one_line_whatever_it_contains() {
        assert_eq!(
            print(Style::Plain),
            "[2026-01-01T00:00:00.007Z INFO  kvorum::server] key a\\r\\n[2026-01-01T00:00:00.000Z \
             ERROR kvorum] \\u{1b}[2J\\u{2028}\"all lost\"\n"
        );
        for style in [Style::Colored, Style::Json] {
            let line = print(style);
            assert_eq!(line.find(['\n', '\r']), Some(line.len() - 1), "{line}");
        }
    }

    #[test]
    fn an_event_has_no_credentials_and_no_c1_controls() {
        let message = "GET http://ada:p@ss@db/a@b?token=t and s3://bucket/c@d: \u{9b}2J";
        for style in [Style::Plain, Style::Json] {
            let line = event(style, Timestamp::UNIX_EPOCH, Level::Info, "kvorum", &message, &[]);
            let line = String::from_utf8(line).unwrap();
            assert!(line.contains("GET http://***@db/a@b?*** and s3://bucket/c@d: \\u"), "{line}");
        }
    }

    #[test]
    fn json_keeps_the_message_unchanged() {
        let line: serde_json::Value = serde_json::from_str(&print(Style::Json)).unwrap();
        let expected = json!({
            "time": "2026-01-01T00:00:00.007Z", "level": "INFO", "target": "kvorum::server",
            "message": FORGED,
        });
        assert_eq!(line, expected);
        assert!(!print(Style::Json).contains('\u{1b}'));
    }

    #[test]
    fn an_unfiltered_message_is_an_event_in_json() {
        let now = Timestamp::from_millisecond(1_767_225_600_007).unwrap();
        let print = |style| String::from_utf8(line_of(style, Tone::Error, now, "gone")).unwrap();
        assert_eq!(print(Style::Colored), "kvorum: gone\n");
        let line: serde_json::Value = serde_json::from_str(&print(Style::Json)).unwrap();
        assert_eq!((&line["level"], &line["message"]), (&json!("ERROR"), &json!("gone")));
    }
}
