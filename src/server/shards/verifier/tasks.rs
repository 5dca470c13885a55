//! Runs all checks on one thread. Each is a future that waits for one socket and one deadline.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::future::poll_fn;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, OnceLock};
use std::task::{self, Context};
use std::time::{Duration, Instant};
use std::{io, thread};

use kvorum_client::greeting::Home;
use kvorum_client::{Failure, Login, Options, Probe, Tls};
use mio::{Events, Poll, Token, Waker};
use slab::Slab;

use super::checker::{Checker, RETRY_INTERVAL};
use crate::shards::delivery::{CONNECT_MAX, STACK_BYTES};

/// The time for a server that has accepted the connection. It may be busy with other handshakes,
/// and a new attempt would only add to them.
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The interval at which a thread without tasks checks whether it must end.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The handle of the thread, which ends once this is dropped.
pub(super) struct Tasks {
    sender: Sender<Checker>,
    waker: Waker,
}

impl Tasks {
    pub(super) fn start(tls: Option<Tls>) -> io::Result<Tasks> {
        let (poll, (sender, checkers)) = (Poll::new()?, channel());
        let waker = Waker::new(poll.registry(), Token(usize::MAX))?;
        let options = Options { tls, ..Options::default() };
        let shared = Shared {
            poll: poll.into(),
            options,
            home: OnceCell::new(),
            lookups: RefCell::default(),
        };
        spawn("kvorum-verifier", move || run(&shared, &checkers))?;
        Ok(Tasks { sender, waker })
    }

    pub(super) fn add(&self, checker: Checker) -> io::Result<()> {
        self.sender.send(checker).expect("the thread runs until its handle is dropped");
        self.waker.wake()
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(work).map(drop)
}

/// The addresses of a host, once the resolver has returned.
type Lookup = Arc<OnceLock<Vec<SocketAddr>>>;

struct Shared {
    poll: RefCell<Poll>,
    options: Options,
    /// The loaded TLS files, which are reloaded when they change.
    home: OnceCell<Home>,
    lookups: RefCell<HashMap<String, Lookup>>,
}

fn run(shared: &Shared, checkers: &Receiver<Checker>) {
    let (mut tasks, mut events) = (Slab::new(), Events::with_capacity(256));
    let mut context = Context::from_waker(task::Waker::noop());
    loop {
        let now = Instant::now();
        match checkers.try_recv() {
            Ok(checker) => {
                let (token, due) = (Token(tasks.vacant_key()), Rc::new(Cell::new(now)));
                tasks.insert((Rc::clone(&due), Box::pin(checker.run(Task { shared, token, due }))));
                continue;
            }
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => return,
        }
        for (due, _) in events.iter().filter_map(|event| tasks.get(event.token().0)) {
            due.set(now);
        }
        tasks.retain(|_, (due, it)| due.get() > now || it.as_mut().poll(&mut context).is_pending());
        let next = tasks.iter().map(|(_, (due, _))| due.get()).min();
        let timeout = next.map_or(IDLE_INTERVAL, |at| at.saturating_duration_since(Instant::now()));
        // Only a signal makes the poll fail.
        let _ = shared.poll.borrow_mut().poll(&mut events, Some(timeout));
    }
}

/// The I/O of one check.
pub(super) struct Task<'a> {
    shared: &'a Shared,
    token: Token,
    /// When the task runs next. An event overwrites it, so each wait must set it again.
    due: Rc<Cell<Instant>>,
}

impl Task<'_> {
    /// Repeats `attempt` after each event until it has a result. A timeout is [`Failure::Silent`].
    pub(super) async fn until<T>(
        &self,
        deadline: Instant,
        mut attempt: impl FnMut() -> Result<Option<T>, Failure>,
    ) -> Result<T, Failure> {
        poll_fn(|_| match attempt().transpose() {
            None if Instant::now() < deadline => {
                self.due.set(deadline);
                task::Poll::Pending
            }
            result => task::Poll::Ready(result.unwrap_or(Err(Failure::Silent))),
        })
        .await
    }

    pub(super) async fn sleep_until(&self, deadline: Instant) {
        let _ = self.until(deadline, || Ok(None::<()>)).await;
    }

    /// Connects and logs in. The addresses of a host share the time.
    pub(super) async fn open<'a>(
        &self,
        address: &'a str,
        login: Login,
    ) -> Result<Probe<'a>, Failure> {
        let Shared { poll, options, home, .. } = self.shared;
        let loaded = home.get().cloned().map_or_else(|| Home::new(options), Ok);
        let loaded = loaded.map_err(|error| Failure::Tls(error.to_string()))?;
        let home = home.get_or_init(|| loaded).as_user(login);
        let (all, mut last) = (self.resolve(address).await?, Failure::Unresolved);
        let deadline = Instant::now() + CONNECT_MAX;
        for (at, &resolved) in all.iter().enumerate() {
            let now = Instant::now();
            let part = kvorum_client::part(deadline.saturating_duration_since(now), all.len() - at);
            let probe =
                Probe::connect(address, resolved, &home, poll.borrow().registry(), self.token);
            last = last.or(match probe {
                Ok(mut probe) => match self.greet(&mut probe, now + part).await {
                    Ok(()) => return Ok(probe),
                    Err(failure) => probe.explain(failure),
                },
                Err(failure) => failure,
            });
        }
        Err(last)
    }

    async fn greet(&self, probe: &mut Probe<'_>, connect_by: Instant) -> Result<(), Failure> {
        match self.until(connect_by, || probe.greet()).await {
            Err(Failure::Silent) if probe.is_connected() => {
                self.until(connect_by + HANDSHAKE_MAX, || probe.greet()).await
            }
            result => result,
        }
    }

    async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, Failure> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (host, port) = address.rsplit_once(':').ok_or(Failure::Unresolved)?;
        let port = port.parse().map_err(|_| Failure::Unresolved)?;
        // The lack of a thread is no evidence about the address.
        let lookup = self.look_up(host).map_err(|_| Failure::Silent)?;
        let mut pause = Duration::from_millis(1);
        loop {
            self.sleep_until(Instant::now() + pause).await;
            if let Some(mut all) = lookup.get().cloned() {
                all.iter_mut().for_each(|it| it.set_port(port));
                return Ok(all);
            }
            pause = (pause + pause / 4).min(RETRY_INTERVAL);
        }
    }

    /// Starts a thread for the resolver, which blocks, unless the host already has one.
    fn look_up(&self, host: &str) -> io::Result<Lookup> {
        let mut lookups = self.shared.lookups.borrow_mut();
        lookups.retain(|_, lookup| lookup.get().is_none());
        if let Some(lookup) = lookups.get(host) {
            return Ok(Arc::clone(lookup));
        }
        let lookup = Lookup::default();
        let (name, result) = (format!("{host}:0"), Arc::clone(&lookup));
        spawn("kvorum-resolver", move || {
            result.get_or_init(|| name.to_socket_addrs().into_iter().flatten().collect());
        })?;
        lookups.insert(host.to_owned(), Arc::clone(&lookup));
        Ok(lookup)
    }
}
