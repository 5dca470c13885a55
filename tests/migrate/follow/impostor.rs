//! A relay that makes a Redis look like a release or a module that the tests cannot install.

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use kvorum_formats::{AofReader, Input};

use super::Source;
use crate::support::resp::encode;

/// Receives the selected database and a command, and returns the reply unless Redis is to send it.
type Answer = dyn Fn(&str, &[&str]) -> Option<Vec<u8>> + Send + Sync;

/// Starts a relay in front of a Redis, and returns its URL.
pub fn start(
    redis: &Source,
    answer: impl Fn(&str, &[&str]) -> Option<Vec<u8>> + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let (address, answer) = (redis.address.clone(), Arc::new(answer));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (address, answer) = (address.clone(), Arc::clone(&answer));
            thread::spawn(move || serve(&client, &address, &*answer));
        }
    });
    url
}

/// Returns the reply to `PSYNC`, with a snapshot and the stream after it.
pub fn full_sync(snapshot: &[u8], stream: &[u8]) -> Vec<u8> {
    let head = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), snapshot.len());
    [head.as_bytes(), snapshot, stream].concat()
}

fn serve(mut client: &TcpStream, address: &str, answer: &Answer) -> io::Result<()> {
    let (mut redis, mut input) = (BufReader::new(TcpStream::connect(address)?), Input::new(client));
    let (mut commands, mut database) = (AofReader::new(&mut input), "0".to_owned());
    while let Ok(Some(command)) = commands.next() {
        let words = command.words.iter().map(|it| str::from_utf8(it).unwrap_or_default());
        let words = Vec::from_iter(words);
        match words[..] {
            ["REPLCONF", "ACK", _] => continue,
            ["SELECT", number] => database = number.into(),
            _ => {}
        }
        let reply = answer(&database, &words).map(Ok).unwrap_or_else(|| {
            redis.get_mut().write_all(&encode(&command.words))?;
            read_reply(&mut redis)
        });
        client.write_all(&reply?)?;
    }
    Ok(())
}

fn read_reply(redis: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut line = String::new();
    redis.read_line(&mut line)?;
    let count = line.get(1..).ok_or(io::ErrorKind::UnexpectedEof)?.trim_end().parse::<u64>();
    let mut reply = line.into_bytes();
    match (reply[0], count) {
        (b'$', Ok(len)) => _ = redis.take(len + 2).read_to_end(&mut reply)?,
        (b'*', Ok(count)) => {
            for _ in 0..count {
                reply.extend(read_reply(redis)?);
            }
        }
        _ => {}
    }
    Ok(reply)
}
