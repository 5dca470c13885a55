//! The groups of a store, for commands that work on all of its keys.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kvorum_client::{Cause, Client, Error};
use kvorum_protocol::shards::{
    Claim, Envelope, Map, Message as _, MoveState, ROOT, SLOTS, Status, Step, hash_slot,
};

use crate::Notify;
use crate::stop::Stop;

/// How long moves stay held after the last renewal, for example if the process is killed.
const HOLD_MS: u64 = 3000;

const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// The longest wait for running moves. One that takes longer may be stuck, and then does no harm.
const MOVES_TIMEOUT: Duration = Duration::from_secs(120);

/// A wait for running moves is reported after this time.
const MOVES_NOTICE: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A client for each group, and the owner of each slot. An unsharded cluster counts as one group.
#[derive(Clone)]
pub struct Groups {
    map: Option<Map>,
    /// In the order of the map's groups. None of them follows a redirect to another group.
    clients: Vec<Client>,
    _hold: Option<Arc<Hold>>,
}

impl Groups {
    /// Treats the cluster of a client as the only group.
    #[must_use]
    pub fn one(client: &Client) -> Groups {
        Groups { map: None, clients: vec![client.clone()], _hold: None }
    }

    /// Reads the map, which a move may outdate at any time.
    ///
    /// # Errors
    /// No server answered.
    pub fn of(client: &Client) -> Result<Groups, Error> {
        let Some(map) = client.shard_map()? else { return Ok(Groups::one(client)) };
        Groups::with(client, map, None)
    }

    /// Keeps new moves from starting until the result is dropped, waits for the running ones, and
    /// reads the root's map.
    ///
    /// The map may still change: a hold needs an administrator, and lapses while the root has no
    /// leader. The caller must then fail or retry, and not return a wrong result.
    ///
    /// # Errors
    /// No server of the root answered.
    pub fn hold(client: &Client, notify: Notify<'_>) -> Result<Groups, Error> {
        let map = match client.shard_map()? {
            None => return Ok(Groups::one(client)),
            Some(map) if map.groups.len() == 1 => return Groups::with(client, map, None),
            Some(map) => map,
        };
        let root = client.group(ROOT)?;
        let hold = if_permitted(Hold::start(&root, map.store))?;
        if hold.is_some() {
            if_permitted(wait_for_moves(&root, notify))?;
        }
        Groups::with(client, root.shard_map()?.unwrap_or(map), hold)
    }

    fn with(client: &Client, map: Map, hold: Option<Hold>) -> Result<Groups, Error> {
        if let Some(group) = map.groups.iter().find(|group| group.members.is_empty())
            && group.number != map.own
        {
            let number = group.number;
            return Err(Error::failed(&format!(
                "ERR group {number} has not rejoined the store since the restore; run kvorum \
                 shard add"
            )));
        }
        let clients = map.groups.iter().map(|group| client.group(group.number));
        let clients = clients.collect::<Result<Vec<_>, _>>()?;
        if clients.is_empty() {
            return Err(Error::failed("ERR the slot map has no groups"));
        }
        Ok(Groups { map: Some(map), clients, _hold: hold.map(Arc::new) })
    }

    /// Returns the map if the store is sharded.
    #[must_use]
    pub fn map(&self) -> Option<&Map> {
        self.map.as_ref()
    }

    /// Returns at least one client. The first is that of the root.
    #[must_use]
    pub fn clients(&self) -> &[Client] {
        &self.clients
    }

    /// Returns the position of a key's owner among the [clients](Self::clients).
    #[must_use]
    pub fn position(&self, key: &[u8]) -> usize {
        let Some(map) = self.map.as_ref().filter(|_| self.clients.len() > 1) else { return 0 };
        let owner = map.owner(hash_slot(key));
        // The root redirects a key whose owner is unknown.
        map.groups.binary_search_by_key(&owner, |group| group.number).unwrap_or(0)
    }

