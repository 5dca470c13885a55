//! One connection shared by many threads.
//!
//! There is no I/O thread. One of the waiting callers receives for all, and passes that role on
//! when its own reply arrives. A lone caller therefore never wakes another thread. A request added
//! during a send is left to the current sender, so concurrent requests are batched.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use kvorum_protocol::binary::{RequestHead, encode_request};
use kvorum_protocol::{Command, ErrorCode, Op, Request};

use super::waiting::{Delivered, Ended, Waiting, Wanted};
use crate::failure::Failure;
use crate::greeting::Home;
use crate::input::Input;
use crate::liveness::Liveness;
use crate::reply::Reply;
use crate::socket::{Ready, Socket, TICK};

/// The timeout of a ping after `ACL SETUSER`. The server reads no request while it hashes the
/// passwords, and a retry would restart the hashing.
const HASHING_TIMEOUT: Duration = Duration::from_secs(3);

/// A PING may be late by this much, if that saves a system call for each answer.
const PING_SLACK: Duration = Duration::from_millis(20);

/// A buffer that has grown beyond this size is freed.
const KEEP_BYTES_MAX: usize = 1 << 20;

/// The maximum number of reads that drain a connection after a send error.
const LAST_READS_MAX: usize = 64;

/// A connection that many threads share.
#[derive(Debug)]
pub(super) struct Link {
    socket: Socket,
    state: Mutex<State>,
    is_broken: AtomicBool,
    is_retired: AtomicBool,
    /// The number of calls using this connection, maintained by the pool.
    pub(super) users: AtomicUsize,
}

#[derive(Debug)]
struct State {
    waiting: Waiting,
    /// Encoded requests that no thread has started to send.
    output: Vec<u8>,
    /// The second send buffer, while no send is in progress.
    spare: Vec<u8>,
    /// Total bytes appended to `output`, and total bytes written to the socket.
    queued: u64,
    sent: u64,
    /// Bytes being written. The server may receive them before `sent` counts them.
    sending: u64,
    is_sending: bool,
    /// The socket's send buffer is full.
    is_full: bool,
    /// `None` while a thread is receiving.
    receiver: Option<Box<Receiver>>,
    liveness: Liveness,
    opened_at: Instant,
    used_at: Instant,
    news: Option<Reply>,
    /// A reusable list of threads to wake.
    to_wake: Vec<Thread>,
    broken: Option<Failure>,
}

/// State owned by the receiving thread.
#[derive(Debug, Default)]
struct Receiver {
    input: Input,
    arrived: Vec<(u32, Reply)>,
}

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Miss {
    /// The connection broke.
    Lost {
        /// The cause.
        failure: Failure,
        /// If false, the server has certainly not received the whole request.
        may_have_arrived: bool,
    },
    /// The deadline passed. A later reply is discarded.
    Late,
}

/// A request and its deadline.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The request header. Its `id` is ignored, because the connection assigns ids.
    pub head: RequestHead,
    /// The request.
    pub request: &'a Request<'a>,
    /// A piggybacked request, whose reply is delivered as [`Answer::news`] to this call or a later
    /// one.
    pub along: Option<&'a Request<'a>>,
    /// The request's deadline.
    pub deadline: Instant,
    /// When an earlier attempt was abandoned, because its server was silent.
    pub abandoned_at: Option<Instant>,
}

/// The result of a successful call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The reply to the request.
    pub reply: Reply,
    /// The arrival time.
    pub came_at: Instant,
    /// The reply to a request piggybacked on this call or an earlier one.
    pub news: Option<Reply>,
}

impl Link {
    /// Connects to `HOST:PORT`, which must belong to `home`'s cluster. The server's MEMBERS line is
    /// delivered as `news` with the first reply.
    pub(super) fn open(address: &str, home: &Home, deadline: Instant) -> Result<Link, Failure> {
        let (socket, input, line) = Socket::open_promptly(address, home, deadline)?;
        let now = Instant::now();
        let receiver = Receiver { input, ..Receiver::default() };
        let mut state = State::new(receiver, now);
        state.news = line.map(Reply::Members);
        Ok(Link {
            socket,
            state: Mutex::new(state),
            is_broken: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            users: AtomicUsize::new(0),
        })
    }

