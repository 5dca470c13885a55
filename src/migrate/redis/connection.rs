//! A blocking RESP2 connection to a Redis.

use std::fmt::Display;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_client::{Login, Value};
use kvorum_protocol::limits::DATABASES;
use kvorum_protocol::resp::{Reply, Token, Version};
use kvorum_tls::{ClientConfig, Session, Stream};

use super::{Error, Stop};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection fails after this long without a byte, as with Redis's default `repl-timeout`.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A replica is stale after this long without a byte. By default, its primary sends a `PING` every
/// 10 seconds.
pub(super) const STALE_AFTER: Duration = Duration::from_secs(15);

/// How long one read of the socket blocks.
const READ_INTERVAL: Duration = Duration::from_millis(50);

const BUFFER_BYTES: usize = 64 << 10;
const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: usize = 8;

/// The most memory that one reply may take.
const REPLY_BYTES_MAX: usize = 2 << 30;

/// Part of the error with which a Redis or Valkey without a password refuses remote clients.
const PROTECTED_MODE: &str = "in protected mode";

/// The errors with which a healthy Redis refuses a command for a while, or after a failover.
const TRANSIENT_CODES: [&str; 8] = [
    "LOADING",
    "BUSY",
    "NOMASTERLINK",
    "MASTERDOWN",
    "CLUSTERDOWN",
    "TRYAGAIN",
    "MOVED",
    "READONLY",
];

/// A server, and the credentials for it and for the other nodes of its cluster.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// `HOST:PORT`.
    pub address: String,
    /// The user and the password, if the server requires them.
    pub login: Option<Login>,
    /// The TLS configuration; `None` for plaintext.
    pub tls: Option<Arc<ClientConfig>>,
    /// The name that certificates must match, in place of the host.
    pub tls_server_name: Option<String>,
}

/// Returns whether a command may succeed later despite this error reply.
pub(super) fn is_transient(text: &str) -> bool {
    TRANSIENT_CODES.contains(&text.split(' ').next().unwrap_or_default())
}

/// Returns the host of `HOST:PORT`.
pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

impl Endpoint {
    /// Connects to the node at `address`, and authenticates. Reads fail once `stop` is set.
    pub(super) fn connect(&self, address: &str, stop: &Arc<Stop>) -> Result<Connection, Error> {
        let stream = self.open(address).map_err(|error| {
            Error::transient(format!("cannot connect to Redis at {address}: {error}"))
        })?;
        let socket = Socket { stream, stop: Arc::clone(stop), silence_max: CONNECT_TIMEOUT };
        let input = BufReader::with_capacity(BUFFER_BYTES, socket);
        let mut connection =
            Connection { address: address.into(), input, output: Vec::new(), database: 0 };
        let scheme = if self.tls.is_some() { "redis://" } else { "rediss://" };
        let explain = |error| {
            Error::transient(format!("{error}; check the address, and whether it needs {scheme}"))
        };
        let pong = connection.call(&["PING"]).map_err(explain)?;
        match (&self.login, pong) {
            // In this mode, Redis has no password and closes the connection before any `AUTH`.
            (_, Value::Error(text)) if text.contains(PROTECTED_MODE) => {
                return Err(Error::fatal(format!(
                    "Redis at {address} refused the connection: DENIED it has no password, so \
                     protected mode accepts only loopback clients; run this command on its \
                     machine with a loopback address, or set requirepass there, which its other \
                     clients then need too, and use --remote-password-file"
                )));
            }
            (_, Value::Error(text)) if text.starts_with("DENIED") => {
                return Err(connection.refusal("the connection", &text));
            }
            (Some(login), _) => connection.authenticate(login)?,
            (None, Value::Error(text)) if text.starts_with("NOAUTH") => {
                return Err(Error::fatal(format!(
                    "Redis at {address} requires a password; use --remote-password-file or \
                     redis://[USER]:PASSWORD@HOST"
                )));
            }
            (None, _) => {}
        }
        connection.set_silence_max(SILENCE_MAX);
        Ok(connection)
    }

