//! The messages between the owner and the supervisor. Both run the same binary, so the format has
//! no version: a message is three `i64`, a kind and two arguments.

use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::time::{ClockId, clock_gettime};

const MESSAGE_BYTES: usize = 3 * size_of::<i64>();

/// Its arguments are the number of words of the command and the length of the payload. The payload
/// holds the words, then the name and value of each variable, all separated by zero bytes. The
/// command's standard input is attached.
const RUN: i64 = 0;
const SIGNAL: i64 = 1;
const TERMINATE: i64 = 2;
const DEADLINES: i64 = 3;
const FINISH: i64 = 4;
const NOT_STARTED: i64 = 5;
const EXITED: i64 = 6;
const DEADLINE_MISSED: i64 = 7;

/// A message from the owner.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Order {
    /// Send this signal to the command's processes.
    Signal(i32),
    /// Send this signal, SIGKILL after the grace period, and then [finish](Order::Finish).
    Terminate(i32),
    /// Terminate and kill the command at these times of [`now`], unless later deadlines arrive.
    Deadlines { terminate_at: Duration, kill_at: Duration },
    /// Start no more commands, and exit when their processes have exited.
    Finish,
}

/// A message from the supervisor.
#[derive(Debug)]
pub(crate) enum Report {
    NotStarted(io::Error),
    /// The command has exited. Its children may still run.
    Exited(ExitStatus),
    /// The command is being terminated because its deadline has passed.
    DeadlineMissed,
    /// The supervisor has exited.
    Closed,
}

/// A message that the supervisor reads from its socket.
pub(super) enum Received {
    Run(Box<Command>, OwnedFd),
    Order(Order),
}

/// Returns the time on a clock that all processes share, unlike the opaque `Instant`.
pub(super) fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

impl Order {
    /// Returns the deadlines for terminating and killing the command so long from now.
    pub(crate) fn deadlines(times: impl FnOnce() -> (Duration, Duration)) -> Order {
        // Read first, so that a pause of this process can only make the deadlines earlier.
        let now = now();
        let (terminate_in, kill_in) = times();
        Order::Deadlines { terminate_at: now + terminate_in, kill_at: now + kill_in }
    }

    pub(super) fn send(self, mut socket: &UnixStream) -> io::Result<()> {
        let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        socket.write_all(&encode(match self {
            Order::Signal(signal) => [SIGNAL, signal.into(), 0],
            Order::Terminate(signal) => [TERMINATE, signal.into(), 0],
            Order::Deadlines { terminate_at, kill_at } => {
                [DEADLINES, ms(terminate_at), ms(kill_at)]
            }
            Order::Finish => [FINISH, 0, 0],
        }))
    }
}

pub(super) fn send_run(
    mut socket: &UnixStream,
    command: &[OsString],
    variables: &[(&str, &[u8])],
    stdin: BorrowedFd<'_>,
) -> io::Result<()> {
    let variables = variables.iter().flat_map(|(name, value)| [name.as_bytes(), value]);
    let parts: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).chain(variables).collect();
    let payload = parts.join(&0);
    let message = encode([RUN, convert(command.len())?, convert(payload.len())?]);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let (mut control, attached) = (SendAncillaryBuffer::new(&mut space), [stdin]);
    control.push(SendAncillaryMessage::ScmRights(&attached));
    let slices = [IoSlice::new(&message)];
    let sent = retry_on_intr(|| sendmsg(socket, &slices, &mut control, SendFlags::NOSIGNAL))?;
    socket.write_all(&[&message[sent..], &payload].concat())
}

impl Received {
    pub(super) fn receive(mut socket: &UnixStream) -> io::Result<Received> {
        let mut message = [0; MESSAGE_BYTES];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut slices = [IoSliceMut::new(&mut message)];
        let flags = RecvFlags::CMSG_CLOEXEC;
        let read = retry_on_intr(|| recvmsg(socket, &mut slices, &mut control, flags))?.bytes;
        socket.read_exact(&mut message[read..])?;
        let time = |ms| convert(ms).map(Duration::from_millis);
        Ok(Received::Order(match decode(message) {
            [RUN, words, bytes] => {
                let Some(RecvAncillaryMessage::ScmRights(mut attached)) = control.drain().next()
                else {
                    return Err(ErrorKind::InvalidData.into());
                };
                let stdin = attached.next().ok_or(ErrorKind::InvalidData)?;
                let mut payload = vec![0; convert(bytes)?];
                socket.read_exact(&mut payload)?;
                return Ok(Received::Run(Box::new(command(&payload, convert(words)?)), stdin));
            }
            [SIGNAL, signal, _] => Order::Signal(convert(signal)?),
            [TERMINATE, signal, _] => Order::Terminate(convert(signal)?),
            [DEADLINES, first, second] => {
                Order::Deadlines { terminate_at: time(first)?, kill_at: time(second)? }
            }
            [FINISH, ..] => Order::Finish,
            _ => return Err(ErrorKind::InvalidData.into()),
        }))
    }
}

fn command(payload: &[u8], words: usize) -> Command {
    let mut parts = payload.split(|byte| *byte == 0).map(OsStr::from_bytes);
    let mut command = Command::new(parts.next().unwrap_or_default());
    command.args(parts.by_ref().take(words.saturating_sub(1)));
    while let (Some(name), Some(value)) = (parts.next(), parts.next()) {
        command.env(name, value);
    }
    command
}

impl Report {
    pub(super) fn send(&self, mut socket: &UnixStream) -> io::Result<()> {
        socket.write_all(&encode(match self {
            Report::NotStarted(error) => [NOT_STARTED, error.raw_os_error().unwrap_or(0).into(), 0],
            Report::Exited(status) => [EXITED, status.into_raw().into(), 0],
            Report::DeadlineMissed => [DEADLINE_MISSED, 0, 0],
            Report::Closed => return Ok(()),
        }))
    }

    pub(super) fn receive(mut socket: &UnixStream) -> io::Result<Report> {
        let mut message = [0; MESSAGE_BYTES];
        socket.read_exact(&mut message)?;
        Ok(match decode(message) {
            [NOT_STARTED, code, _] => {
                Report::NotStarted(io::Error::from_raw_os_error(convert(code)?))
            }
            [EXITED, status, _] => Report::Exited(ExitStatus::from_raw(convert(status)?)),
            [DEADLINE_MISSED, ..] => Report::DeadlineMissed,
            _ => return Err(ErrorKind::InvalidData.into()),
        })
    }
}

fn encode(numbers: [i64; 3]) -> Vec<u8> {
    numbers.map(i64::to_ne_bytes).concat()
}

fn decode(message: [u8; MESSAGE_BYTES]) -> [i64; 3] {
    std::array::from_fn(|at| i64::from_ne_bytes(message.as_chunks().0[at]))
}

fn convert<T: TryFrom<U>, U>(number: U) -> io::Result<T> {
    T::try_from(number).map_err(|_| ErrorKind::InvalidData.into())
}
