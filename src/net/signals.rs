//! Signals, and the thread that takes them: the first one of the process, which does nothing else.
//! Whatever the others wait for, a disk or a snapshot of gigabytes, a node that is asked to stop
//! ends in time.
//!
//! SIGTERM and SIGINT end it: at once while it starts, because nobody was promised anything yet and
//! its files are fit for a crash at any moment; later the loop finishes what it has begun. SIGHUP,
//! which comes from log rotations and from terminals that are closed, ends nothing: the cluster
//! secret, the password file and the certificate are read again, and the audit log is opened again.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use kvorum_protocol::peer::Secret;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::logs::{AuditFile, Tone, finish, say_event};
use super::peer::{SecretError, read_password, read_secret};
use super::start::certificates::Loaded;
use super::watchdog::Activity;

/// What the node may take from the wish to stop to its end, whatever the disk does. With the last
/// words behind it that makes two seconds.
const STOP_MAX: Duration = Duration::from_millis(1750);

/// What the loop may take of it: the rest is for saying why it has failed, and for its destructors.
pub const FINISH_MAX: Duration = Duration::from_millis(1500);

/// A second signal this long after the first does not wait for the disk. Sooner it is most likely
/// the same wish, sent twice: by a terminal and by a supervisor.
const SECOND_AFTER: Duration = Duration::from_secs(1);

/// What a signal asks of the loop.
pub enum Order {
    /// Finish, and end.
    Stop,
    /// What members prove to each other on new connections.
    UseSecret(Secret),
    /// What the user `default` has to know from now on.
    UsePassword(Vec<u8>),
    /// What new connections show and believe in TLS.
    UseCertificates(Loaded),
}

/// The first thread's end.
pub struct Signals {
    stop: UnixStream,
    read_again: UnixStream,
    node: ToNode,
    serves: Arc<AtomicBool>,
    activity: Arc<Activity>,
}

/// Brings orders to the node.
#[derive(Clone)]
pub struct ToNode {
    orders: Sender<Order>,
    /// Closed by the node when it has ended.
    bell: Arc<UnixStream>,
}

impl ToNode {
    /// The node obeys when it comes to it.
    pub fn tell(&self, order: Order) {
        // A node that is ending has no use for it.
        let _ = self.orders.send(order);
        let _ = (&*self.bell).write_all(&[0]);
    }
}

/// The node's end.
pub struct Orders {
    orders: Receiver<Order>,
    /// Readable when there are any.
    bell: UnixStream,
    serves: Arc<AtomicBool>,
    activity: Arc<Activity>,
}

/// From here on signals do not end the process by themselves.
///
/// # Errors
/// What the operating system refuses.
pub fn register() -> io::Result<(Signals, Orders)> {
    let pipe = |signals: &[i32]| {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        for signal in signals {
            signal_hook::low_level::pipe::register(*signal, theirs.try_clone()?)?;
        }
        io::Result::Ok(ours)
    };
    let (stop, read_again) = (pipe(&[SIGTERM, SIGINT])?, pipe(&[SIGHUP])?);
    let (ours, bell) = UnixStream::pair()?;
    bell.set_nonblocking(true)?;
    let (sender, orders) = channel();
    let serves = Arc::new(AtomicBool::new(false));
    let node = ToNode { orders: sender, bell: Arc::new(ours) };
    let activity = Arc::<Activity>::default();
    let orders = Orders { orders, bell, serves: serves.clone(), activity: activity.clone() };
    Ok((Signals { stop, read_again, node, serves, activity }, orders))
}

impl Signals {
    /// For others who have orders for the node.
    pub fn to_node(&self) -> ToNode {
        self.node.clone()
    }