    pub(crate) fn open(&self, address: &str) -> io::Result<Stream<TcpStream>> {
        let mut connected = Err(io::Error::other("the host has no address"));
        for address in address.to_socket_addrs()? {
            connected =
                connected.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
        }
        let socket = connected?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(READ_INTERVAL))?;
        socket.set_write_timeout(Some(SILENCE_MAX))?;
        let name = self.tls_server_name.as_deref().unwrap_or(host_of(address));
        let session = self.tls.as_ref().map(|config| Session::client(config, name));
        Ok(Stream::new(socket, session.transpose().map_err(io::Error::other)?))
    }
}

/// A socket whose reads can be cancelled.
struct Socket {
    stream: Stream<TcpStream>,
    stop: Arc<Stop>,
    silence_max: Duration,
}

impl Socket {
    /// Reads once. Returns `None` if nothing arrives within [`READ_INTERVAL`].
    fn poll(&mut self, into: &mut [u8]) -> io::Result<Option<usize>> {
        if self.stop.is_set() {
            return Err(io::Error::other("stopped"));
        }
        match self.stream.read(into).map_err(|error| (error.kind(), error)) {
            Err((ErrorKind::WouldBlock | ErrorKind::Interrupted, _)) => Ok(None),
            read => read.map(Some).map_err(|(_, error)| error),
        }
    }
}