    /// Whether the pool may hand out this connection.
    pub(super) fn is_of_use(&self) -> bool {
        !self.is_broken.load(Ordering::Relaxed) && !self.is_retired.load(Ordering::Relaxed)
    }

    /// Stops the pool from handing out this connection. Current users may continue.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// Returns the time since the last use.
    pub(super) fn idle_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.lock().used_at)
    }

    /// Whether an idle connection is still usable: the server has neither closed it nor sent
    /// unsolicited data.
    pub(super) fn stands(&self) -> bool {
        match self.socket.has_input() {
            Ok(true) => self.lock().waiting.is_expecting(),
            Ok(false) => true,
            Err(_) => false,
        }
    }

    /// Sends a request and waits for its reply. `now` is the current time.
    pub(super) fn call(&self, call: &Call<'_>, mut now: Instant) -> Result<Answer, Miss> {
        let mut state = self.lock();
        if let Some(failure) = &state.broken {
            return Err(Miss::Lost { failure: failure.clone(), may_have_arrived: false });
        }
        if let Some(along) = call.along {
            state.put(call.head, along, Wanted::ByNextCaller, now);
        }
        let before = state.output.len();
        let id = state.put(call.head, call.request, Wanted::ByCaller, now);
        let bytes = state.output.len() - before;
        state.liveness.on_request(id, bytes, call.deadline.saturating_duration_since(now));
        // This server has answered a handshake since then. If it falls silent too, it is probably
        // executing the request, and a further attempt would only start that again.
        if call.abandoned_at.is_some_and(|at| at <= state.opened_at) {
            state.liveness.allow_silence_until(id, call.deadline);
        }
        loop {
            if let Some(reply) = state.waiting.take(id) {
                state.used_at = now;
                let news = state.news.take();
                self.leave(state);
                return Ok(Answer { reply, came_at: now, news });
            }
            if let Some(failure) = &state.broken {
                let ended = state.end(id);
                return match failure {
                    Failure::Refused { code: Some(code @ ErrorCode::TooLarge), message }
                        if ended.is_too_long =>
                    {
                        let reply = Reply::Error { code: *code, message: message.clone() };
                        Ok(Answer { reply, came_at: now, news: None })
                    }
                    _ => Err(Miss::Lost {
                        failure: failure.clone(),
                        may_have_arrived: ended.may_have_arrived,
                    }),
                };
            }
            if now >= call.deadline {
                if !state.waiting.abandon(id) {
                    self.fail(&mut state, Failure::Unanswered);
                }
                state.used_at = now;
                self.leave(state);
                return Err(Miss::Late);
            }
            (state, now) = self.work_or_wait(state, id, now, call.deadline);
        }
    }

    /// Before a caller returns, sends the requests that others left to it and wakes a sleeping
    /// caller to take over the remaining work.
    fn leave<'a>(&'a self, mut state: MutexGuard<'a, State>) {
        state.is_full = false;
        while state.is_to_send() && !state.is_full && state.broken.is_none() {
            state = self.send(state);
        }
        let is_undone = state.receiver.is_some() || state.is_to_send();
        let successor = if is_undone { state.waiting.successor() } else { None };
        drop(state);
        if let Some(successor) = successor {
            successor.unpark();
        }
    }

    /// Makes one step of progress: sends, receives, or sleeps while other threads do.
    fn work_or_wait<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        id: u32,
        now: Instant,
        deadline: Instant,
    ) -> (MutexGuard<'a, State>, Instant) {
        let is_to_send = state.is_to_send();
        if is_to_send && !state.is_full {
            return (self.send(state), now);
        }
        if let Some(receiver) = state.receiver.take() {
            return self.receive(state, receiver, is_to_send, now, deadline);
        }
        if is_to_send {
            // The receiving thread does not poll for writability, so do it here.
            state.is_sending = true;
            drop(state);
            let wanted = Ready { input: false, output: true };
            let ready = self.socket.wait(wanted, (deadline - now).min(TICK));
            state = self.lock();
            state.is_sending = false;
            if ready.is_ok_and(|ready| ready.output) {
                state.has_capacity(Instant::now());
            }
        } else {
            state.waiting.sleeps(id);
            drop(state);
            thread::park_timeout(deadline - now);
            state = self.lock();
        }
        (state, Instant::now())
    }

    /// Sends as much pending output as the socket accepts.
    fn send<'a>(&'a self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        let batch = state.begin_to_send();
        drop(state);
        let sent = self.socket.send(&batch);
        let mut state = self.lock();
        // On error, no bytes were written.
        state.end_sending(batch, sent.as_ref().map_or(0, |count| *count));
        if let Err(failure) = sent {
            self.drain_after_error(&mut state, failure);
        }
        state
    }

    /// Reads once for all callers, and wakes those whose replies arrived.
    fn receive<'a>(
        &'a self,
        state: MutexGuard<'a, State>,
        mut receiver: Box<Receiver>,
        sends_too: bool,
        now: Instant,
        deadline: Instant,
    ) -> (MutexGuard<'a, State>, Instant) {
        let sign_due = state.liveness.deadline();
        drop(state);
        let until_sign = sign_due.saturating_duration_since(now);
        let until_deadline = deadline.saturating_duration_since(now);
        let is_common = until_deadline >= TICK && until_sign + PING_SLACK >= TICK && !sends_too;
        let mut ready = Ready::default();
        let received = if is_common {
            self.socket.receive(&mut receiver.input)
        } else {
            let wanted = Ready { input: true, output: sends_too };
            self.socket.wait(wanted, until_deadline.min(until_sign)).and_then(|met| {
                ready = met;
                if met.input { self.socket.receive_now(&mut receiver.input) } else { Ok(0) }
            })
        };
        let understood = received.and_then(|count| receiver.understand().map(|()| count));
        let now = Instant::now();

        let mut state = self.lock();
        let mut to_wake = std::mem::take(&mut state.to_wake);
        let delivered = state.deliver_replies(&mut receiver, &mut to_wake);
        state.receiver = Some(receiver);
        if ready.output {
            state.has_capacity(now);
        }
        match understood.and_then(|count| delivered.map(|()| count)) {
            Ok(0) if now >= sign_due && !ready.output => self.miss_a_sign(&mut state, now),
            Ok(0) => {}
            Ok(_) => state.liveness.on_input(now),
            Err(failure) => self.fail(&mut state, failure),
        }
        if !to_wake.is_empty() {
            // Unlock first, because the woken threads need the lock.
            drop(state);
            to_wake.drain(..).for_each(|sleeper| sleeper.unpark());
            state = self.lock();
        }
        state.to_wake = to_wake;
        (state, now)
    }

    /// Handles a silence timeout: sends a PING, or fails the connection if one is already pending.
    fn miss_a_sign(&self, state: &mut State, now: Instant) {
        if state.liveness.is_pinged() {
            self.fail(state, Failure::Silent);
        } else {
            state.liveness.on_ping(now);
            state.put(RequestHead::default(), &Request::Ping, Wanted::Discard, now);
        }
    }

    /// After a send error, drains the input, which may contain the server's reason for closing.
    fn drain_after_error(&self, state: &mut State, failure: Failure) {
        let Some(mut receiver) = state.receiver.take() else {
            return self.fail(state, failure);
        };
        let mut last = failure;
        for _ in 0..LAST_READS_MAX {
            let received = self.socket.receive_now(&mut receiver.input);
            match received.and_then(|count| receiver.understand().map(|()| count)) {
                Ok(1..) => {}
                Ok(0) => break,
                Err(refused @ Failure::Refused { .. }) => {
                    last = refused;
                    break;
                }
                Err(_) => break,
            }
        }
        let mut to_wake = std::mem::take(&mut state.to_wake);
        // The connection is closing, so protocol errors no longer matter.
        let _ = state.deliver_replies(&mut receiver, &mut to_wake);
        to_wake.drain(..).for_each(|sleeper| sleeper.unpark());
        state.to_wake = to_wake;
        state.receiver = Some(receiver);
        self.fail(state, last);
    }

    /// Marks the connection as broken and wakes all callers.
    fn fail(&self, state: &mut State, failure: Failure) {
        self.is_broken.store(true, Ordering::Relaxed);
        state.broken.get_or_insert(failure);
        // This also wakes threads that are blocked on the socket.
        self.socket.shut_down();
        state.waiting.everybody().for_each(|sleeper| sleeper.unpark());
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: every update leaves the state consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn new(receiver: Receiver, now: Instant) -> State {
        State {
            waiting: Waiting::default(),
            output: Vec::new(),
            spare: Vec::new(),
            queued: 0,
            sent: 0,
            sending: 0,
            is_sending: false,
            is_full: false,
            receiver: Some(Box::new(receiver)),
            liveness: Liveness::new(now),
            opened_at: now,
            used_at: now,
            news: None,
            to_wake: Vec::new(),
            broken: None,
        }
    }

    /// Whether there is output and no thread is sending.
    fn is_to_send(&self) -> bool {
        !self.output.is_empty() && !self.is_sending
    }

    /// Appends a request to the output and returns its id.
    fn put(&mut self, head: RequestHead, request: &Request<'_>, by: Wanted, now: Instant) -> u32 {
        if !self.waiting.is_expecting() {
            self.liveness = Liveness::new(now);
        }
        let id = self.waiting.add(by);
        if let Request::Write(Command { op: Op::Call(call), .. }) = request
            && call.iter().next().is_some_and(|name| name.eq_ignore_ascii_case(b"ACL"))
        {
            self.liveness.allow_silence_until(id, now + HASHING_TIMEOUT);
        }
        let before = self.output.len();
        encode_request(&mut self.output, &RequestHead { id, ..head }, request);
        let from = self.queued;
        self.queued += (self.output.len() - before) as u64;
        self.waiting.set_offsets(from, self.queued);
        id
    }

    /// Takes the pending output. All of it counts as possibly sent until the write returns.
    fn begin_to_send(&mut self) -> Vec<u8> {
        let spare = std::mem::take(&mut self.spare);
        let batch = std::mem::replace(&mut self.output, spare);
        self.sending = batch.len() as u64;
        self.is_sending = true;
        batch
    }

    /// Records that `count` bytes were written, and requeues the rest.
    fn end_sending(&mut self, mut batch: Vec<u8>, count: usize) {
        self.is_sending = false;
        self.sending = 0;
        self.sent += count as u64;
        self.is_full = count < batch.len();
        self.liveness.on_write(count);
        if self.is_full {
            self.liveness.on_full();
            batch.drain(..count);
            batch.extend_from_slice(&self.output);
            std::mem::swap(&mut batch, &mut self.output);
        }
        batch.clear();
        if batch.capacity() <= KEEP_BYTES_MAX {
            self.spare = batch;
        }
    }

    /// Returns the outcome of a request on a broken connection.
    fn end(&self, id: u32) -> Ended {
        self.waiting.end(id, self.sent + self.sending)
    }

    /// Records that the socket is writable again.
    fn has_capacity(&mut self, now: Instant) {
        self.is_full = false;
        self.liveness.on_writable(now);
    }

    /// Delivers the received replies to their callers.
    fn deliver_replies(
        &mut self,
        receiver: &mut Receiver,
        to_wake: &mut Vec<Thread>,
    ) -> Result<(), Failure> {
        for (id, reply) in receiver.arrived.drain(..) {
            self.liveness.on_reply(id);
            let (delivered, sleeper) = self.waiting.deliver(id, reply).ok_or(Failure::Unasked)?;
            if let Delivered::ToNextCaller(reply) = delivered {
                self.news = Some(reply);
            }
            to_wake.extend(sleeper);
        }
        Ok(())
    }
}

