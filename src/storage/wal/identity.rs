//! The `identity` file, which names the owner of a data directory. It is written once and read at
//! every start.

use std::fmt;
use std::io;

use kvorum_protocol::{ClusterId, NodeId};

use crate::disk::Disk;

/// The file's name.
pub const IDENTITY_NAME: &str = "identity";

/// The temporary name used before the atomic rename.
pub(super) const IDENTITY_TMP_NAME: &str = "identity.tmp";

/// Names the data of one node of one cluster. Also in the header of every segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// A random number chosen when the directory was initialized. A node that returns with a
    /// different one has lost its data and its vote, so peers must not treat it as the same member.
    pub incarnation: u64,
}

impl Identity {
    /// Creates an identity with a random incarnation, and a random cluster ID unless one is given.
    #[must_use]
    pub fn random(node: NodeId, cluster: Option<ClusterId>) -> Identity {
        let cluster = cluster.unwrap_or_else(|| ClusterId(rand::random()));
        Identity { cluster, node, incarnation: rand::random() }
    }

    /// Encodes the file as readable text with a checksum.
    fn encode(&self) -> String {
        with_checksum(self.to_string())
    }

    fn decode(bytes: &[u8]) -> Option<Identity> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut words = text.split_whitespace();
        let mut field = |name: &str| words.by_ref().find(|word| *word == name).and(words.next());
        let identity = Identity {
            cluster: ClusterId(u64::from_str_radix(field("cluster")?, 16).ok()?),
            node: NodeId(field("node")?.parse().ok()?),
            incarnation: u64::from_str_radix(field("incarnation")?, 16).ok()?,
        };
        // The encoding is canonical, so re-encoding verifies every byte, including the checksum.
        (identity.encode() == text).then_some(identity)
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Identity { cluster, node, incarnation } = self;
        write!(
            f,
            "kvorum identity 1\ncluster {:016x}\nnode {node}\nincarnation {incarnation:016x}\n",
            cluster.0
        )
    }
}

/// Reads the file, or returns `None` if it does not exist.
///
/// # Errors
/// The file is unreadable, or corrupt (`InvalidData`).
pub(super) fn read(disk: &dyn Disk) -> io::Result<Option<Identity>> {
    let bytes = match disk.read(IDENTITY_NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    Identity::decode(&bytes).map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Writes the file atomically and durably.
pub(super) fn write(disk: &dyn Disk, identity: &Identity) -> io::Result<()> {
    disk.replace_file(IDENTITY_TMP_NAME, IDENTITY_NAME, identity.encode().as_bytes())
}

/// Appends a checksum line to `text`.
pub(crate) fn with_checksum(text: String) -> String {
    let crc = crc32fast::hash(text.as_bytes());
    format!("{text}crc {crc:08x}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_round_trips_and_damage_is_detected() {
        let identity = Identity::random(NodeId(12), None);
        let text = identity.encode();
        assert_eq!(Identity::decode(text.as_bytes()), Some(identity));
        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Identity::decode(&bytes), None, "bit {bit}");
        }
        for length in 0..text.len() {
            assert_eq!(Identity::decode(&text.as_bytes()[..length]), None);
        }
    }
}
