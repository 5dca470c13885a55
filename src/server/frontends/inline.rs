//! Classifies a plain line, which may be an inline command of Redis, a request of the text
//! protocol, or both. The first line that is valid in only one of them selects the protocol.

use kvorum_commands::is_valid_call;
use kvorum_protocol::Limits;
use kvorum_protocol::limits::RESP_INLINE_BYTES_MAX;
use kvorum_protocol::resp::{Args, Arguments, split_inline};
use kvorum_protocol::text::{self, LineError};

/// The protocols in which a line is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    Redis,
    /// Also a line that is valid in neither.
    Text,
    Both,
}

impl Dialect {
    /// Classifies a line with its terminator. Programs end Redis's commands with CRLF, so a line
    /// without the CR is text, as typed into netcat.
    pub fn of(line: &[u8], limits: &Limits) -> Dialect {
        let mut args = Args::new();
        let Some(words) = line.strip_suffix(b"\r\n").and_then(|it| split(it, &mut args)) else {
            return Dialect::Text;
        };
        let verb = words.get(0);
        if !is_valid_call(words) || text::is_http_request(line) {
            return Dialect::Text;
        }
        match text::parse(line, 0, limits) {
            Ok(Some((Err(LineError::UnknownVerb(_)), _))) => Dialect::Redis,
            // Any other wrong use of a verb, such as `EXPIRE key soon`, is wrong in Redis too.
            Ok(Some((Err(LineError::Usage(_)), _)))
                if is_among(verb, &["AUTH", "PING"])
                    || is_among(verb, &["EXPIRE"]) && words.len() > 3 =>
            {
                Dialect::Redis
            }
            Ok(Some((Ok(_), _))) if !is_among(verb, &["SET"]) || are_options(words.rest(3)) => {
                Dialect::Both
            }
            _ => Dialect::Text,
        }
    }
}

/// Whether a line is an `AUTH` or a `PING` that is valid in both protocols.
pub fn is_greeting(line: &[u8], limits: &Limits) -> bool {
    line.get(..4).is_some_and(|verb| is_among(verb, &["AUTH", "PING"]))
        && Dialect::of(line, limits) == Dialect::Both
}

/// Whether the first request in `input` that is no [greeting](is_greeting) is valid only in Redis.
pub fn continues_as_redis(input: &[u8], limits: &Limits) -> bool {
    let window = &input[..input.len().min(RESP_INLINE_BYTES_MAX)];
    let mut lines = window.split_inclusive(|byte| *byte == b'\n');
    lines
        .find(|line| !is_greeting(line, limits))
        .is_some_and(|line| line[0] == b'*' || Dialect::of(line, limits) == Dialect::Redis)
}

/// Returns the words of an inline command, if it is valid and has any.
fn split<'a>(line: &'a [u8], args: &'a mut Args) -> Option<Arguments<'a>> {
    let is_valid = line.len() <= RESP_INLINE_BYTES_MAX && split_inline(line, args).is_ok();
    is_valid.then(|| args.of(line)).filter(|words| !words.is_empty())
}

fn are_options(words: Arguments<'_>) -> bool {
    let mut options = words.from(0);
    while let Some(option) = options.next() {
        let is_valid = match is_among(option, &["EX", "PX", "EXAT", "PXAT"]) {
            true => options.next().is_some_and(|time| time.iter().all(u8::is_ascii_digit)),
            false => is_among(option, &["NX", "XX", "GET", "KEEPTTL"]),
        };
        if !is_valid {
            return false;
        }
    }
    true
}

fn is_among(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::Dialect::{Both, Redis, Text};
    use super::*;

    #[test]
    fn a_line_belongs_to_the_protocols_in_which_it_is_valid() {
        for (dialect, lines) in [
            (Redis, "AUTH secret|ping hello|EXISTS k|EXPIRE k 5 NX|CONFIG GET save|HELLO 3"),
            (Both, "AUTH user secret|PING|GET k|SET k v|SET k v EX 5|INCR k|QUIT"),
            (Text, "DELETE k|SET k two words|INCR k 2|EXPIRE k soon|GET|AUTH|EXISTS|nonsense|"),
            (Text, "GET / HTTP/1.1|SET k \"open|WATCH a b"),
        ] {
            for line in lines.split('|') {
                let of = |end| Dialect::of(format!("{line}{end}").as_bytes(), &Limits::default());
                assert_eq!([of("\r\n"), of("\n")], [dialect, Text], "{line}");
            }
        }
    }
}
