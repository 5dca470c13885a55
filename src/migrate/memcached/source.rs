//! Lists and reads the items of a memcached, with its text and meta commands.

use std::collections::HashMap;
use std::fmt::Display;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvorum_tls::Stream;

use crate::Notify;
use crate::redis::{Endpoint, Error, Stop};
use kvorum_formats::Name;

const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(60);
const LINE_BYTES_MAX: u64 = 4096;

/// The longest wait for the crawler, which also runs by itself to free expired items.
const BUSY_SECONDS_MAX: u32 = 60;

/// The longest key in a request, also if it is in base64.
const KEY_BYTES_MAX: usize = 250;

/// The part of an item's size that is neither its key nor its value.
const HEADER_BYTES: usize = 59;

/// The statistics that count writes.
const WRITES: [&str; 6] =
    ["total_items", "delete_hits", "incr_hits", "decr_hits", "touch_hits", "cmd_flush"];

/// A line of the dump.
pub(super) struct Listed {
    pub(super) key: Vec<u8>,
    pub(super) has_ttl: bool,
    /// An estimate, which is a few bytes off.
    pub(super) value_bytes: usize,
}

impl Listed {
    pub(super) fn parse(line: &str) -> Option<Listed> {
        let key: Vec<u8> =
            percent_encoding::percent_decode_str(&field::<String>(line, "key=")?).collect();
        let value_bytes = field::<usize>(line, "size=")?.saturating_sub(HEADER_BYTES + key.len());
        Some(Listed { key, has_ttl: field::<i64>(line, "exp=")? != -1, value_bytes })
    }

    /// Returns the key as meta commands take it. Only the binary protocol can name some keys.
    fn argument(&self) -> Option<Vec<u8>> {
        if !self.key.iter().any(|byte| b" \r\n\0".contains(byte)) {
            return Some(self.key.clone());
        }
        let encoded = BASE64_STANDARD.encode(&self.key);
        (encoded.len() <= KEY_BYTES_MAX).then(|| format!("{encoded} b").into())
    }
}

/// The result of reading a listed key.
pub(super) enum Fetched {
    /// An item, whose TTL is in seconds.
    Item { value: Vec<u8>, flags: u32, ttl: Option<u64> },
    /// It has expired, or was deleted or evicted.
    Gone,
    /// It is invalidated, or is the placeholder of a value that a client is computing.
    Stale,
    /// It cannot be copied, for this reason.
    Unsupported(String),
}

/// An authenticated connection. It is never reopened, so a restart of the server is an error.
pub(super) struct Source {
    address: String,
    stream: BufReader<Stream<TcpStream>>,
}

impl Source {
    pub(super) fn connect(endpoint: &Endpoint) -> Result<Source, Error> {
        let address = endpoint.address.clone();
        let stream = endpoint.open(&address).map_err(|error| {
            Error::fatal(format!("cannot connect to memcached at {address}: {error}"))
        })?;
        let mut source = Source { address, stream: BufReader::new(stream) };
        source.set_timeout(GREETING_TIMEOUT)?;
        // A server that accepts only the binary protocol waits for a header of 24 bytes.
        let reply = source.ask(&format!("{:24}", "version")).map_err(|error| {
            let scheme = if endpoint.tls.is_some() { "memcached://" } else { "memcacheds://" };
            Error::fatal(format!(
                "{error}; check the address, and whether it needs {scheme}; a memcached with SASL \
                 or -B binary cannot list its items"
            ))
        })?;
        match (reply.as_str(), &endpoint.login) {
            // A server without authentication would store the password as an item.
            ("CLIENT_ERROR unauthenticated", Some(login)) => {
                let pair = format!("{} {}", login.user(), login.password());
                if source.ask(&format!("set auth 0 0 {}\r\n{pair}", pair.len()))? != "STORED" {
                    return Err(source.error("rejected the user or the password; check both"));
                }
            }
            ("CLIENT_ERROR unauthenticated", None) => {
                let cause = "requires a password; use --remote-user and --remote-password-file";
                return Err(source.error(cause));
            }
            _ if reply.starts_with("VERSION ") => {}
            _ => return Err(source.unexpected("version", &reply)),
        }
        source.set_timeout(SILENCE_MAX)?;
        Ok(source)
    }

