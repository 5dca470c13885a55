//! Sockets for tests.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use super::PATIENCE;
use super::resp::Reply;

/// A connection for arbitrary bytes.
pub struct Raw {
    stream: BufReader<TcpStream>,
}

impl Raw {
    pub fn connect(address: &str) -> Raw {
        let stream = TcpStream::connect(address).expect("the server accepts connections");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
        stream.set_write_timeout(Some(PATIENCE)).expect("a timeout can be set");
        stream.set_nodelay(true).expect("an option can be set");
        Raw { stream: BufReader::new(stream) }
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("the server reads");
    }

    /// Sends bytes, and returns false if the server has closed the connection.
    pub fn send_if_possible(&mut self, bytes: &[u8]) -> bool {
        self.stream.get_mut().write_all(bytes).is_ok()
    }

    /// Half-closes the connection.
    pub fn finish(&mut self) {
        let _ = self.stream.get_mut().shutdown(Shutdown::Write);
    }

    /// The next line without its end; `None` when the server has closed the connection.
    pub fn line_bytes(&mut self) -> Option<Vec<u8>> {
        let mut line = Vec::new();
        match self.stream.read_until(b'\n', &mut line) {
            Ok(0) => None,
            Ok(_) => {
                assert_eq!(line.pop(), Some(b'\n'), "half a line: {line:?}");
                Some(line)
            }
            // A server that closes with unread input resets the connection.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => None,
            Err(error) => panic!("no line: {error}"),
        }
    }

    pub fn line(&mut self) -> Option<String> {
        self.line_bytes().map(|line| String::from_utf8(line).expect("replies are UTF-8 here"))
    }

    /// Reads a RESP reply.
    pub fn resp_reply(&mut self) -> std::io::Result<Reply> {
        Reply::read(&mut self.stream)
    }

    /// Reads until the server closes the connection.
    pub fn rest(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        match self.stream.read_to_end(&mut rest) {
            Ok(_) => rest,
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => rest,
            Err(error) => panic!("the server does not close the connection: {error}"),
        }
    }

    /// Reads exactly `count` bytes.
    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.stream.read_exact(&mut bytes).expect("the server answers");
        bytes
    }

    /// The client's own port.
    pub fn local_port(&self) -> u16 {
        self.stream.get_ref().local_addr().expect("it is connected").port()
    }

    /// Whether a reply has arrived. Does not block.
    pub fn has_reply(&mut self) -> bool {
        if !self.stream.buffer().is_empty() {
            return true;
        }
        let socket = self.stream.get_ref();
        socket.set_nonblocking(true).expect("an option can be set");
        let ready = socket.peek(&mut [0]).is_ok();
        socket.set_nonblocking(false).expect("an option can be set");
        ready
    }

    /// Whether data or EOF arrives within `time`.
    pub fn is_readable_within(&mut self, time: Duration) -> bool {
        if !self.stream.buffer().is_empty() {
            return true;
        }
        let socket = self.stream.get_ref();
        socket.set_read_timeout(Some(time)).expect("a timeout can be set");
        let ready = socket.peek(&mut [0]).is_ok();
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
        ready
    }
}

/// A connection that uses the text protocol.
pub struct Text {
    raw: Raw,
}

impl Text {
    pub fn connect(address: &str) -> Text {
        Text { raw: Raw::connect(address) }
    }

    /// Sends one line and waits for its reply.
    pub fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.reply()
    }

    /// Sends one line.
    pub fn send(&mut self, line: &str) {
        self.raw.send(format!("{line}\n").as_bytes());
    }

    pub fn reply(&mut self) -> String {
        self.raw.line().expect("the server keeps the connection")
    }

    /// Returns the underlying connection.
    pub fn raw(&mut self) -> &mut Raw {
        &mut self.raw
    }
}
