//! A load generator for arbitrary Redis commands. `redis-benchmark` cannot send transactions, and
//! without pipelining it is slower than either server.

use std::error::Error;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

const CONNECTIONS: usize = 50;

/// Random digits replace `KEY`, and the preceding key replaces `SAME_KEY`.
const KEY: &str = "__rand_int__";
const SAME_KEY: &str = "__same_key__";

#[derive(clap::Args)]
pub struct Flags {
    server: SocketAddr,
    /// The commands of one request, in RESP
    request: String,
    /// The number of lines of their replies
    #[arg(long)]
    lines: usize,
    #[arg(long)]
    pipeline: usize,
    #[arg(long)]
    key_space: u64,
    #[arg(long)]
    seconds: f64,
}

/// The requests that a connection has in flight at once.
struct Window {
    bytes: Vec<u8>,
    /// The offsets of the keys.
    keys: Vec<usize>,
    /// The offsets of their repetitions, if any.
    same_keys: Vec<usize>,
    key_space: u64,
    rng: SmallRng,
}

impl Window {
    fn new(flags: &Flags) -> Window {
        let text = flags.request.repeat(flags.pipeline);
        let [keys, same_keys] =
            [KEY, SAME_KEY].map(|word| text.match_indices(word).map(|(at, _)| at).collect());
        let rng = SmallRng::seed_from_u64(rand::random());
        Window { bytes: text.into_bytes(), keys, same_keys, key_space: flags.key_space, rng }
    }

    /// Sends it with new keys, and returns the time. It is far smaller than a socket buffer.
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

/// Keeps one window in flight on each connection, and prints a report in JSON.
pub fn generate(flags: &Flags) -> Result<(), Box<dyn Error>> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(CONNECTIONS));
    let mut window = Window::new(flags);
    let mut connections = Vec::new();
    for number in 0..CONNECTIONS {
        let stream = std::net::TcpStream::connect(flags.server)?;
        stream.set_nodelay(true).and(stream.set_nonblocking(true))?;
        let mut stream = TcpStream::from_std(stream);
        poll.registry().register(&mut stream, Token(number), Interest::READABLE)?;
        connections.push((window.send(&mut stream)?, 0, stream));
    }
    let (mut buffer, mut latencies_us) = (vec![0; 64 << 10], Vec::new());
    let (begun, length) = (Instant::now(), Duration::from_secs_f64(flags.seconds));
    while begun.elapsed() < length {
        poll.poll(&mut events, Some(length))?;
        for event in &events {
            let (sent_at, lines, stream) = &mut connections[event.token().0];
            let input = match stream.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                count => &buffer[..count?],
            };
            if input.is_empty() || input.windows(2).any(|two| matches!(two, [b'-', b'A'..=b'Z'])) {
                return Err(format!("refused or closed: {}", input.escape_ascii()).into());
            }
            *lines += memchr::memchr_iter(b'\n', input).count();
            if *lines == flags.lines * flags.pipeline {
                latencies_us.push(sent_at.elapsed().as_secs_f64() * 1e6);
                (*sent_at, *lines) = (window.send(stream)?, 0);
            }
        }
    }
    let (count, seconds) = (latencies_us.len() * flags.pipeline, begun.elapsed().as_secs_f64());
    latencies_us.sort_by(f64::total_cmp);
    let quantile = |percent| latencies_us.get(latencies_us.len() * percent / 100).ok_or("no reply");
    let report = serde_json::json!({
        "answered": count,
        "requests_per_s": count as f64 / seconds,
        "latency_us": { "p50": quantile(50)?, "p99": quantile(99)? },
    });
    println!("{report}");
    Ok(())
}