    /// Returns whether the group at a position owns any slot.
    #[must_use]
    pub fn has_slots(&self, position: usize) -> bool {
        self.slot_count(position) > 0
    }

    /// Returns the number of slots that the group at a position owns.
    #[must_use]
    pub fn slot_count(&self, position: usize) -> usize {
        let count = |map: &Map| map.slots_of(map.groups[position].number).len();
        self.map.as_ref().map_or(SLOTS.into(), count)
    }

    /// Returns whether a group has gained or lost slots since the map was read.
    ///
    /// # Errors
    /// No server of a group answered.
    pub fn have_slots_moved(&self) -> Result<bool, Error> {
        let Some(map) = &self.map else { return Ok(false) };
        for (group, client) in map.groups.iter().zip(&self.clients) {
            let is_own = |claim: &&Claim| claim.group == group.number;
            let claims = client.shard_map()?.map(|map| map.claims).unwrap_or_default();
            if claims.iter().filter(is_own).ne(map.claims.iter().filter(is_own)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// A thread that renews the hold on moves until this is dropped.
struct Hold(Arc<Stop>);

impl Hold {
    fn start(root: &Client, store: u64) -> Result<Hold, Error> {
        let (root, step) = (root.clone(), Envelope::new(store, ROOT, Step::Hold(HOLD_MS)));
        let renew = move || root.command(&[&b"SHARD"[..], b"STEP", &step.encode_to_vec()]);
        renew()?;
        let stop = Arc::<Stop>::default();
        let hold = Hold(Arc::clone(&stop));
        thread::spawn(move || {
            while !stop.wait(RENEWAL_INTERVAL) {
                // The next renewal may succeed, and the holder detects a move.
                let _ = renew();
            }
        });
        Ok(hold)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.set();
    }
}

fn wait_for_moves(root: &Client, notify: Notify<'_>) -> Result<(), Error> {
    let (start, mut has_notified) = (Instant::now(), false);
    while start.elapsed() < MOVES_TIMEOUT && may_be_moving(root)? {
        if start.elapsed() >= MOVES_NOTICE && !std::mem::replace(&mut has_notified, true) {
            notify("waiting for the running slot moves; see kvorum shard list");
        }
        Stop::default().wait(POLL_INTERVAL);
    }
    Ok(())
}

fn may_be_moving(root: &Client) -> Result<bool, Error> {
    // A follower may not have applied the start of a move.
    let Some(leader) = root.leader()? else { return Ok(true) };
    let reply = match root.ask_server(&leader, &["SHARD", "STATUS"]) {
        Err(error) if *error.cause() != Cause::Denied => return Ok(true),
        reply => reply?,
    };
    let status = reply.as_bytes().and_then(|bytes| Status::decode(bytes).ok());
    let moves = status.unwrap_or_default().schedule.moves;
    Ok(moves.iter().any(|it| it.is_open() && it.state() != MoveState::Waiting))
}

/// Turns the error for a missing permission into `None`.
pub fn if_permitted<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if *error.cause() == Cause::Denied => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the databases that the members' ports serve, for the protocol `memcached` or `consul`.
///
/// # Errors
/// No server answered.
pub fn served_databases(client: &Client, protocol: &str) -> Result<BTreeSet<u8>, Error> {
    let served = |server| server_info(client, server, &format!("{protocol}_database:"));
    let members = client.members()?.members;
    Ok(members.members().iter().filter_map(|it| served(&it.client)).collect())
}

/// Returns a field of `INFO server`, unless the member is unreachable or denies the command.
pub fn server_info<T: FromStr>(client: &Client, server: &str, prefix: &str) -> Option<T> {
    let info = client.ask_server(server, &["INFO", "server"]).ok()?;
    let mut lines = str::from_utf8(info.as_bytes()?).ok()?.lines();
    lines.find_map(|line| line.strip_prefix(prefix)?.parse().ok())
}
