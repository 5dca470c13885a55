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
use std::time::Duration;

use kvorum_storage::GROUP_BYTES_MAX;
use kvorum_storage::disk::{AlignedBuffer, BLOCK_BYTES, Disk as _, FileDisk};
use memmap2::{Advice, MmapMut};
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::event::{PollFd, PollFlags};
use slab::Slab;

const LOG_BYTES: usize = 128 << 20;
/// This many connections are read before they are answered, which is quicker than one by one.
const READ_TOGETHER: usize = 16;
const OK: &[u8] = b"+OK\r\n";

#[derive(clap::Args)]
pub struct Flags {
    #[arg(long)]
    listen: SocketAddr,
    #[arg(long)]
    request_bytes: usize,
    /// Reply with this many lines
    #[arg(long, default_value_t = 1)]
    lines: usize,
    /// Reply with a value instead
    #[arg(long)]
    value_bytes: Option<usize>,
    /// The number of copies of the reply
    #[arg(long, default_value_t = 1)]
    copies: usize,
    /// The directory of the log
    #[arg(long)]
    log: Option<PathBuf>,
    /// Write and sync in a second thread
    #[arg(long)]
    log_thread: bool,
    #[arg(long)]
    follower: Vec<SocketAddr>,
}

/// Makes blocks durable, and returns their buffer.
pub type Writer = Box<dyn FnMut(AlignedBuffer) -> io::Result<AlignedBuffer> + Send>;

/// Creates a circular log in `directory`.
pub fn overwriting(directory: &Path) -> Result<Writer, Box<dyn Error>> {
    let _ = std::fs::remove_file(directory.join("log"));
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
        let Some(directory) = &flags.log else { return Ok(None) };
        let write = overwriting(directory)?;
        let write = if flags.log_thread { in_thread(write) } else { write };
        let mut log = Log { write, blocks: AlignedBuffer::new(), followers: Vec::new() };
        for address in &flags.follower {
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
    /// Reads all pending input. Returns false at its end.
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

    /// Sends the pending replies, as far as the socket accepts them. `replies` has several copies.
    fn send(&mut self, request_bytes: usize, reply_bytes: usize, replies: &[u8]) {
        while let owed @ 1.. = self.received_bytes / request_bytes * reply_bytes - self.sent_bytes {
            let rest = &replies[self.sent_bytes % reply_bytes..];
            let Ok(count) = self.stream.write(&rest[..rest.len().min(owed)]) else { return };
            self.sent_bytes += count;
        }
    }
}

/// Serves until the process is ended.
pub fn serve(flags: &Flags) -> Result<(), Box<dyn Error>> {
    const LISTENER: Token = Token(usize::MAX);
    let (mut log, mut reply) = (Log::open(flags)?, Vec::new());
    match flags.value_bytes {
        Some(bytes) => kvorum_protocol::resp::encode_bulk(&mut reply, &vec![b'x'; bytes]),
        None => reply = OK.repeat(flags.lines),
    }
    let mut buffer = vec![0; 128 << 10];
    let count = flags.copies + buffer.len() / reply.len();
    let mut replies = MmapMut::map_anon(count * reply.len())?;
    // As kvorum's allocator does; a kernel without huge pages refuses it.
    let _ = replies.advise(Advice::HugePage);
    replies.chunks_mut(reply.len()).for_each(|copy| copy.copy_from_slice(&reply));
    let mut rng = SmallRng::seed_from_u64(1);
    let mut answer = |waiting: &mut Vec<usize>, connections: &mut Slab<Connection>| {
        for slot in waiting.drain(..) {
            let Some(connection) = connections.get_mut(slot) else { continue };
            let start = rng.random_range(0..flags.copies) * reply.len();
            connection.send(flags.request_bytes, reply.len(), &replies[start..]);
        }
    };
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1024));
    let mut listener = TcpListener::bind(flags.listen)?;
    rustix::net::listen(&listener, i32::MAX)?;
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    let (mut connections, mut waiting) = (Slab::new(), Vec::new());
    println!("ready");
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
