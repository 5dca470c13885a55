//! A RESP client that returns replies and push messages verbatim.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use super::PATIENCE;

/// A command as it is sent.
pub fn spell(words: &[&str]) -> String {
    let strings = words.iter().map(|word| bulk(word));
    format!("*{}\r\n{}", words.len(), strings.collect::<String>())
}

/// A string as it is sent.
pub fn bulk(word: &str) -> String {
    format!("${}\r\n{word}\r\n", word.len())
}

/// A value of which no two pages are alike.
pub fn numbered(mark: char, bytes: usize) -> String {
    let numbers = (0..).flat_map(|number| format!("{mark}{number}").into_bytes());
    String::from_utf8(numbers.take(bytes).collect()).unwrap()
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
        self.stream.get_mut().write_all(spell(words).as_bytes()).expect("it reads");
    }

    /// The next thing that comes, whole, with a space for each line end; `None`: the connection has
    /// ended.
    pub fn try_next(&mut self) -> Option<String> {
        let mut text = String::new();
        self.read_into(&mut text).then_some(text)
    }

    pub fn next(&mut self) -> String {
        self.try_next().expect("the connection goes on")
    }

    fn read_into(&mut self, text: &mut String) -> bool {
        let mut line = String::new();
        if self.stream.read_line(&mut line).is_err() || !line.ends_with("\r\n") {
            return false;
        }
        let line = line.trim_end();
        *text += line;
        text.push(' ');
        let length = line[1..].parse().unwrap_or(0_i64);
        match line.as_bytes()[0] {
            b'$' | b'=' if length >= 0 => {
                let mut bytes = vec![0; usize::try_from(length).unwrap() + 2];
                if self.stream.read_exact(&mut bytes).is_err() {
                    return false;
                }
                *text += &String::from_utf8_lossy(&bytes[..bytes.len() - 2]);
                text.push(' ');
                true
            }
            b'*' | b'>' | b'~' => (0..length).all(|_| self.read_into(text)),
            b'%' => (0..2 * length).all(|_| self.read_into(text)),
            _ => true,
        }
    }

    /// All that has come before the answer to a PING that is sent now.
    pub fn heard(&mut self) -> Vec<String> {
        self.marks += 1;
        let mark = format!("mark{}", self.marks);
        self.send(&["PING", &mark]);
        let mut heard = Vec::new();
        loop {
            let next = self.next();
            if next.ends_with(&format!("{mark} ")) {
                return heard;
            }
            heard.push(next);
        }
    }

    /// Sends a command, and answers all that has come by then.
    pub fn ask(&mut self, words: &[&str]) -> Vec<String> {
        self.send(words);
        self.heard()
    }
}

/// Sends a command whose arguments are separated by spaces, and returns its reply.
pub fn ask(client: &mut Resp, line: &str) -> String {
    client.send(&line.split(' ').collect::<Vec<_>>());
    client.next().trim_end().to_owned()
}
