//! A RESP reader and client, which share no code with the product.

use std::io::{self, BufRead, BufReader, ErrorKind, Write as _};
use std::net::TcpStream;

use super::PATIENCE;

/// Encodes a command.
pub fn encode(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    bytes
}

/// Like [`encode`], for text.
pub fn encode_text(words: &[&str]) -> String {
    String::from_utf8(encode(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()))
        .unwrap()
}

/// Encodes a bulk string.
pub fn bulk(word: &str) -> String {
    format!("${}\r\n{word}\r\n", word.len())
}

/// Returns a value in which all memory pages differ.
pub fn numbered(mark: char, bytes: usize) -> String {
    let numbers = (0..).flat_map(|number| format!("{mark}{number}").into_bytes());
    String::from_utf8(numbers.take(bytes).collect()).unwrap()
}

/// A RESP2 or RESP3 reply, or a push message.
pub struct Reply {
    /// The first line without its CRLF, such as `+OK` or `$5`.
    pub header: String,
    /// The contents of a bulk or verbatim string.
    pub bulk: Option<Vec<u8>>,
    elements: Vec<Reply>,
}

impl Reply {
    /// Reads one reply. Fails if the input ends before the reply does.
    pub fn read(input: &mut impl BufRead) -> io::Result<Reply> {
        let mut line = String::new();
        input.read_line(&mut line)?;
        let header = line.strip_suffix("\r\n").ok_or(ErrorKind::UnexpectedEof)?.trim_end();
        let mut bulk = None;
        let count = match (header.as_bytes()[0], header[1..].parse::<usize>()) {
            (b'$' | b'=', Ok(length)) => {
                let bytes = bulk.insert(vec![0; length + 2]);
                input.read_exact(bytes)?;
                assert_eq!(bytes.split_off(length), b"\r\n", "wrong length: {header}");
                0
            }
            (b'*' | b'>' | b'~', Ok(length)) => length,
            (b'%', Ok(length)) => 2 * length,
            _ => 0,
        };
        let elements = (0..count).map(|_| Reply::read(input)).collect::<io::Result<_>>()?;
        Ok(Reply { header: header.to_owned(), bulk, elements })
    }

    /// Returns the reply with a space for each CRLF.
    pub fn flattened(&self) -> String {
        let mut text = String::new();
        self.flatten_into(&mut text);
        text
    }

    fn flatten_into(&self, text: &mut String) {
        text.extend([&self.header, " "]);
        if let Some(bulk) = &self.bulk {
            text.extend([&String::from_utf8_lossy(bulk), " "]);
        }
        self.elements.iter().for_each(|element| element.flatten_into(text));
    }
}

pub struct Resp {
    stream: BufReader<TcpStream>,
    marks: u32,
}

impl Resp {
    pub fn connect(address: &str) -> Resp {
        let stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_write_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Resp { stream: BufReader::new(stream), marks: 0 }
    }

    pub fn send(&mut self, words: &[&str]) {
        self.send_raw(encode_text(words).as_bytes());
    }

    /// Sends encoded commands in one write.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("it reads");
    }

    /// Sends commands in one write, and returns their replies. Spaces separate the arguments.
    pub fn pipeline(&mut self, lines: &[&str]) -> Vec<String> {
        let encoded = |line: &&str| encode_text(&line.split(' ').collect::<Vec<_>>());
        let requests: String = lines.iter().map(encoded).collect();
        self.send_raw(requests.as_bytes());
        lines.iter().map(|_| self.next()).collect()
    }

    /// Returns the next reply or push with a space for each CRLF, or `None` after a disconnect.
    pub fn try_next(&mut self) -> Option<String> {
        let reply = Reply::read(&mut self.stream).inspect_err(|error| {
            assert_ne!(error.kind(), ErrorKind::WouldBlock, "no reply in time")
        });
        Some(reply.ok()?.flattened())
    }

    pub fn next(&mut self) -> String {
        self.try_next().expect("the connection stays open")
    }

    /// Sends a PING, and returns all messages that precede its reply.
    pub fn received(&mut self) -> Vec<String> {
        self.marks += 1;
        let mark = format!("mark{}", self.marks);
        self.send(&["PING", &mark]);
        let mut received = Vec::new();
        loop {
            let next = self.next();
            if next.ends_with(&format!("{mark} ")) {
                return received;
            }
            received.push(next);
        }
    }

    /// Sends a command, and returns its reply with all pending messages.
    pub fn ask(&mut self, words: &[&str]) -> Vec<String> {
        self.send(words);
        self.received()
    }
}

/// Sends a command whose arguments are separated by spaces, and returns its reply.
pub fn ask(client: &mut Resp, line: &str) -> String {
    client.send(&line.split(' ').collect::<Vec<_>>());
    client.next().trim_end().to_owned()
}
