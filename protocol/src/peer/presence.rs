//! The PRESENCE frame, with which a node reports its subscribers and blocked clients to another
//! member. It never reaches Raft.

use prost::Message as _;

use super::frame::{self, kind};
use crate::error::DecodeError;

/// The most bytes of a PRESENCE frame.
pub const PRESENCE_BYTES_MAX: usize = 32 << 20;

/// Changes of the sender's table, and requests and replies about them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Presence {
    /// Whether the receiver first clears its copy of the sender's table.
    #[prost(bool, tag = 1)]
    pub is_reset: bool,
    /// The rows that have changed.
    #[prost(message, repeated, tag = 2)]
    pub rows: Vec<Row>,
    /// If not 0, all changes before this round are sent, and the receiver acknowledges it.
    #[prost(uint64, tag = 3)]
    pub round: u64,
    /// Whether the acknowledgement must list the receiver's named clients.
    #[prost(bool, tag = 4)]
    pub wants_clients: bool,
    /// If not 0, the receiver's round that the sender acknowledges.
    #[prost(uint64, tag = 5)]
    pub acknowledged: u64,
    /// The sender's named clients, if the receiver has asked for them.
    #[prost(message, optional, tag = 6)]
    pub clients: Option<NamedClients>,
}

/// One row of a node's table.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Row {
    /// 0: channel, 1: pattern, 2: shard channel, 3: queue, 4: watchers, 5: memory limit,
    /// 6: conditions, 7: outpaced search indexes. A receiver ignores others.
    #[prost(uint32, tag = 1)]
    pub topic: u32,
    /// The name within the topic.
    #[prost(bytes = "vec", tag = 2)]
    pub name: Vec<u8>,
    /// The number of subscribers, or the ticket of the queue's oldest client. 0 removes the row.
    #[prost(uint64, tag = 3)]
    pub value: u64,
}

/// The connections of a node that have a name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NamedClients {
    /// The connections, in any order.
    #[prost(message, repeated, tag = 1)]
    pub list: Vec<NamedClient>,
}

/// A connection that has a name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NamedClient {
    /// Its `CLIENT ID`.
    #[prost(uint64, tag = 1)]
    pub id: u64,
    /// Whether it has subscriptions.
    #[prost(bool, tag = 2)]
    pub is_subscribed: bool,
    /// Its line in `CLIENT LIST`.
    #[prost(string, tag = 3)]
    pub line: String,
}

impl Presence {
    /// Appends the frame to `out`.
    ///
    /// # Panics
    /// If it exceeds [`PRESENCE_BYTES_MAX`].
    pub fn encode_frame(&self, out: &mut Vec<u8>) {
        let start = frame::begin(out, kind::PRESENCE, 0);
        self.encode(out).expect("a vector grows");
        assert!(out.len() - start <= PRESENCE_BYTES_MAX, "a presence frame is over its limit");
        frame::finish(out, start, 0);
    }

    /// Decodes a complete frame. Returns `None` for a frame of another kind.
    ///
    /// # Errors
    /// The checksum, the flags or the body is invalid.
    pub fn decode_frame(bytes: &[u8]) -> Result<Option<Presence>, DecodeError> {
        if bytes.get(8) != Some(&kind::PRESENCE) {
            return Ok(None);
        }
        match frame::open(bytes)? {
            (_, 0, body) => {
                Presence::decode(body).map(Some).map_err(|_| DecodeError::Invalid("presence"))
            }
            _ => Err(DecodeError::Invalid("frame flags")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::frame::{Phase, frame_bytes};

    #[test]
    fn a_frame_round_trips_and_damage_is_detected() {
        let rows = vec![Row { topic: 1, name: b"news.*".to_vec(), value: 2 }];
        let (presence, mut bytes) = (Presence { rows, round: 7, ..Presence::default() }, vec![]);
        presence.encode_frame(&mut bytes);
        assert_eq!(frame_bytes(&bytes, Phase::Open), Ok(Some(bytes.len())));
        assert_eq!(Presence::decode_frame(&bytes), Ok(Some(presence)));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(!matches!(Presence::decode_frame(&damaged), Ok(Some(_))), "byte {at}");
        }
    }
}
