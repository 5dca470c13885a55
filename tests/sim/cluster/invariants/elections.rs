//! Election safety and voting rules (Raft paper, section 5.2 and figure 3).

use std::collections::BTreeMap;

use kvorum_protocol::Term;
use kvorum_protocol::peer::{Durability, Lease, Message, Notice};

use crate::world::{Checked, Place, ensure};

#[derive(Default)]
pub struct Elections {
    leaders: BTreeMap<Term, Place>,
    /// Each node's vote in each term, according to its messages.
    votes: BTreeMap<(Place, Term), Place>,
    /// The highest term in each node's messages.
    sent_term: BTreeMap<Place, Term>,
}

impl Elections {
    /// Election safety: at most one leader in a term.
    pub fn elects(&mut self, place: Place, term: Term) -> Checked {
        let leader = *self.leaders.entry(term).or_insert(place);
        ensure(leader == place, "one leader in a term", || {
            format!("n{} and n{} both lead term {term}", leader + 1, place + 1)
        })
    }

    /// All messages of a node in one term name the same candidate. A candidate's request is its
    /// vote for itself.
    pub fn sends(&mut self, from: Place, to: Place, message: &Message) -> Checked {
        let vote = match message {
            Message::VoteRequest { term, .. } => Some((*term, from)),
            Message::VoteReply { term, granted: true } => Some((*term, to)),
            _ => None,
        };
        if let Some((term, candidate)) = vote {
            let voted = *self.votes.entry((from, term)).or_insert(candidate);
            ensure(voted == candidate, "one vote in a term", || {
                let (first, second) = (voted + 1, candidate + 1);
                format!("n{} votes in term {term} for n{first} and for n{second}", from + 1)
            })?;
        }
        if !is_of_no_term(message) {
            let sent_term = self.sent_term.entry(from).or_default();
            *sent_term = message.term().max(*sent_term);
        }
        Ok(())
    }

    /// A node restarts in at least the term of its last message (Raft paper, figure 2: the term is
    /// persistent).
    pub fn restarts(&self, place: Place, term: Term) -> Checked {
        let sent_term = self.sent_term.get(&place).copied().unwrap_or_default();
        ensure(term >= sent_term, "terms survive a crash", || {
            format!("n{} spoke in term {sent_term} and came back in term {term}", place + 1)
        })
    }

    pub fn leader_of(&self, term: Term) -> Option<Place> {
        self.leaders.get(&term).copied()
    }

    pub fn last_term(&self) -> Term {
        self.leaders.keys().last().copied().unwrap_or_default()
    }

    /// How many elections were won.
    pub fn won(&self) -> usize {
        self.leaders.len()
    }
}

/// Whether a message may name a term that its sender has not stored. A restart keeps the promise
/// of a lease in any term.
pub fn is_of_no_term(message: &Message) -> bool {
    matches!(
        message,
        Message::PreVoteRequest { .. }
            | Message::PreVoteReply { granted: true, .. }
            | Message::Durability(Durability { notice: Notice::PreVote { .. }, .. })
            | Message::Lease(Lease { is_promise: true, .. })
    )
}
