//! Reasons for refusing a peer connection.

use std::fmt;

use super::VERSION;
use super::introduction::Introduction;
use crate::cluster_version::{ACCEPTED_MIN, first_release};
use crate::types::{LogIndex, NodeId};

/// The longest refusal message, in bytes.
pub(super) const SENTENCE_BYTES_MAX: usize = 1024;

/// The kind of a refusal, for programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// The two sides speak different versions.
    Version,
    /// They belong to different clusters.
    Cluster,
    /// The dialer is not a member.
    NotMember,
    /// The acceptor is not the node that the dialer expects.
    WrongNode,
    /// Their member lists differ.
    Members,
    /// One of them has a secret and the other has none, or theirs differ.
    Secret,
    /// The peer's data directory was replaced or rolled back, so it may have lost votes and
    /// acknowledged entries.
    Amnesia,
    /// A newer connection has taken this one's place.
    Replaced,
    /// The dialer was removed from the cluster.
    Removed,
    /// The acceptor requires TLS, and the dialer does not use it.
    NeedsTls,
    /// A reason code without a variant: [`Reason::CLUSTER_VERSION`], or one of a later release.
    Other(u8),
}

impl Reason {
    /// The peer does not accept the cluster version that is in effect, or [`ACCEPTED_MIN`].
    pub const CLUSTER_VERSION: Reason = Reason::Other(11);

    pub(super) fn code(self) -> u8 {
        match self {
            Reason::Version => 1,
            Reason::Cluster => 2,
            Reason::NotMember => 3,
            Reason::WrongNode => 4,
            Reason::Members => 5,
            Reason::Secret => 6,
            Reason::Amnesia => 7,
            Reason::Replaced => 8,
            Reason::Removed => 9,
            Reason::NeedsTls => 10,
            Reason::Other(code) => code,
        }
    }

    pub(super) fn from_code(code: u8) -> Reason {
        match code {
            1 => Reason::Version,
            2 => Reason::Cluster,
            3 => Reason::NotMember,
            4 => Reason::WrongNode,
            5 => Reason::Members,
            6 => Reason::Secret,
            7 => Reason::Amnesia,
            8 => Reason::Replaced,
            9 => Reason::Removed,
            10 => Reason::NeedsTls,
            code => Reason::Other(code),
        }
    }
}

/// A refusal: the reason, and a sentence for the logs of both sides that names both nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// For programs.
    pub reason: Reason,
    /// For people; one line of printable text.
    pub sentence: String,
}

impl Rejection {
    fn new(reason: Reason, sentence: String) -> Rejection {
        Rejection { reason, sentence }
    }

    /// The data directory of `theirs` differs from the state that `own` has recorded.
    #[must_use]
    pub fn amnesia(own: NodeId, theirs: NodeId) -> Rejection {
        Rejection::new(
            Reason::Amnesia,
            format!(
                "the data directory of node {theirs} is empty or older than the state that node \
                 {own} recorded for it, so it may have lost votes and entries"
            ),
        )
    }

    /// `own` knows that `theirs` was removed from the cluster.
    #[must_use]
    pub fn removed(own: NodeId, theirs: NodeId) -> Rejection {
        Rejection::new(
            Reason::Removed,
            format!("node {own} reports that node {theirs} was removed from the cluster"),
        )
    }

    /// The cluster runs version `in_effect`, whose entries `theirs` could not apply.
    #[must_use]
    pub fn cluster_version(theirs: &Introduction, in_effect: u16) -> Rejection {
        let Introduction { from, cluster_version: accepted, .. } = theirs;
        let release = first_release(in_effect).unwrap_or_default();
        Rejection::new(
            Reason::CLUSTER_VERSION,
            format!(
                "the cluster runs cluster version {in_effect}, but node {from} accepts at most \
                 {accepted}; start it with release {release} or later, and without \
                 --hold-cluster-version"
            ),
        )
    }