    /// Passes on what signals ask for, until the node has ended. `certificates` hears when these
    /// are to be read again.
    pub fn watch(
        mut self,
        secret_file: Option<&Path>,
        password_file: Option<&Path>,
        certificates: &Sender<()>,
        audit: Option<&AuditFile>,
    ) {
        let mut asked_at: Option<Instant> = None;
        loop {
            let left = asked_at.map(|at| self.time_left(at));
            if self.wait(left) {
                return;
            }
            let mut signals = [0; 16];
            if self.read_again.read(&mut signals).is_ok() {
                log::info!("SIGHUP: the node goes on");
                let use_secret = |file: &Path| read_secret(file).map(Order::UseSecret);
                let use_password = |file: &Path| read_password(file).map(Order::UsePassword);
                secret_file.inspect(|file| read_again(file, use_secret, &self.node));
                password_file.inspect(|file| read_again(file, use_password, &self.node));
                audit.inspect(|audit| audit.reopen());
                // Nobody listens on a node without any.
                let _ = certificates.send(());
            }
            if self.stop.read(&mut signals).is_err() {
                continue;
            }
            match asked_at {
                _ if !self.serves.load(Ordering::Acquire) => end(0, "stopped while starting"),
                None => {
                    asked_at = Some(Instant::now());
                    self.node.tell(Order::Stop);
                }
                Some(at) if at.elapsed() >= SECOND_AFTER => {
                    end(1, "stopped by a second signal, without waiting for the log");
                }
                Some(_) => {}
            }
        }
    }

    /// Returns how long to wait for a node that was asked to stop at `asked_at`, or ends the
    /// process if its time is over.
    fn time_left(&self, asked_at: Instant) -> Duration {
        let left = |since: Instant| STOP_MAX.checked_sub(since.elapsed());
        if let Some(left) = left(asked_at) {
            return left;
        }
        if self.activity.is_busy() {
            // Nothing is lost: the log has every acknowledged write, and is replayed at the start.
            end(0, "stopped during a long command");
        }
        // The time that the reactor spent in a long command is not the disk's fault.
        let left = self.activity.busy_at().and_then(left);
        left.unwrap_or_else(|| end(1, "stopped without the last writes: the disk does not answer"))
    }

    /// Sleeps until there is something to do, or `left` is over; answers whether the node ended.
    fn wait(&self, left: Option<Duration>) -> bool {
        let left = left.map(|left| Timespec::try_from(left).expect("it is short"));
        let [stop, read_again, node] = [&self.stop, &self.read_again, &*self.node.bell];
        let mut wishes = [stop, read_again, node].map(|pipe| PollFd::new(pipe, PollFlags::IN));
        // Interrupted or not, the pipes tell.
        let _ = poll(&mut wishes, left.as_ref());
        !wishes[2].revents().is_empty()
    }
}

/// Looks for a new secret or password, in a thread that may wait for the disk. One that cannot be
/// used changes nothing.
fn read_again(
    file: &Path,
    read: impl FnOnce(&Path) -> Result<Order, SecretError> + Send + 'static,
    node: &ToNode,
) {
    let (file, node) = (file.to_owned(), node.clone());
    let read = move || match read(&file) {
        Ok(order) => node.tell(order),
        Err(error) => log::error!("{error}; it stays as it was"),
    };
    if let Err(error) = thread::Builder::new().name("kvorum-secret".into()).spawn(read) {
        log::error!("a secret is not read again: {error}");
    }
}

/// Ends the process under the threads that wait.
fn end(code: i32, why: &str) -> ! {
    match code {
        0 => log::info!("{why}"),
        _ => say_event(Tone::Error, why),
    }
    finish();
    signal_hook::low_level::exit(code)
}

impl Orders {
    /// From now on there may be something to finish before the end.
    pub fn begin(&self) {
        self.serves.store(true, Ordering::Release);
    }

    /// The reactor's activity, which the signal thread reads.
    pub fn activity(&self) -> Arc<Activity> {
        Arc::clone(&self.activity)
    }

    /// Readable when there are orders.
    pub fn descriptor(&self) -> RawFd {
        self.bell.as_raw_fd()
    }

    /// Those that have come.
    pub fn take(&mut self) -> Vec<Order> {
        // Before the orders are looked at: the bell rings behind them.
        while self.bell.read(&mut [0; 16]).is_ok_and(|count| count > 0) {}
        self.orders.try_iter().collect()
    }
}