    /// Returns counters that change with the server's writes.
    pub(super) fn writes(&mut self) -> Result<HashMap<&'static str, String>, Error> {
        let (mut line, mut counters) = (self.ask("stats")?, HashMap::new());
        while let Some((name, value)) = line.strip_prefix("STAT ").and_then(|it| it.split_once(' '))
        {
            if name == "kvorum_version" {
                return Err(self.error("is a kvorum; copy its keys with kvorum export"));
            }
            counters.extend(WRITES.iter().find(|it| **it == name).map(|it| (*it, value.into())));
            line = self.line()?;
        }
        if line == "END" { Ok(counters) } else { Err(self.unexpected("stats", &line)) }
    }

    /// Passes on the line of every item that exists throughout the call.
    pub(super) fn dump(
        &mut self,
        notify: Notify<'_>,
        mut take: impl FnMut(&str, Listed) -> Result<(), Error>,
    ) -> Result<(), Error> {
        // `all` walks the LRUs instead, and silently omits items that move or are in use.
        const DUMP: &str = "lru_crawler metadump hash";
        let is_busy = |line: &str| line.starts_with("BUSY") || line.starts_with("ERROR locked");
        let (mut line, mut waited) = (self.ask(DUMP)?, 0);
        while is_busy(&line) && waited < BUSY_SECONDS_MAX {
            if waited == 0 {
                notify(&format!(
                    "the source's crawler is busy; waiting up to {BUSY_SECONDS_MAX} s"
                ));
            }
            Stop::default().wait(Duration::from_secs(1));
            line = self.ask(DUMP)?;
            waited += 1;
        }
        while let Some(listed) = Listed::parse(&line) {
            take(&line, listed)?;
            line = self.line()?;
        }
        let cause = match line.as_str() {
            "END" => return Ok(()),
            "ERROR metadump not allowed" => "it runs with --disable-dumping (-X)",
            "CLIENT_ERROR lru crawler disabled" => {
                "its crawler is disabled; send it `lru_crawler enable`"
            }
            _ if is_busy(&line) => "its crawler is still busy; try again later",
            _ if line == "ERROR" || line.starts_with("BADCLASS") => {
                &format!("it lacks `{DUMP}`, so it is too old or is a proxy")
            }
            _ => return Err(self.unexpected(DUMP, &line)),
        };
        Err(self.error(format_args!("cannot list its items: {cause}")))
    }

    /// Reads items without changing their access times or their places in the LRU. The requests
    /// must fit in the socket's buffers.
    pub(super) fn fetch(
        &mut self,
        page: &[Listed],
        value_bytes_max: usize,
    ) -> Result<Vec<Fetched>, Error> {
        let keys: Vec<_> = page.iter().map(Listed::argument).collect();
        let requests = keys.iter().flatten().flat_map(|key| [b"mg ", &key[..], b" v f t c u\r\n"]);
        self.send(&requests.collect::<Vec<_>>().concat())?;
        let (mut fetched, mut releases) = (Vec::new(), Vec::new());
        for key in keys {
            let Some(key) = key else {
                let cause = "it is too long for a key with a space, a line break or a zero byte";
                fetched.push(Fetched::Unsupported(cause.into()));
                continue;
            };
            let line = self.line()?;
            fetched.push(self.item(&line, value_bytes_max)?);
            // The first reader of a stale item is selected to compute it, and cannot decline.
            // Invalidating that version again passes the task to the next reader.
            if let Some(token) = field::<u64>(&line, "c").filter(|_| has_mark(&line, "W")) {
                releases.push([b"md ", &key[..], format!(" I C{token}\r\n").as_bytes()].concat());
            }
        }
        self.send(&releases.concat())?;
        releases.iter().try_for_each(|_| self.line().map(drop))?;
        Ok(fetched)
    }

    /// Reads the rest of the reply to `mg` that begins with `line`.
    fn item(&mut self, line: &str, value_bytes_max: usize) -> Result<Fetched, Error> {
        if line == "EN" {
            return Ok(Fetched::Gone);
        }
        let bytes = line.strip_prefix("VA ").and_then(|rest| field::<usize>(rest, ""));
        let (Some(bytes), Some(flags), Some(ttl)) = (bytes, field(line, "f"), field(line, "t"))
        else {
            return Err(self.unexpected("mg", line));
        };
        let (mut value, mut input) = (Vec::new(), (&mut self.stream).take(bytes as u64));
        let read = match bytes <= value_bytes_max {
            true => input.read_to_end(&mut value).map(drop),
            false => io::copy(&mut input, &mut io::sink()).map(drop),
        };
        read.map_err(|error| self.lost(&error))?;
        if !self.line()?.is_empty() {
            return Err(self.unexpected("mg", line));
        }
        Ok(match ttl {
            ..=-2_i64 | 0 => Fetched::Gone,
            _ if has_mark(line, "X") || has_mark(line, "Z") && bytes == 0 => Fetched::Stale,
            _ if bytes > value_bytes_max => Fetched::Unsupported(format!(
                "its value of {bytes} bytes exceeds the target's --value-bytes-max"
            )),
            _ => Fetched::Item { value, flags, ttl: ttl.try_into().ok() },
        })
    }

    fn set_timeout(&self, timeout: Duration) -> Result<(), Error> {
        let socket = self.stream.get_ref().socket();
        socket.set_read_timeout(Some(timeout)).map_err(|error| self.lost(&error))
    }

    fn ask(&mut self, request: &str) -> Result<String, Error> {
        self.send(format!("{request}\r\n").as_bytes())?;
        self.line()
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let stream = self.stream.get_mut();
        stream.write_all(bytes).and_then(|()| stream.flush()).map_err(|error| self.lost(&error))
    }

    fn line(&mut self) -> Result<String, Error> {
        let mut line = Vec::new();
        let read = (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        match read.map_err(|error| self.lost(&error))? as u64 {
            _ if line.ends_with(b"\n") => Ok(String::from_utf8_lossy(line.trim_ascii_end()).into()),
            LINE_BYTES_MAX => Err(self.error("sent a line that is too long; is it a memcached?")),
            _ => Err(self.error("closed the connection")),
        }
    }

    fn error(&self, what: impl Display) -> Error {
        Error::fatal(format!("the source at {} {what}", self.address))
    }

    fn lost(&self, error: &io::Error) -> Error {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => self.error("does not reply"),
            _ => self.error(format_args!("cannot be read: {error}")),
        }
    }

    fn unexpected(&self, command: &str, line: &str) -> Error {
        let line = Name(line.as_bytes());
        self.error(format_args!(
            "replied to `{command}` with {line}; is it a memcached 1.6, or does it need TLS \
             (memcacheds://)?"
        ))
    }
}

/// Parses the rest of the first word that starts with `prefix`.
fn field<T: FromStr>(line: &str, prefix: &str) -> Option<T> {
    line.split(' ').find_map(|word| word.strip_prefix(prefix))?.parse().ok()
}

fn has_mark(line: &str, mark: &str) -> bool {
    line.split(' ').any(|word| word == mark)
}