    /// `theirs` runs a release, or has a hold, below [`ACCEPTED_MIN`].
    #[must_use]
    pub fn below_minimum(theirs: &Introduction) -> Rejection {
        let Introduction { from, to, cluster_version: accepted, .. } = theirs;
        let release = first_release(ACCEPTED_MIN).unwrap_or_default();
        Rejection::new(
            Reason::CLUSTER_VERSION,
            format!(
                "node {to} needs peers that accept cluster version {ACCEPTED_MIN}, but node {from} \
                 accepts at most {accepted}; first upgrade node {from} to release {release}, and \
                 remove its --hold-cluster-version"
            ),
        )
    }

    /// `own` requires TLS.
    #[must_use]
    pub fn needs_tls(own: NodeId) -> Rejection {
        Rejection::new(
            Reason::NeedsTls,
            format!(
                "node {own} requires TLS from its peers; give the other node --peer-tls and a \
                 certificate signed by the cluster's CA"
            ),
        )
    }

    /// `own` has a newer connection of `theirs` on the same lane.
    #[must_use]
    pub fn replaced(own: NodeId, theirs: NodeId) -> Rejection {
        Rejection::new(
            Reason::Replaced,
            format!("node {own} has a newer connection from node {theirs}"),
        )
    }

    pub(super) fn version(own: NodeId, theirs: u16) -> Rejection {
        let release = first_release(ACCEPTED_MIN).unwrap_or_default();
        Rejection::new(
            Reason::Version,
            format!(
                "node {own} uses version {VERSION} of the peer protocol, and its peer version \
                 {theirs}; upgrade the older one, at least to release {release}"
            ),
        )
    }

    pub(super) fn wrong_secret(own: &Introduction, theirs: &Introduction) -> Rejection {
        let (own, theirs) = (own.from, theirs.from);
        Rejection::new(
            Reason::Secret,
            format!(
                "nodes {own} and {theirs} have different cluster secrets; give both the same \
                 --cluster-secret-file, or without one the same --password-file"
            ),
        )
    }

    /// Returns a rejection if the two introductions are incompatible. Either side may be the
    /// dialer.
    pub(super) fn of(
        own: &Introduction,
        theirs: &Introduction,
        is_member: bool,
    ) -> Option<Rejection> {
        let (me, other) = (own.from, theirs.from);
        if own.has_secret != theirs.has_secret {
            let (with, without) = if own.has_secret { (me, other) } else { (other, me) };
            return Some(Rejection::new(
                Reason::Secret,
                format!(
                    "node {with} has a cluster secret and node {without} has none; give both the \
                     same --cluster-secret-file, or without one the same --password-file"
                ),
            ));
        }
        if theirs.to != me || own.to != other {
            let (called, answers) = if theirs.to == me { (own.to, other) } else { (theirs.to, me) };
            let is_rebuilt = [own, theirs].map(|it| super::generation(it.term.0) > 0);
            let remedy = match is_rebuilt.map(|it| it && own.cluster == theirs.cluster) {
                [false, false] => "check the peer addresses in the member list",
                [true, true] => {
                    "if this lasts, the group may have been rebuilt on two sides, which both \
                     accept writes; stop one of them"
                }
                _ => "one of the two predates a rebuild of the group, or the address is wrong",
            };
            return Some(Rejection::new(
                Reason::WrongNode,
                format!("node {answers} answered at the address of node {called}; {remedy}"),
            ));
        }
        if own.cluster != theirs.cluster {
            return Some(Rejection::new(
                Reason::Cluster,
                format!(
                    "node {other} belongs to cluster {:016x} and node {me} to cluster {:016x}: \
                     one of them has the data directory of another cluster, or was first started \
                     with another member list",
                    theirs.cluster.0, own.cluster.0
                ),
            ));
        }
        let index = own.members_index;
        let is_same_index = index == theirs.members_index && index > LogIndex(0);
        if is_same_index && own.members != theirs.members {
            return Some(Rejection::new(
                Reason::Members,
                format!(
                    "nodes {me} and {other} have different member lists at index {index} of their \
                     logs: one of them has the data directory of another cluster"
                ),
            ));
        }
        if !is_member {
            return Some(Rejection::new(
                Reason::NotMember,
                format!(
                    "node {other} is not in the member list of node {me}; check its data \
                     directory, or add it to the cluster"
                ),
            ));
        }
        None
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence)
    }
}
