//! What the windows ask the reactor, and how it answers. It is asked by a flag, which costs it one
//! look a turn, and never waits for whoever has asked. There is one question of each kind at a
//! time, and an answer serves everybody who comes soon after it: however many look through the
//! windows, the reactor has no more to do.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvorum_protocol::NodeId;
use mio::Waker;

use crate::core::Refusal;
use crate::net::clients::Report;
use crate::net::log_io::SyncTimes;
use crate::net::reactor::Ending;
use crate::net::watchdog::Activity;
use crate::storage::SnapshotCounts;

/// For so long an answer is as good as a new one.
const FRESH: Duration = Duration::from_millis(100);

/// For so long an answer is waited for. Whoever asks for health gives up after a second, as a rule.
const PATIENCE: Duration = Duration::from_millis(600);

/// How long the read may take that shows whether the node can serve.
pub const READ_MAX: Duration = Duration::from_millis(500);

/// What can be asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// All facts; also whether the loop turns.
    Report = 0,
    /// Whether a linearizable read can be served.
    Read = 1,
}

/// What the reactor says.
#[derive(Debug)]
pub enum News {
    /// The facts.
    Report(Box<Sight>),
    /// What became of the read.
    Read(Result<(), Refusal>),
}

/// A node as its reactor sees it.
#[derive(Debug)]
pub struct Sight {
    /// What its clients could ask for, and more.
    pub report: Report,
    /// Of its snapshots and its log.
    pub snapshots: SnapshotCounts,
    /// How often another node, or nobody, came to lead since the process began.
    pub leader_changes: u64,
    /// Why it serves nobody any more, if that is so.
    pub ending: Option<Ending>,
}

/// What the reactor brings when it begins.
struct Beginning {
    waker: Arc<Waker>,
    times: Arc<SyncTimes>,
    activity: Arc<Activity>,
}

#[derive(Default)]
struct Shared {
    /// A bit for each [`Topic`].
    asked: AtomicU8,
    beginning: OnceLock<Beginning>,
}

/// The reactor's end.
pub struct Informant {
    shared: Arc<Shared>,
    news: Sender<News>,
    bell: Arc<Waker>,
    leader: Option<NodeId>,
    /// See [`Sight::leader_changes`].
    pub leader_changes: u64,
}

/// The windows' end.
pub struct Inquirer {
    shared: Arc<Shared>,
    news: Receiver<News>,
    topics: [State; 2],
    /// The last facts, and when they came.
    pub sight: Option<(Instant, Arc<Sight>)>,
    /// What became of the last read.
    pub read: Result<(), Refusal>,
}

/// How far a question is.
#[derive(Clone, Copy, Debug, Default)]
struct State {
    /// Since when it has no answer.
    asked_at: Option<Instant>,
    /// When it was answered last.
    told_at: Option<Instant>,
}

/// Both ends. `bell` wakes up the windows.
pub fn inquiry(bell: Arc<Waker>) -> (Informant, Inquirer) {
    let shared = Arc::new(Shared::default());
    let (sender, news) = channel();
    let (theirs, topics) = (Arc::clone(&shared), [State::default(); 2]);
    let informant = Informant { shared, news: sender, bell, leader: None, leader_changes: 0 };
    (informant, Inquirer { shared: theirs, news, topics, sight: None, read: Ok(()) })
}

impl Informant {
    /// From now on there is somebody to ask.
    pub fn begin(&self, waker: Arc<Waker>, times: Arc<SyncTimes>, activity: Arc<Activity>) {
        // There is one reactor, and it begins once.
        let _ = self.shared.beginning.set(Beginning { waker, times, activity });
    }

    /// Takes note of who leads in this turn.
    #[inline]
    pub fn note_leader(&mut self, leader: Option<NodeId>) {
        if leader != self.leader {
            self.leader_changes += 1;
            self.leader = leader;
        }
    }

    /// Whether anything is asked.
    #[inline]
    pub fn is_asked(&self) -> bool {
        self.shared.asked.load(Ordering::Relaxed) != 0
    }

    /// What is asked, each thing once.
    pub fn take(&self) -> [bool; 2] {
        let asked = self.shared.asked.swap(0, Ordering::Acquire);
        [Topic::Report, Topic::Read].map(|topic| asked & 1 << topic as u8 != 0)
    }

    /// Answers.
    pub fn tell(&self, news: News) {
        // Without windows nobody hears it.
        let _ = self.news.send(news);
        if let Err(error) = self.bell.wake() {
            log::error!("can not wake the thread for HTTP: {error}");
        }
    }
}

impl Inquirer {
    /// Whether the node has come so far that there is a loop.
    pub fn has_begun(&self) -> bool {
        self.shared.beginning.get().is_some()
    }

    /// Whether the reactor is executing a long command that makes progress.
    pub fn is_busy(&self) -> bool {
        self.shared.beginning.get().is_some_and(|beginning| beginning.activity.is_busy())
    }

    /// How long its disk takes.
    pub fn times(&self) -> Option<&SyncTimes> {
        self.shared.beginning.get().map(|beginning| &*beginning.times)
    }

    /// Asks, unless there is a fresh answer or one is on its way.
    pub fn ask(&mut self, topic: Topic, now: Instant) {
        let Some(beginning) = self.shared.beginning.get() else { return };
        let state = &mut self.topics[topic as usize];
        if state.is_fresh(now) || state.asked_at.is_some() {
            return;
        }
        state.asked_at = Some(now);
        self.shared.asked.fetch_or(1 << topic as u8, Ordering::Release);
        if let Err(error) = beginning.waker.wake() {
            log::error!("can not wake the reactor: {error}");
        }
    }

    /// Hears what the reactor has said.
    pub fn listen(&mut self, now: Instant) {
        while let Ok(news) = self.news.try_recv() {
            let topic = match news {
                News::Report(sight) => {
                    self.sight = Some((now, Arc::from(sight)));
                    Topic::Report
                }
                News::Read(outcome) => {
                    self.read = outcome;
                    Topic::Read
                }
            };
            self.topics[topic as usize] = State { asked_at: None, told_at: Some(now) };
        }
    }

    /// Until when whoever needs this has to wait; `None`: there is no more to wait for.
    pub fn waits_until(&self, topic: Topic, now: Instant) -> Option<Instant> {
        let state = self.topics[topic as usize];
        let until = state.asked_at? + PATIENCE;
        (until > now && !state.is_fresh(now)).then_some(until)
    }

    /// For how long a question has had no answer, if that is longer than anybody waits for it.
    pub fn silent_for(&self, topic: Topic, now: Instant) -> Option<Duration> {
        let silent_for = now.saturating_duration_since(self.topics[topic as usize].asked_at?);
        (silent_for >= PATIENCE).then_some(silent_for)
    }
}

impl State {
    fn is_fresh(&self, now: Instant) -> bool {
        self.told_at.is_some_and(|at| now.saturating_duration_since(at) < FRESH)
    }
}
