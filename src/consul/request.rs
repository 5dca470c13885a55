//! The path, the parameters and the token of a request.

use std::time::Duration;

use percent_encoding::percent_decode_str;

use crate::response::{Checked, Response};

const WAIT_DEFAULT: Duration = Duration::from_mins(5);
const WAIT_MAX: Duration = Duration::from_mins(10);

/// Bounds the memory of a waiting request, whose parameters may have only two bytes each.
const PARAMETERS_MAX: usize = 256;

/// A decoded request. It has no `Debug`, so that its token reaches no log.
#[derive(Default)]
pub struct Request {
    /// The path after that of the route: a key, a name or an id.
    pub argument: String,
    /// The token; empty if there is none.
    pub token: String,
    /// The body, as far as it has arrived.
    pub body: Vec<u8>,
    /// Whether the client prefers plain text, where a route has both forms.
    pub(crate) wants_text: bool,
    /// The redirect for a path with repeated slashes.
    pub(crate) redirect: Option<Box<Response>>,
    pub(crate) parameters: Vec<(String, String)>,
}

fn decode(text: &str) -> Checked<String> {
    if !text.contains('%') {
        return Ok(text.to_owned());
    }
    let text = percent_decode_str(text).decode_utf8();
    Ok(text.map_err(|_| Response::invalid("the URL is not UTF-8"))?.into_owned())
}

impl Request {
    pub(crate) fn new(head: &kvorum_http::Request, argument: &str) -> Checked<Request> {
        let mut request = Request { argument: decode(argument)?, ..Request::default() };
        for pair in head.query.replace('+', " ").split('&').filter(|pair| !pair.is_empty()) {
            if request.parameters.len() == PARAMETERS_MAX {
                let cause = format!("the URL has more than {PARAMETERS_MAX} parameters");
                return Err(Response::text(413, cause));
            }
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            request.parameters.push((decode(name)?, decode(value)?));
        }
        let bearer = head.header("authorization").and_then(|it| it.split_once(' '));
        let bearer = bearer.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let tokens =
            [request.get("token"), head.header("x-consul-token"), bearer.map(|it| it.1.trim())];
        let token = tokens.into_iter().flatten().find(|it| !it.is_empty()).map(str::to_owned);
        request.token = token.unwrap_or_default();
        let accepts_text = head.header("accept").is_some_and(|it| it.starts_with("text/plain"));
        request.wants_text = request.given("format").map_or(accepts_text, |it| it == "text");
        Ok(request)
    }

    /// Returns the values of a parameter.
    pub(crate) fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.parameters.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    /// Returns the value of a parameter, unless it is empty.
    pub(crate) fn given(&self, name: &'static str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// Whether a switch is present, with any value.
    #[must_use]
    pub fn has(&self, name: &'static str) -> bool {
        self.get(name).is_some()
    }

    pub(crate) fn number(&self, name: &'static str) -> Checked<Option<u64>> {
        let invalid =
            |_| Response::invalid(format!("Invalid {name}: expected an unsigned integer"));
        self.get(name).map(|value| value.parse().map_err(invalid)).transpose()
    }

    /// Returns a parameter whose presence without a value means true.
    pub(crate) fn boolean(&self, name: &'static str) -> Checked<Option<bool>> {
        match self.get(name) {
            None => Ok(None),
            Some("" | "1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(Some(true)),
            Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(Some(false)),
            Some(_) => {
                Err(Response::invalid(format!("Invalid value for {name}: expected true or false")))
            }
        }
    }

    /// Returns the argument, which must not be empty.
    pub(crate) fn required(&self, what: &str) -> Checked<&str> {
        if self.argument.is_empty() {
            Err(Response::invalid(format!("Missing {what}")))
        } else {
            Ok(&self.argument)
        }
    }

    /// Returns the index and the longest wait of a blocking query.
    pub(crate) fn blocking(&self) -> Checked<Option<(u64, Duration)>> {
        let wait = parse_duration(self.given("wait").unwrap_or("0"));
        let wait = wait.ok_or_else(|| {
            Response::invalid("Invalid wait time: expected a duration such as 30s")
        })?;
        let wait = if wait.is_zero() { WAIT_DEFAULT } else { wait.min(WAIT_MAX) };
        // kvorum's content hash is an index too.
        let hash = || self.given("hash")?.parse().ok();
        let index = if self.given("index").is_some() { self.number("index")? } else { hash() };
        Ok(index.filter(|index| *index > 0).map(|index| (index, wait)))
    }

    /// Returns the meaning of `?stale` and `?max_stale`. The latter implies the former.
    pub(crate) fn freshness(&self) -> Checked<Freshness> {
        let age_max = parse_duration(self.given("max_stale").unwrap_or("0")).ok_or_else(|| {
            Response::invalid("Invalid max_stale value: expected a duration such as 5s")
        })?;
        Ok(match age_max.is_zero() {
            false => Freshness::Stale(age_max),
            true if self.has("stale") => Freshness::Stale(Duration::MAX),
            true => Freshness::Current,
        })
    }
}

/// The states that a read accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Any, because the read describes the member itself.
    Any,
    /// That of a member with data, if it was current at most this long ago.
    Stale(Duration),
    /// Only the current one.
    Current,
}

/// Parses a duration in Go's syntax, such as `1m30.5s`. A negative one counts as zero.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    let is_digit = |it: char| it.is_ascii_digit() || it == '.';
    let (mut rest, mut total) = (text.strip_prefix(['+', '-']).unwrap_or(text), 0.0);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    loop {
        let (number, after) = rest.split_at(rest.find(|it| !is_digit(it))?);
        let unit;
        (unit, rest) = after.split_at(after.find(is_digit).unwrap_or(after.len()));
        let seconds = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        total += number.parse::<f64>().ok()? * seconds;
        if rest.is_empty() {
            let total =
                Duration::try_from_secs_f64(if text.starts_with('-') { 0.0 } else { total });
            return total.ok().filter(|total| i64::try_from(total.as_nanos()).is_ok());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_syntax_of_go() {
        let valid = [
            ("15.0s", 15_000),
            ("10m0s", 600_000),
            ("0.001s", 1),
            (".5h1ms", 1_800_001),
            ("0", 0),
            ("-3s", 0),
        ];
        for (text, ms) in valid {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "5", "s", "1d", "1.2.3s", "1e3s", "1s ", "1s5", "9999999h"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