impl Read for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let start = Instant::now();
        while start.elapsed() < self.silence_max {
            if let Some(count) = self.poll(into)? {
                return Ok(count);
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

/// An authenticated connection. As a [`Read`], it yields the bytes after the last reply.
pub(super) struct Connection {
    pub(super) address: String,
    input: BufReader<Socket>,
    /// The queued commands.
    output: Vec<u8>,
    database: u32,
}

impl Connection {
    fn authenticate(&mut self, login: &Login) -> Result<(), Error> {
        let reply = match login.user() {
            // Redis 5 has no users.
            "default" => self.call(&["AUTH", login.password()])?,
            user => self.call(&["AUTH", user, login.password()])?,
        };
        let Value::Error(text) = reply else { return Ok(()) };
        // The text is not shown, because it can quote the password.
        let cause = match text.contains("password configured") || text.contains("no password") {
            true => "has no password; connect without one",
            false => "rejected the user or the password; check both",
        };
        Err(Error::fatal(format!("Redis at {} {cause}", self.address)))
    }

    pub(super) fn set_silence_max(&mut self, silence_max: Duration) {
        self.input.get_mut().silence_max = silence_max;
    }

    /// Returns the error for a broken connection.
    pub(super) fn lost(&self, cause: impl Display) -> Error {
        Error::transient(format!("the connection to Redis at {} failed: {cause}", self.address))
    }

    /// Returns the error for an error reply.
    pub(super) fn refusal(&self, command: &str, text: &str) -> Error {
        let message = format!("Redis at {} refused {command}: {text}", self.address);
        if is_transient(text) { Error::transient(message) } else { Error::fatal(message) }
    }

    /// Returns the error for a reply of the wrong form.
    pub(super) fn unexpected(&self, command: &str) -> Error {
        let address = &self.address;
        Error::fatal(format!("{address} sent an invalid reply to {command}; is it a Redis?"))
    }

    /// Queues a command until the next [`flush`](Connection::flush).
    pub(super) fn queue<W: AsRef<[u8]>>(&mut self, words: &[W]) {
        let mut command = Reply::new(&mut self.output, Version::Resp2);
        command.array(words.len());
        words.iter().for_each(|word| command.bulk(word.as_ref()));
    }

    pub(super) fn flush(&mut self) -> Result<(), Error> {
        let stream = &mut self.input.get_mut().stream;
        let sent = stream.write_all(&self.output).and_then(|()| stream.flush());
        self.output.clear();
        sent.map_err(|error| self.lost(error))
    }

    /// Sends a command and returns its reply, which may be an error.
    pub(super) fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Result<Value, Error> {
        self.queue(words);
        self.flush()?;
        self.reply()
    }

    /// Like [`call`](Connection::call), but fails on an error reply.
    pub(super) fn require(&mut self, words: &[&str]) -> Result<Value, Error> {
        match self.call(words)? {
            Value::Error(text) => Err(self.refusal(words[0], &text)),
            reply => Ok(reply),
        }
    }

    /// Like [`call`](Connection::call), but returns `None` if the command is unknown or forbidden.
    pub(super) fn try_call(&mut self, words: &[&str]) -> Result<Option<Value>, Error> {
        match self.call(words)? {
            Value::Error(text) if is_transient(&text) => Err(self.refusal(words[0], &text)),
            Value::Error(_) => Ok(None),
            reply => Ok(Some(reply)),
        }
    }

    /// Returns whether the server has a command, which it receives without arguments.
    pub(super) fn has_command(&mut self, name: &str) -> Result<bool, Error> {
        let reply = self.call(&[name])?;
        // A module checks the arguments of its commands after Redis has checked the permission.
        let exists =
            |it: &str| it.contains("wrong number of arguments") || it.starts_with("NOPERM");
        Ok(matches!(reply, Value::Error(text) if exists(&text)))
    }

    /// Reads the next reply.
    pub(super) fn reply(&mut self) -> Result<Value, Error> {
        let mut bytes_left = REPLY_BYTES_MAX;
        read_value(&mut self.input, DEPTH_MAX, &mut bytes_left).map_err(|error| self.lost(error))
    }

    /// Reads what is available. Returns `None` if nothing arrives for a moment.
    pub(super) fn poll(&mut self, into: &mut [u8]) -> io::Result<Option<usize>> {
        match self.input.buffer().is_empty() {
            true => self.input.get_mut().poll(into),
            false => self.input.read(into).map(Some),
        }
    }

    /// Selects a database. Returns false if the server has no such database.
    pub(super) fn select(&mut self, database: u32) -> Result<bool, Error> {
        if database != self.database {
            match self.call(&["SELECT", &database.to_string()])? {
                Value::Error(text) if text.starts_with("ERR") => return Ok(false),
                Value::Error(text) => return Err(self.refusal("SELECT", &text)),
                _ => self.database = database,
            }
        }
        Ok(true)
    }

    /// Returns `INFO` sections, separated by spaces, or `None` if the command is forbidden.
    pub(super) fn info(&mut self, section: &str) -> Result<Option<Info>, Error> {
        let text =
            |reply: Value| String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into();
        let words: Vec<_> = ["INFO"].into_iter().chain(section.split(' ')).collect();
        Ok(self.try_call(&words)?.map(|reply| Info(text(reply))))
    }

    /// Returns a field of `INFO`, or `None` if it is not available.
    pub(super) fn info_text(&mut self, section: &str, name: &str) -> Result<Option<String>, Error> {
        Ok(self.info(section)?.and_then(|info| info.text(name).map(String::from)))
    }

    /// Returns a number from `INFO`, or `None` if it is not available.
    pub(super) fn info_number(&mut self, section: &str, name: &str) -> Result<Option<u64>, Error> {
        Ok(self.info(section)?.and_then(|info| info.number(name)))
    }

    /// Returns numbers that change with every write of a client, or `None` if `INFO` lacks them.
    pub(super) fn writes(&mut self) -> Result<Option<Writes>, Error> {
        let Some(info) = self.info("persistence")? else { return Ok(None) };
        let changes = info.number("rdb_changes_since_last_save");
        Ok(changes.map(|changes| (changes, info.number("rdb_last_save_time"))))
    }

    pub(super) fn replication_offset(&mut self) -> Result<Option<u64>, Error> {
        self.info_number("replication", "master_repl_offset")
    }

    /// Returns a numeric setting, or `None` if it is not available.
    pub(super) fn setting(&mut self, name: &str) -> Result<Option<u64>, Error> {
        let reply = self.try_call(&["CONFIG", "GET", name])?;
        let value = reply.as_ref().and_then(|reply| field(reply, name)).and_then(Value::as_bytes);
        Ok(value.and_then(|value| str::from_utf8(value).ok()?.parse().ok()))
    }

    /// Returns a field of the reply to `HELLO`, which needs no permission.
    pub(super) fn hello(&mut self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let hello = self.try_call(&["HELLO", "2"])?;
        Ok(hello.and_then(|hello| Some(field(&hello, name)?.as_bytes()?.to_vec())))
    }

    /// Returns the databases that may have keys.
    pub(super) fn databases(&mut self) -> Result<Vec<u32>, Error> {
        let Some(info) = self.info("keyspace")? else {
            return Ok((0..DATABASES.into()).collect());
        };
        Ok(info.fields().filter_map(|(name, _)| name.strip_prefix("db")?.parse().ok()).collect())
    }

    /// Returns the page of keys at `cursor`, and advances the cursor, to `None` at the end.
    pub(super) fn scan(&mut self, cursor: &mut Option<String>) -> Result<Vec<Vec<u8>>, Error> {
        let Some(at) = cursor.take() else { return Ok(Vec::new()) };
        let reply = self.require(&["SCAN", &at, "COUNT", SCAN_COUNT])?;
        let keys;
        (*cursor, keys) = page(reply).ok_or_else(|| self.unexpected("SCAN"))?;
        Ok(keys)
    }

    /// Returns the name and the code of each function library, or `None` if they cannot be read.
    pub(super) fn libraries(&mut self) -> Result<Option<Vec<Library>>, Error> {
        match self.call(&["FUNCTION", "LIST", "WITHCODE"])? {
            // Servers before Redis 7.0 have no functions.
            Value::Error(text) if text.contains("unknown command") => Ok(Some(Vec::new())),
            reply => Ok(libraries(&reply)),
        }
    }
}

impl Read for Connection {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.input.read(into)
    }
}

/// Changes with every write of a client. Unlike the offset, it ignores `PING` and expired keys.
pub(super) type Writes = (u64, Option<u64>);

/// A reply to `INFO`.
pub(super) struct Info(String);

impl Info {
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.fields().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    /// Returns the number of keys in the `keyspace` section.
    pub(super) fn keys(&self) -> u64 {
        let count = |value: &str| value.strip_prefix("keys=")?.split(',').next()?.parse().ok();
        self.fields().filter_map(|(_, value)| count(value)).fold(0, u64::saturating_add)
    }

    pub(super) fn is_primary(&self) -> bool {
        self.text("role") == Some("master")
    }

    /// Returns whether the server is a replica that receives nothing from its primary.
    pub(super) fn is_stale(&self) -> bool {
        let silence = self.number("master_last_io_seconds_ago").map(Duration::from_secs);
        self.text("master_link_status")
            .is_some_and(|status| status != "up" || silence.is_some_and(|it| it >= STALE_AFTER))
    }
}

/// The `COUNT` of a `SCAN`.
pub(super) const SCAN_COUNT: &str = "512";

/// The name and the code of a function library.
pub(super) type Library = (Vec<u8>, Vec<u8>);

/// Returns the next cursor, unless the scan is complete, and the elements of a reply to `SCAN`.
pub(super) fn page(reply: Value) -> Option<(Option<String>, Vec<Vec<u8>>)> {
    let Value::Array(parts) = reply else { return None };
    let [Value::Bytes(cursor), Value::Array(elements)] = <[_; 2]>::try_from(parts).ok()? else {
        return None;
    };
    let bytes = |element| if let Value::Bytes(bytes) = element { Some(bytes) } else { None };
    let cursor = Some(String::from_utf8(cursor).ok()?).filter(|cursor| cursor != "0");
    Some((cursor, elements.into_iter().map(bytes).collect::<Option<_>>()?))
}

/// Returns the elements of an array. Any other reply has none.
pub(super) fn elements(reply: &Value) -> &[Value] {
    if let Value::Array(elements) = reply { elements } else { &[] }
}

/// Looks up a name in a map, or in the array that represents it in RESP2.
pub(super) fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let is_it = |key: &Value| key.as_bytes() == Some(name.as_bytes());
    match map {
        Value::Map(pairs) => pairs.iter().find(|(key, _)| is_it(key)).map(|(_, value)| value),
        _ => elements(map)
            .as_chunks::<2>()
            .0
            .iter()
            .find(|pair| is_it(&pair[0]))
            .map(|pair| &pair[1]),
    }
}