impl Receiver {
    /// Decodes the complete frames in the input.
    fn understand(&mut self) -> Result<(), Failure> {
        while let Some(frame) = self.input.next_answer()? {
            self.arrived.push((frame.id, Reply::from(frame.response)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpListener;

    use kvorum_protocol::Response;
    use kvorum_protocol::binary::encode_response;

    use super::*;

    /// A timeout that a passing test never reaches.
    const PATIENCE: Duration = Duration::from_secs(10);

    #[test]
    fn a_request_that_is_being_sent_may_have_arrived() {
        let now = Instant::now();
        let mut state = State::new(Receiver::default(), now);
        let id = state.put(RequestHead::default(), &Request::Ping, Wanted::ByCaller, now);
        assert!(!state.end(id).may_have_arrived, "nobody has begun to send it");
        let batch = state.begin_to_send();
        assert!(state.end(id).may_have_arrived, "the system may have taken it");
        state.end_sending(batch, 1);
        assert!(!state.end(id).may_have_arrived, "it has taken only a part");
        let batch = state.begin_to_send();
        let rest = batch.len();
        state.end_sending(batch, rest);
        assert!(state.end(id).may_have_arrived);
        assert_eq!(state.sent, state.queued);
    }

    #[test]
    fn a_large_request_extends_the_silence_after_another_reply() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            crate::greeting::greet(&mut stream);
            stream
        });
        let link = Link::open(&address, &Home::default(), Instant::now() + PATIENCE).unwrap();
        let _stream = server.join().unwrap();
        let (value, mut bytes, now) = (vec![0; 100_000], Vec::new(), Instant::now());
        let mut words = kvorum_protocol::command::CallBuilder::new(0, b"ECHO", &mut bytes);
        words.push(&value);
        let request = &Request::Write(Command::new(Op::Call(words.finish())));
        let (head, deadline) = (RequestHead::default(), now + Duration::from_millis(40));
        let call = Call { head, request, along: None, deadline, abandoned_at: None };
        assert_eq!(link.call(&call, now), Err(Miss::Late));
        let mut state = link.lock();
        state.liveness.on_input(now);
        let extension = Duration::from_millis(10);
        assert_eq!(state.liveness.deadline(), now + crate::liveness::SILENCE_MAX + extension);
    }

    /// A sender that finds the connection broken wakes the callers whose replies have arrived.
    #[test]
    fn a_reply_received_before_a_disconnect_wakes_its_caller() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (opened, is_opened) = std::sync::mpsc::channel();
        let server = thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            crate::greeting::greet(&mut stream);
            is_opened.recv().unwrap();
            let mut bytes = Vec::new();
            encode_response(&mut bytes, 0, &Response::Ok);
            stream.write_all(&bytes).unwrap();
        });
        let now = Instant::now();
        let link = Link::open(&address, &Home::default(), now + PATIENCE).unwrap();
        opened.send(()).unwrap();
        server.join().unwrap();
        let mut state = link.lock();
        let id = state.put(RequestHead::default(), &Request::Ping, Wanted::ByCaller, now);
        assert_eq!(id, 0, "the one that the server answers");
        state.waiting.sleeps(id);
        link.drain_after_error(&mut state, Failure::Closed);
        assert_eq!(state.waiting.take(id), Some(Reply::Ok));
        drop(state);
        // Returns at once, as this thread has been woken already.
        thread::park_timeout(PATIENCE);
        assert!(now.elapsed() < PATIENCE, "nobody has woken it");
    }

    #[test]
    fn a_server_that_hashes_a_password_may_be_silent_for_longer() {
        let (now, mut bytes) = (Instant::now(), Vec::new());
        for (name, timeout) in [("INCR", crate::liveness::SILENCE_MAX), ("acl", HASHING_TIMEOUT)] {
            let call =
                kvorum_protocol::command::CallBuilder::new(0, name.as_bytes(), &mut bytes).finish();
            let mut state = State::new(Receiver::default(), now);
            for request in [Request::Write(Command::new(Op::Call(call))), Request::Ping] {
                state.put(RequestHead::default(), &request, Wanted::Discard, now);
            }
            state.liveness.on_ping(now);
            assert_eq!(state.liveness.deadline(), now + timeout);
        }
    }
}
