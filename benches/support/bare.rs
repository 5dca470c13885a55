//! A baseline server that reads fixed-length requests without parsing and sends a constant reply.
//! It measures the cost of the kernel, the disk and the generator, and so shows what a machine can
//! achieve.
//!
//! It keeps one copy of the GET reply per key, so that values come from memory without a lookup.
//!
//! With a log, it reads all pending input up to kvorum's group commit size, overwrites that many
//! blocks and syncs them before replying. With followers, which are also bare servers, it waits for
//! one of them to sync too. It idles while it waits, so a real server can be faster with many or
//! large requests. In that case only its CPU time is a bound.

use std::error::Error;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use kvorum::disk::{AlignedBuffer, BLOCK_BYTES, Disk as _, FileDisk};
use kvorum::storage::GROUP_BYTES_MAX;
use memmap2::{Advice, MmapMut};
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::event::{PollFd, PollFlags};
use slab::Slab;
use tempfile::TempDir;

use super::generators::{Data, Target};
use super::options::Common;
use super::process::{Process, on_core};
use super::servers::free_addresses;

const LOG_BYTES: usize = 128 << 20;
/// So many connections are read before they are answered, which is quicker than one by one.
const READ_TOGETHER: usize = 16;
const OK: &[u8] = b"+OK\r\n";
const START_MAX: Duration = Duration::from_secs(60);

/// The flags with which a benchmark calls itself to be such a server.
#[derive(Debug, clap::Args)]
pub struct Flags {
    #[arg(long, hide = true)]
    pub bare_listen: Option<SocketAddr>,
    #[arg(long, hide = true, default_value_t = 1)]
    bare_request_bytes: usize,
    /// A file with the reply.
    #[arg(long, hide = true, default_value = "reply")]
    bare_reply: PathBuf,
    /// How many copies of it there are to choose from.
    #[arg(long, hide = true, default_value_t = 1)]
    bare_copies: usize,
    /// Write and sync in a second thread.
    #[arg(long, hide = true)]
    bare_log_thread: bool,
    /// The directory of the log.
    #[arg(long, hide = true)]
    bare_log: Option<PathBuf>,
    #[arg(long, hide = true)]
    bare_follower: Vec<SocketAddr>,
}

/// What it gets, and what it does about it.
pub struct Exchange {
    request_bytes: usize,
    reply: Vec<u8>,
    copies: u32,
    is_durable: bool,
}

impl Exchange {
    /// A `get` or `set` of `kvorum bench`.
    pub fn of_bench(kind: &str, data: Data) -> Exchange {
        let request_bytes = b"*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000001\r\n".len();
        let mut value = Vec::new();
        kvorum_protocol::resp::encode_bulk(&mut value, &vec![b'x'; data.value_bytes as usize]);
        match kind {
            "get" => Exchange { request_bytes, reply: value, copies: data.keys, is_durable: false },
            _ => Exchange::durable(request_bytes + value.len(), 1),
        }
    }

    /// A write whose reply has so many lines.
    pub fn durable(request_bytes: usize, reply_lines: usize) -> Exchange {
        Exchange { request_bytes, reply: OK.repeat(reply_lines), copies: 1, is_durable: true }
    }
}

/// A running one. Its processes end before their data goes.
pub struct Bare {
    /// For a table.
    pub name: &'static str,
    /// For the generator.
    pub target: Target,
    _process: Process,
    _followers: Vec<Bare>,
    _data: TempDir,
}

impl Bare {
    /// Starts one that waits for the disk in its loop and, for durable work, one that has a thread
    /// do so, as a server must whose reads and heartbeats go on when the disk is stuck.
    pub fn start_each(
        exchange: &Exchange,
        followers: usize,
        core: Option<usize>,
        common: &Common,
    ) -> Result<Vec<Bare>, Box<dyn Error>> {
        let kinds = std::iter::once(false).chain(exchange.is_durable.then_some(true));
        kinds
            .map(|has_log_thread| Bare::start(exchange, has_log_thread, followers, core, common))
            .collect()
    }