/// Parses the reply to `FUNCTION LIST WITHCODE`.
pub(super) fn libraries(reply: &Value) -> Option<Vec<Library>> {
    let Value::Array(libraries) = reply else { return None };
    let text = |library, name| Some(field(library, name)?.as_bytes()?.to_vec());
    let library = |it| Some((text(it, "library_name")?, text(it, "library_code")?));
    libraries.iter().map(library).collect()
}

fn invalid() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the reply is not valid RESP, or is too large")
}

/// Reads a line without its end. Skips the empty lines that a primary sends as keepalives.
pub(super) fn read_line(input: &mut impl io::BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    while line.trim_ascii().is_empty() {
        line.clear();
        if input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the server closed it"));
        }
    }
    let line = line.strip_suffix(b"\r\n").ok_or_else(invalid)?;
    // The text may reach the user's terminal.
    Ok(String::from_utf8_lossy(line).replace(char::is_control, " "))
}

fn read_value(
    input: &mut impl io::BufRead,
    depth: usize,
    bytes_left: &mut usize,
) -> io::Result<Value> {
    let mut spend = |bytes: usize| {
        *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(invalid)?;
        io::Result::Ok(())
    };
    let line = read_line(input)?;
    spend(size_of::<Value>() + line.len())?;
    let text = String::from_utf8_lossy;
    Ok(match Token::parse(line.as_bytes()) {
        Token::Simple(status) => Value::Status(text(status).into()),
        Token::Error(error) => Value::Error(text(error).into()),
        Token::Integer(digits) => Value::Integer(text(digits).parse().map_err(|_| invalid())?),
        Token::NullBulk | Token::NullArray => Value::Null,
        Token::Bulk(length) => {
            spend(length)?;
            let mut bytes = Vec::with_capacity(length.min(BUFFER_BYTES));
            input.take(length as u64).read_to_end(&mut bytes)?;
            input.read_exact(&mut [0; 2])?;
            Value::Bytes(bytes)
        }
        Token::Array(length) if depth > 0 => {
            let values = (0..length).map(|_| read_value(input, depth - 1, bytes_left));
            Value::Array(values.collect::<io::Result<_>>()?)
        }
        _ => return Err(invalid()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_bounded_and_keepalives_are_skipped() {
        let read = |text: &str| read_value(&mut text.as_bytes(), DEPTH_MAX, &mut 1000).ok();
        let values = vec![Value::Bytes(b"\r\n".into()), Value::Null, Value::Integer(-2)];
        assert_eq!(read("\n\n*3\r\n$2\r\n\r\n\r\n$-1\r\n:-2\r\n"), Some(Value::Array(values)));
        let (deep, long) =
            ("*1\r\n".repeat(9) + ":1\r\n", "*99\r\n".to_owned() + &":1\r\n".repeat(99));
        for text in
            ["", "+OK", "$5\r\nab", "$99999999999\r\n", "HTTP/1.1\r\n", "é\r\n", &deep, &long]
        {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
