//! A load generator for arbitrary Redis commands. `redis-benchmark` cannot send transactions, and
//! without pipelining it is slower than either server. The benchmark re-executes itself to run this
//! generator as a separate process, like the others.

use std::error::Error;
use std::io::{ErrorKind, Read as _, Write as _};
use std::process::Command;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::Options;
use crate::rows::{Commands, KEY, Row, SAME_KEY};
use crate::support::bare::Exchange;
use crate::support::generators::{Sample, Target, run};
use crate::support::process::on_core;

const CONNECTIONS: usize = 50;

/// The generator's command line.
pub fn command(
    row: &Row,
    target: &Target,
    core: Option<usize>,
    options: &Options,
) -> std::io::Result<Command> {
    let mut command = on_core(&std::env::current_exe()?, core);
    command.args(["--bench", row.name, "--commands-to", &target.servers[0].port().to_string()]);
    command.args(["--seconds", &options.common.seconds().to_string()]);
    Ok(command)
}

/// Runs the generator to its end.
pub fn measure(command: Command, target: &Target) -> Result<Sample, Box<dyn Error>> {
    let finished = run(command, &target.pids)?;
    let numbers: Result<Vec<f64>, _> = finished.output.split_whitespace().map(str::parse).collect();
    let [count, per_second, p50_us, p99_us] = numbers?[..] else {
        return Err(format!("no result of the generator: {}", finished.output).into());
    };
    Ok(finished.sample(per_second, p50_us, p99_us, count))
}

fn spell(words: &[&str]) -> String {
    let strings = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", words.len(), strings.collect::<String>())
}

/// What the bare server makes of these commands.
pub fn exchange(sent: Commands) -> Exchange {
    Exchange::durable(sent.request.iter().map(|words| spell(words).len()).sum(), sent.reply_lines)
}

/// Loads a script, and answers its name.
fn load(source: &str, port: u16) -> redis::RedisResult<String> {
    let mut connection = redis::Client::open(("127.0.0.1", port))?.get_connection()?;
    redis::cmd("SCRIPT").arg("LOAD").arg(source).query(&mut connection)
}

/// The requests that a connection has in flight at once.
struct Window {
    bytes: Vec<u8>,
    /// Where the keys stand in them.
    keys: Vec<usize>,
    /// Where each of them stands again, if they do.
    same_keys: Vec<usize>,
    key_space: u64,
    rng: SmallRng,
}

impl Window {
    fn new(sent: Commands, port: u16) -> Result<Window, Box<dyn Error>> {
        let mut text = String::new();
        for words in sent.request {
            text += &match words {
                ["EVALSHA", source, rest @ ..] => {
                    spell(&[&["EVALSHA", &load(source, port)?], rest].concat())
                }
                _ => spell(words),
            };
        }
        let text = text.repeat(sent.pipeline);
        let [keys, same_keys] =
            [KEY, SAME_KEY].map(|word| text.match_indices(word).map(|(at, _)| at).collect());
        let rng = SmallRng::seed_from_u64(rand::random());
        Ok(Window { bytes: text.into_bytes(), keys, same_keys, key_space: sent.key_space, rng })
    }

    /// Sends it with new keys, and answers when. It is far smaller than the buffer of a socket.
    fn send(&mut self, stream: &mut TcpStream) -> std::io::Result<Instant> {
        for at in &self.keys {
            let mut number = self.rng.random_range(0..self.key_space);
            for digit in self.bytes[*at..][..KEY.len()].iter_mut().rev() {
                (*digit, number) = (b'0' + (number % 10) as u8, number / 10);
            }
        }
        for (at, again) in self.keys.iter().zip(&self.same_keys) {
            self.bytes.copy_within(*at..at + KEY.len(), *again);
        }
        stream.write_all(&self.bytes).map(|()| Instant::now())
    }
}

/// Sends a window on each connection, and the next when it is answered. Prints how many requests
/// there were, how many a second, and the median and 99th percentile of the latency.
pub fn generate(sent: Commands, port: u16, seconds: u32) -> Result<(), Box<dyn Error>> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(CONNECTIONS));
    let mut window = Window::new(sent, port)?;
    let mut connections = Vec::new();
    for number in 0..CONNECTIONS {
        let stream = std::net::TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true).and(stream.set_nonblocking(true))?;
        let mut stream = TcpStream::from_std(stream);
        poll.registry().register(&mut stream, Token(number), Interest::READABLE)?;
        connections.push((window.send(&mut stream)?, 0, stream));
    }
    let (mut buffer, mut latencies_us) = (vec![0; 64 << 10], Vec::new());
    let (begun, length) = (Instant::now(), Duration::from_secs(seconds.into()));
    while begun.elapsed() < length {
        poll.poll(&mut events, Some(length))?;
        for event in &events {
            let (sent_at, lines, stream) = &mut connections[event.token().0];
            let said = match stream.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                count => &buffer[..count?],
            };
            if said.is_empty() || said.windows(2).any(|two| matches!(two, [b'-', b'A'..=b'Z'])) {
                return Err(format!("refused or closed: {}", said.escape_ascii()).into());
            }
            *lines += memchr::memchr_iter(b'\n', said).count();
            if *lines == sent.reply_lines * sent.pipeline {
                latencies_us.push(sent_at.elapsed().as_secs_f64() * 1e6);
                (*sent_at, *lines) = (window.send(stream)?, 0);
            }
        }
    }
    let (count, seconds) = (latencies_us.len() * sent.pipeline, begun.elapsed().as_secs_f64());
    latencies_us.sort_by(f64::total_cmp);
    let quantile = |percent| latencies_us.get(latencies_us.len() * percent / 100).ok_or("no reply");
    println!("{count} {} {} {}", count as f64 / seconds, quantile(50)?, quantile(99)?);
    Ok(())
}
