use std::ops::ControlFlow;

use kvorum_protocol::batch::BATCH_HEADER_BYTES;
use kvorum_protocol::cluster_version::{COLLECTIONS, RELEASE_0_1_4, RELEASE_0_1_5, STREAMS};
use kvorum_protocol::command::Call;
use kvorum_protocol::limits::SESSION_IDLE_MAX_MS;
use kvorum_protocol::{BatchBuilder, Command, LogTimeMs, Op, SessionSequence, Term};

use super::*;
use crate::State;
use crate::apply::{apply, for_each_entry};
use crate::sessions::SessionBounds;

struct Replica {
    state: State,
    time: LogTimeMs,
}

impl Replica {
    fn new(version: u16) -> Replica {
        let state = State::new(1, SessionBounds::default());
        let mut replica = Replica { state, time: LogTimeMs(1) };
        replica.apply(Command::new(Op::Raise { version, secret: &[7; 16], nonce: None }));
        replica
    }

    fn apply(&mut self, command: Command<'_>) -> LogIndex {
        let (index, time) = (self.state.store.applied().next(), self.time);
        let mut builder = BatchBuilder::new(index);
        builder.push(&command);
        let batch = builder.seal(Term(1), time, 0).unwrap();
        let _ = for_each_entry(
            batch.bytes(),
            BATCH_HEADER_BYTES,
            index,
            &mut self.state,
            |state| &state.store,
            |state, entry| {
                apply(state, time, entry);
                ControlFlow::Continue(())
            },
        );
        assert_eq!(self.state.sessions.digest(), self.state.sessions.digest_from_scratch());
        index
    }

    /// Opens a session, and returns its first sequence number.
    fn open(&mut self, window: u32) -> SessionSequence {
        let id = self.apply(Command::new(Op::OpenSession { window }));
        SessionSequence { session: id.0, sequence: 1 }
    }

    fn call(&mut self, session: Option<SessionSequence>, words: &[&[u8]]) -> &[u8] {
        let mut bytes = Vec::new();
        Call::encode(0, words.iter().copied(), &mut bytes);
        self.apply(Command { session, op: Op::Call(Call::written(&bytes)) });
        &self.state.reply
    }

    fn run(&mut self, session: impl Into<Option<SessionSequence>>, line: &str) -> &[u8] {
        self.call(session.into(), &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }
}

fn next(name: SessionSequence) -> SessionSequence {
    SessionSequence { sequence: name.sequence + 1, ..name }
}

#[test]
fn only_a_pop_in_a_window_of_one_is_kept_from_its_cluster_version_on() {
    for (version, window, line, kept) in [
        (STREAMS, 1, "LPOP list", 7),
        (STREAMS, 1, "BLMOVE list other LEFT LEFT 0", 7),
        (RELEASE_0_1_5, 1, "LMOVEM list other LEFT LEFT", 11),
        (RELEASE_0_1_4, 1, "LMOVEM list other LEFT LEFT", 0),
        (STREAMS, 1, "BZPOPMIN absent 0", 5),
        (STREAMS, 1, "SPOP absent", 0),
        (STREAMS, 1, "LINDEX list 0", 0),
        (STREAMS, 2, "LPOP list", 0),
        (COLLECTIONS, 1, "LPOP list", 0),
    ] {
        let mut replica = Replica::new(version);
        replica.run(None, "RPUSH list a b");
        let name = replica.open(window);
        let first = replica.run(name, line).to_vec();
        assert_eq!(replica.run(name, line), first, "{line}");
        assert_eq!(replica.state.sessions.sums.reply_bytes, kept, "{line}");
        replica.run(next(name), "PING");
        assert_eq!(replica.state.sessions.sums.reply_bytes, 0, "{line}");
    }
}

#[test]
fn a_snapshot_has_the_reply_of_its_index() {
    let mut replica = Replica::new(STREAMS);
    replica.run(None, "RPUSH list a b");
    let name = replica.open(1);
    replica.run(name, "LPOP list");
    let (cut, digest) = (replica.state.store.applied(), replica.state.sessions.digest());
    replica.state.sessions.begin_walk(cut);
    replica.run(next(name), "LPOP list");
    let mut bytes = Vec::new();
    replica.state.sessions.walk(usize::MAX, usize::MAX, &mut bytes);
    let (id, session, _) = Session::decode(&bytes).unwrap();
    assert_eq!((session.reply.as_deref(), session.digest(id)), (Some(&b"$1\r\na\r\n"[..]), digest));
    assert!((0..bytes.len()).all(|length| Session::decode(&bytes[..length]).is_err()));
}

#[test]
fn the_largest_element_can_be_popped_in_a_session() {
    let mut replica = Replica::new(RELEASE_0_1_5);
    let element = vec![b'x'; ELEMENT_BYTES_MAX];
    for _ in 0..2 {
        replica.call(None, &[b"RPUSH", b"large", &element]);
    }
    let name = replica.open(1);
    assert_eq!(replica.run(name, "LPOP large 2"), ONE.1);
    assert!(replica.run(next(name), "LPOP large").len() > element.len());
}

mod slow {
    use super::*;

    #[test]
    fn a_pop_over_a_limit_removes_nothing() {
        let mut replica = Replica::new(STREAMS);
        let element = vec![b'x'; 16 << 20];
        replica.call(None, &[b"RPUSH", b"large", &element, &element]);
        replica.run(None, "RPUSH small a");
        let (rotate, name) = ("LMOVE large large LEFT RIGHT", replica.open(1));
        assert_eq!(replica.run(name, "LPOP large 2"), OLD_ONE.1);
        let holders: Vec<_> = (0..15).map(|_| replica.open(1)).collect();
        holders
            .iter()
            .for_each(|holder| assert!(replica.run(*holder, rotate).len() > element.len()));

        let name = next(name);
        assert_eq!(replica.run(name, "LPOP large"), NO_SPACE);
        assert!(replica.run(holders[0], rotate).len() > element.len(), "no reply is evicted");
        assert_eq!(replica.run(next(holders[0]), "LPOP small"), b"$1\r\na\r\n");
        assert_eq!(replica.run(name, "LPOP large"), NO_SPACE, "a refusal is final");
        assert_eq!(replica.run(None, "LLEN large"), b":2\r\n");
        assert!(replica.run(next(name), "LPOP large").len() > element.len());

        // Expired sessions release their replies, even if no session is opened.
        replica.time.0 += SESSION_IDLE_MAX_MS;
        let name = replica.open(1);
        replica.time.0 += 1;
        assert!(replica.run(name, "LPOP large").len() > element.len());
        assert_eq!(replica.state.sessions.len(), 1);
    }
}
