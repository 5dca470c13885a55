//! Redis Stack 7.4 as the reference for JSON, Bloom filters and search.
//!
//! Debian and conda-forge do not have its modules, so the tests replay its recorded replies. With
//! an address in `TEST_REDIS_STACK` they ask that server, and with `UPDATE_GOLDENFILES=1` they also
//! record its replies. A recording has each command and its reply, in RESP.

use std::fs::File;
use std::io::{Cursor, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

use super::PATIENCE;
use super::resp::{Reply, encode};

pub enum RedisStack {
    Replaying(Cursor<Vec<u8>>),
    Live(TcpStream),
    Recording(TcpStream, Box<GzEncoder<File>>),
}

fn path_of(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../fixtures/modules/{name}.resp.gz"))
}

/// Returns the length of the reply with which `bytes` begin, if it is complete.
fn reply_length(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    Reply::read(&mut rest).ok()?;
    Some(bytes.len() - rest.len())
}

fn exchange(stream: &mut TcpStream, command: &[u8]) -> Vec<u8> {
    stream.write_all(command).expect("the server reads");
    let (mut reply, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
    while reply_length(&reply).is_none() {
        let count = stream.read(&mut buffer).expect("the server replies");
        assert!(count > 0, "the server has closed the connection");
        reply.extend_from_slice(&buffer[..count]);
    }
    reply
}

impl RedisStack {
    /// Opens the server, or else the recording with this name.
    pub fn open(name: &str) -> RedisStack {
        let Ok(address) = std::env::var("TEST_REDIS_STACK") else {
            let (file, mut bytes) = (File::open(path_of(name)).expect(name), Vec::new());
            GzDecoder::new(file).read_to_end(&mut bytes).expect(name);
            return RedisStack::Replaying(Cursor::new(bytes));
        };
        let stream = TcpStream::connect(address).expect("it listens");
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        if std::env::var_os("UPDATE_GOLDENFILES").is_none() {
            return RedisStack::Live(stream);
        }
        let file = File::create(path_of(name)).expect("the recording is writable");
        RedisStack::Recording(stream, GzEncoder::new(file, Compression::best()).into())
    }

    /// Whether a test may send any commands. Otherwise it must send the same ones in each run.
    pub fn is_live(&self) -> bool {
        matches!(self, RedisStack::Live(_))
    }

    /// Returns the reply to a command.
    pub fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> Vec<u8> {
        let command = encode(&Vec::from_iter(words.iter().map(AsRef::as_ref)));
        match self {
            RedisStack::Live(stream) => exchange(stream, &command),
            RedisStack::Recording(stream, file) => {
                let reply = exchange(stream, &command);
                file.write_all(&[&command[..], &reply].concat()).expect("it is writable");
                reply
            }
            RedisStack::Replaying(recording) => {
                let rest = &recording.get_ref()[usize::try_from(recording.position()).unwrap()..];
                let Some(rest) = rest.strip_prefix(&command[..]) else {
                    panic!(
                        "the recording has another command than {}; if the test has changed, \
                         record it again (tests/README.md)",
                        command.escape_ascii()
                    );
                };
                let reply = rest[..reply_length(rest).expect("a whole reply")].to_vec();
                recording.set_position(recording.position() + (command.len() + reply.len()) as u64);
                reply
            }
        }
    }
}
