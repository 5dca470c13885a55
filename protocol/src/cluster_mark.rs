//! Lets a client distinguish its cluster from other clusters.
//!
//! A cluster id is a digest of the initial member list, so two clusters bootstrapped from the same
//! list share it. They never share data directories: each directory gets a random incarnation on
//! first use, and the members know each other's. The MEMBERS reply lists them:
//!
//! ```text
//! id=2 member=1=... cluster=0123456789abcdef incarnations=1:00c0ffee00c0ffee,2:0123456789abcdef
//! ```

use std::collections::BTreeMap;
use std::fmt;

use crate::error::DecodeError;
use crate::types::{ClusterId, NodeId};

/// The known identity of a cluster. Displays as the corresponding pairs of the MEMBERS reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterMark {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The incarnations of its members' data directories; none from an old server.
    pub incarnations: BTreeMap<NodeId, u64>,
}

/// The result of comparing two marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kinship {
    /// Both identify the same cluster.
    Same,
    /// They identify different clusters.
    Other,
    /// They have no member in common yet, as can happen while a cluster bootstraps.
    Unknown,
}

impl ClusterMark {
    /// Parses a mark from a MEMBERS reply.
    ///
    /// # Errors
    /// [`DecodeError::Invalid`] if the line has no cluster id or an invalid pair.
    pub fn parse(line: &str) -> Result<ClusterMark, DecodeError> {
        let (mut cluster, mut incarnations) = (None, BTreeMap::new());
        for pair in line.split(' ') {
            match pair.split_once('=') {
                Some(("cluster", value)) => cluster = Some(ClusterId(hexadecimal(value)?)),
                Some(("incarnations", value)) => {
                    for entry in value.split(',').filter(|entry| !entry.is_empty()) {
                        let (id, incarnation) = entry.split_once(':').ok_or(WRONG)?;
                        let id = NodeId(id.parse().map_err(|_| WRONG)?);
                        incarnations.insert(id, hexadecimal(incarnation)?);
                    }
                }
                _ => {}
            }
        }
        let cluster = cluster.ok_or(DecodeError::Invalid("line without a cluster"))?;
        Ok(ClusterMark { cluster, incarnations })
    }

    /// Checks whether `other` identifies the same cluster. One shared incarnation is enough,
    /// because a learner may have rejoined with a new data directory.
    #[must_use]
    pub fn compare(&self, other: &ClusterMark) -> Kinship {
        if self.cluster != other.cluster {
            return Kinship::Other;
        }
        if self.incarnations.is_empty() || other.incarnations.is_empty() {
            return Kinship::Same;
        }
        let mut kinship = Kinship::Unknown;
        for (id, incarnation) in &self.incarnations {
            match other.incarnations.get(id) {
                Some(theirs) if theirs == incarnation => return Kinship::Same,
                Some(_) => kinship = Kinship::Other,
                None => {}
            }
        }
        kinship
    }

    /// Merges the incarnations reported by a server of the same cluster.
    pub fn learn(&mut self, other: &ClusterMark) {
        self.incarnations.extend(&other.incarnations);
    }
}

const WRONG: DecodeError = DecodeError::Invalid("incarnations");

fn hexadecimal(text: &str) -> Result<u64, DecodeError> {
    u64::from_str_radix(text, 16).map_err(|_| WRONG)
}

impl fmt::Display for ClusterMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster={:016x}", self.cluster.0)?;
        for (at, (id, incarnation)) in self.incarnations.iter().enumerate() {
            let before = if at == 0 { " incarnations=" } else { "," };
            write!(f, "{before}{id}:{incarnation:016x}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(pairs: &str) -> ClusterMark {
        ClusterMark::parse(&format!("id=1 member=1=a:1/ {pairs}")).unwrap()
    }

    #[test]
    fn a_mark_parses_from_its_display_among_other_pairs() {
        for pairs in [
            "cluster=00000000000000ff",
            "cluster=00000000000000ff incarnations=1:0000000000000001,12:ffffffffffffffff",
        ] {
            assert_eq!(mark(pairs).to_string(), pairs);
        }
        for line in ["id=1", "cluster=x", "cluster=1 incarnations=1", "cluster=1 incarnations=x:1"]
        {
            assert!(ClusterMark::parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn one_directory_in_common_makes_one_cluster() {
        let own = mark("cluster=1 incarnations=1:a,2:b,9:c");
        for (theirs, expected) in [
            ("cluster=1 incarnations=1:a,2:b,9:c", Kinship::Same),
            ("cluster=1 incarnations=2:b,9:d", Kinship::Same),
            ("cluster=1", Kinship::Same),
            ("cluster=2", Kinship::Other),
            ("cluster=2 incarnations=1:a", Kinship::Other),
            ("cluster=1 incarnations=1:d,2:e,3:f", Kinship::Other),
            ("cluster=1 incarnations=3:f", Kinship::Unknown),
        ] {
            assert_eq!(own.compare(&mark(theirs)), expected, "{theirs}");
            assert_eq!(mark(theirs).compare(&own), expected, "{theirs}");
        }
    }

    #[test]
    fn the_marks_of_known_servers_identify_further_servers() {
        let mut own = mark("cluster=1 incarnations=1:a");
        let third = mark("cluster=1 incarnations=3:c");
        assert_eq!(own.compare(&third), Kinship::Unknown);
        own.learn(&mark("cluster=1 incarnations=1:a,2:b,3:c"));
        assert_eq!(own.compare(&third), Kinship::Same);
    }
}