    /// Starts one with so many followers, and waits until it listens.
    pub fn start(
        exchange: &Exchange,
        has_log_thread: bool,
        followers: usize,
        core: Option<usize>,
        common: &Common,
    ) -> Result<Bare, Box<dyn Error>> {
        let append = Exchange::durable(BLOCK_BYTES, 1);
        let follow = |_| Bare::start(&append, has_log_thread, 0, core, common);
        let followers = (0..followers).map(follow).collect::<Result<Vec<_>, _>>()?;
        let (address, data) = (free_addresses(1)[0], common.data_directory()?);
        let reply = data.path().join("reply");
        std::fs::write(&reply, &exchange.reply)?;
        let mut command = on_core(&std::env::current_exe()?, core);
        command.args(["--bench", "--bare-listen", &address.to_string(), "--bare-reply"]).arg(reply);
        command.args(["--bare-request-bytes", &exchange.request_bytes.to_string()]);
        command.args(["--bare-copies", &exchange.copies.to_string()]);
        command.args(has_log_thread.then_some("--bare-log-thread"));
        if exchange.is_durable {
            command.arg("--bare-log").arg(data.path());
        }
        for follower in &followers {
            command.args(["--bare-follower", &follower.target.servers[0].to_string()]);
        }
        let (process, began) = (Process::spawn(&mut command)?, Instant::now());
        while let Err(error) = std::net::TcpStream::connect(address) {
            if began.elapsed() > START_MAX {
                return Err(format!("the bare server did not start: {error}").into());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let mut target = Target::one(address, process.id(), "resp");
        target.pids.extend(followers.iter().flat_map(|follower| &follower.target.pids));
        let name = if has_log_thread { "bare, log thread" } else { "bare" };
        Ok(Bare { name, target, _process: process, _followers: followers, _data: data })
    }
}

/// Makes blocks durable, and gives them back.
pub type Writer = Box<dyn FnMut(AlignedBuffer) -> io::Result<AlignedBuffer> + Send>;

/// Makes a log in `directory`, which is overwritten again and again.
pub fn overwriting(directory: &Path) -> Result<Writer, Box<dyn Error>> {
    let file = FileDisk::open(directory, true)?.create_zeroed("log", LOG_BYTES as u64)?;
    file.sync()?;
    let mut end = 0;
    Ok(Box::new(move |blocks| {
        let offset = if end + blocks.len() > LOG_BYTES { 0 } else { end };
        end = offset + blocks.len();
        file.write_at(offset as u64, blocks.as_slice())?;
        file.sync().map(|()| blocks)
    }))
}

fn in_thread(mut write: Writer) -> Writer {
    let ((jobs, waiting), (done, outcomes)) = (channel(), channel());
    std::thread::spawn(move || waiting.iter().all(|blocks| done.send(write(blocks)).is_ok()));
    Box::new(move |blocks| {
        jobs.send(blocks).expect("the thread runs on");
        outcomes.recv().expect("the thread runs on")
    })
}

/// The log here and at the followers.
struct Log {
    write: Writer,
    blocks: AlignedBuffer,
    /// Each with the bytes of replies that it owes.
    followers: Vec<(std::net::TcpStream, usize)>,
}

impl Log {
    fn open(flags: &Flags) -> Result<Option<Log>, Box<dyn Error>> {
        let Some(directory) = &flags.bare_log else { return Ok(None) };
        let write = overwriting(directory)?;
        let write = if flags.bare_log_thread { in_thread(write) } else { write };
        let mut log = Log { write, blocks: AlignedBuffer::new(), followers: Vec::new() };
        for address in &flags.bare_follower {
            let stream = std::net::TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            log.followers.push((stream, 0));
        }
        Ok(Some(log))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.blocks.len() + bytes.len() > GROUP_BYTES_MAX {
            self.commit()?;
        }
        self.blocks.extend_from_slice(bytes);
        Ok(())
    }

    /// Makes `blocks` durable, here and at one follower.
    fn commit(&mut self) -> io::Result<()> {
        self.blocks.pad_to(BLOCK_BYTES);
        let blocks = self.blocks.as_slice();
        for (stream, owed) in &mut self.followers {
            stream.write_all(blocks)?;
            *owed += blocks.len() / BLOCK_BYTES * OK.len();
        }
        self.blocks = (self.write)(std::mem::take(&mut self.blocks))?;
        self.blocks.clear();
        while self.followers.iter().map(|(_, owed)| *owed).min() > Some(0) {
            let streams = self.followers.iter().map(|(it, _)| PollFd::new(it, PollFlags::IN));
            let mut streams: Vec<_> = streams.collect();
            rustix::event::poll(&mut streams, None)?;
            let ready: Vec<_> = streams.iter().map(|it| !it.revents().is_empty()).collect();
            for ((stream, owed), _) in self.followers.iter_mut().zip(ready).filter(|it| it.1) {
                *owed -= stream.read(&mut [0; BLOCK_BYTES])?;
            }
        }
        Ok(())
    }
}

struct Connection {
    stream: TcpStream,
    received_bytes: usize,
    sent_bytes: usize,
}

impl Connection {
    /// Reads all that has come; false at its end.
    fn receive(&mut self, buffer: &mut [u8], log: &mut Option<Log>) -> io::Result<bool> {
        loop {
            let count = match self.stream.read(buffer) {
                Ok(count) => count,
                Err(error) => return Ok(error.kind() == ErrorKind::WouldBlock),
            };
            // The generator asks for the leader on a connection of its own, and would wait.
            if self.received_bytes == 0 && buffer[..count].starts_with(b"INFO") {
                return Ok(false);
            }
            self.received_bytes += count;
            log.iter_mut().try_for_each(|log| log.append(&buffer[..count]))?;
            if count < buffer.len() {
                return Ok(count > 0);
            }
        }
    }

    /// Sends what is owed, as far as the socket takes it. `replies` is several of them.
    fn send(&mut self, request_bytes: usize, reply_bytes: usize, replies: &[u8]) {
        while let owed @ 1.. = self.received_bytes / request_bytes * reply_bytes - self.sent_bytes {
            let rest = &replies[self.sent_bytes % reply_bytes..];
            let Ok(count) = self.stream.write(&rest[..rest.len().min(owed)]) else { return };
            self.sent_bytes += count;
        }
    }
}

/// Serves until the process is ended.
pub fn serve(address: SocketAddr, flags: &Flags) -> Result<(), Box<dyn Error>> {
    const LISTENER: Token = Token(usize::MAX);
    let (mut log, reply) = (Log::open(flags)?, std::fs::read(&flags.bare_reply)?);
    let mut buffer = vec![0; 128 << 10];
    let count = flags.bare_copies + buffer.len() / reply.len();
    let mut replies = MmapMut::map_anon(count * reply.len())?;
    // As kvorum's allocator does; a kernel without huge pages refuses it.
    let _ = replies.advise(Advice::HugePage);
    replies.chunks_mut(reply.len()).for_each(|copy| copy.copy_from_slice(&reply));
    let mut rng = SmallRng::seed_from_u64(1);
    let mut answer = |waiting: &mut Vec<usize>, connections: &mut Slab<Connection>| {
        for slot in waiting.drain(..) {
            let Some(connection) = connections.get_mut(slot) else { continue };
            let start = rng.random_range(0..flags.bare_copies) * reply.len();
            connection.send(flags.bare_request_bytes, reply.len(), &replies[start..]);
        }
    };
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1024));
    let mut listener = TcpListener::bind(address)?;
    rustix::net::listen(&listener, i32::MAX)?;
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let (mut connections, mut waiting) = (Slab::new(), Vec::new());
    loop {
        poll.poll(&mut events, (!waiting.is_empty()).then_some(Duration::ZERO))?;
        for token in events.iter().map(mio::event::Event::token) {
            while token == LISTENER
                && let Ok((mut stream, _)) = listener.accept()
            {
                stream.set_nodelay(true)?;
                let both = Interest::READABLE | Interest::WRITABLE;
                poll.registry().register(&mut stream, Token(connections.vacant_key()), both)?;
                connections.insert(Connection { stream, received_bytes: 0, sent_bytes: 0 });
            }
            let Some(connection) = connections.get_mut(token.0) else { continue };
            if !connection.receive(&mut buffer, &mut log)? {
                connections.remove(token.0);
            } else {
                waiting.push(token.0);
            }
            if log.is_none() && waiting.len() == READ_TOGETHER {
                answer(&mut waiting, &mut connections);
            }
        }
        if log.is_none() || events.is_empty() {
            log.iter_mut().try_for_each(Log::commit)?;
            answer(&mut waiting, &mut connections);
        }
    }
}
