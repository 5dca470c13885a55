//! Clients that acquire a lock, renew its lease and write with its fencing token. Sometimes one
//! pauses until its lease expires and then writes again, which the store must reject.

use kvorum_protocol::LogIndex;

use super::World;
use super::commands::Commands;

/// A database of their own, so that other commands leave these keys alone.
pub const DATABASE: u8 = 1;

/// The key of the lock.
pub const LOCK: &str = "lock";

/// The key that only the holder may write.
pub const GUARDED: &str = "guarded";

/// The minimum TTL, and a longer one.
const TTLS_MS: [u64; 3] = [1000, 1000, 3000];

/// A client's view of its lease and of the lock.
#[derive(Clone, Debug, Default)]
pub struct Hold {
    /// Its lease; 0: it has none.
    lease: u64,
    /// The token of the lock; 0: it waits.
    token: u64,
}

impl Hold {
    /// The node has answered commands that are about the lock.
    pub fn learn(&mut self, commands: &Commands, reply: &str) {
        let number_after = |words: &str| -> Option<u64> {
            let (_, rest) = reply.split_once(words)?;
            rest.split("\r\n").next()?.parse().ok()
        };
        match commands.calls[0][0].as_str() {
            "LOCK" => {
                let numbers: Vec<u64> =
                    reply.split("\r\n:").skip(1).filter_map(|n| n.trim().parse().ok()).collect();
                // The node may have discarded the reply.
                let [lease, token] = numbers[..] else { return };
                *self = Hold { lease, token };
            }
            "LEASE" => match number_after("token\r\n:") {
                Some(token) => self.token = token,
                None => *self = Hold::default(),
            },
            // The token was refused: another client has the lock.
            _ if reply == "*-1\r\n" => *self = Hold::default(),
            _ => {}
        }
    }
}

impl World {
    /// Draws a client's next commands for the lock.
    pub fn some_lock_commands(&mut self, client: u32) -> Option<Commands> {
        let Hold { lease, token } = self.test.clients.clients[client as usize].hold;
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let id = lease.to_string();
        let mut checked = None;
        let calls = match (lease, token, self.chance.below(8)) {
            (0, ..) => {
                let ttl_ms = self.chance.one_of(&TTLS_MS).to_string();
                vec![words(&["LOCK", LOCK, &ttl_ms, "holder"])]
            }
            (_, 1.., 0..4) => {
                checked = Some(LogIndex(token));
                vec![words(&["SET", GUARDED, &token.to_string()])]
            }
            (_, _, 4) => {
                self.test.clients.clients[client as usize].hold = Hold::default();
                vec![words(&["LEASE", "REVOKE", &id])]
            }
            (_, _, 5) => return None,
            _ => vec![words(&["LEASE", "KEEPALIVE", &id]), words(&["LEASE", "INFO", &id])],
        };
        let is_transaction = calls.len() > 1 || checked.is_some();
        Some(Commands {
            calls,
            token: checked,
            database: DATABASE,
            is_transaction,
            ..Commands::default()
        })
    }
}
