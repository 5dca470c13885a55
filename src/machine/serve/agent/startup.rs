//! Checks a machine's settings against its data directory, and decides whether it founds a store.

use std::io::Read as _;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use kvorum_config::MachineSettings;
use kvorum_placement::{SPARE_IDS_START, listed};
use kvorum_protocol::shards::ROOT;
use kvorum_server::tls_of;
use kvorum_tls::Role;

use crate::connection::Connection;
use crate::directory::{self, OwnFiles, State};
use crate::polling::{ask_all, pause, pause_until};
use crate::serve::failures::Failures;
use crate::serve::layout::Layout;
use crate::serve::processes::Processes;
use crate::serve::stateful_set::{INTERVAL, StatefulSet};
use crate::{Error, Seeds};

/// The time within which the members of a running store connect to a peer port that has opened.
const PEER_WAIT: Duration = Duration::from_millis(1200);

/// Opens the data directory, and changes nothing unless the settings fit. Also returns whether the
/// machine founds its root member.
pub(super) fn open(
    settings: MachineSettings,
    processes: &Processes,
) -> Result<(Layout, OwnFiles, bool), Error> {
    let (data, id) = (settings.base.data.clone(), u32::from(settings.base.id.0));
    // A former process may change the state until it releases the lock.
    let existing = OwnFiles::reopen(&data)?;
    let root = directory::identity(&data, ROOT)?;
    let saved = directory::read_state(&data)?;
    let is_blank = root.is_none() && saved.as_ref().is_none_or(|it| it.placement.is_none());
    // After the deletion of a damaged state, the same settings must start again.
    let is_recreated = directory::is_machine(&data) && settings.base.cluster_port.is_none();
    let state = saved.clone().filter(|_| !is_blank).unwrap_or_else(|| State {
        id: root.map(|it| it.node.0).filter(|it| *it < SPARE_IDS_START).map_or(id, u32::from),
        token: saved.as_ref().map_or_else(rand::random, |it| it.token),
        is_adopted: root.is_some(),
        began_sharded: (is_blank || is_recreated) && settings.policy.groups > 1,
        ..State::default()
    });
    if state.id != id {
        return Err(Error::Refused(format!(
            "{} has the data of machine {}, but --id is {id}; correct --id or --data",
            data.display(),
            state.id
        )));
    }
    let mut layout = Layout { settings, state };
    layout.refusal(is_blank).map_or(Ok(()), |cause| Err(Error::Refused(cause)))?;
    check_certificate(&layout).map_err(Error::Refused)?;
    layout.check_ports()?;
    if layout.settings.secret_file.is_some() {
        layout.access()?;
    }
    layout.publish(&processes.monitor);
    if let Some(address) = &layout.settings.base.http_listen {
        layout.settings.values.insert("http_listen", vec![processes.monitor.open(address)?]);
    }
    let is_founding =
        is_blank && layout.is_founder() && (layout.is_alone() || is_new_store(&layout, processes));
    if is_founding {
        check_founding(&layout)?;
    }
    let files = existing.map_or_else(|| OwnFiles::open(&data), Ok)?;
    if layout.settings.secret_file.is_none() {
        files.generate_secret()?;
    }
    if saved.as_ref() != Some(&layout.state) {
        files.save(&layout.state)?;
    }
    Ok((layout, files, is_founding))
}

/// Fails if the groups could not connect to each other's client ports.
fn check_certificate(layout: &Layout) -> Result<(), String> {
    let base = &layout.settings.base;
    let Some(identity) = tls_of(base).and_then(|tls| tls.identity) else { return Ok(()) };
    let check = |role, reason: &str| {
        let checked = identity.check(role, base.tls_ca_cert_file.as_deref());
        checked.map_err(|error| format!("{reason}: {error}"))
    };
    if base.tls_require_client_cert {
        check(Role::Client, "--tls-require-client-cert also applies to this machine")?;
    }
    if layout.is_alone() && layout.placement().is_none_or(|it| it.machines.len() <= 1) {
        return Ok(());
    }
    check(Role::Server, "machines verify each other's certificates")?;
    match layout.first("advertise").and_then(|address| address.rsplit_once(':')) {
        Some((host, _)) if matches!(identity.is_valid_for(host), Ok(false)) => Err(format!(
            "{}: the certificate is not valid for {host}, so the other machines would reject it; \
             create one with `kvorum certificates new --host {host}`, or use one of its hosts in \
             this machine's address",
            identity.certificate.display()
        )),
        _ => Ok(()),
    }
}

/// Returns false if the other machines have a store that does not wait for this one's first start.
/// If they do not respond, the root's own check for a lost data directory still applies.
fn is_awaited(layout: &Layout) -> bool {
    let replies = ask_all(layout.seeds(), |seed| {
        let seeds = Seeds { servers: vec![seed.clone()], options: layout.access().ok()? };
        let connection = Connection::new(seeds).ok()?;
        let has_had_leader = connection.root.report_of(seed).ok()?.extension.index > 0;
        has_had_leader.then(|| connection.read().ok())?
    });
    replies.into_iter().filter_map(|(_, stored)| stored).all(|stored| {
        stored.members.members.get(layout.settings.base.id).is_some()
            && stored.placement.is_none_or(|it| it.machine(layout.state.id).is_none())
    })
}

/// Returns whether no other machine has a store without this one. A pod of a StatefulSet waits
/// while that is unknown.
fn is_new_store(layout: &Layout, processes: &Processes) -> bool {
    let (set, http) =
        (StatefulSet::of(&layout.settings), layout.settings.base.http_listen.as_deref());
    let mut failures = Failures::default();
    // The other machines may elect a leader during the wait, which ends it.
    while is_awaited(layout) {
        match set.as_ref().map_or(Ok(true), |set| set.are_later_pods_empty(http)) {
            Ok(are_empty) => return are_empty,
            Err(cause) => {
                failures.check("start a new store", Err::<(), _>(&cause));
                processes.monitor.set_waiting(Some(cause));
            }
        }
        pause_until(Instant::now() + INTERVAL);
    }
    false
}

/// Fails if there is a sign that this machine already belongs to a store.
fn check_founding(layout: &Layout) -> Result<(), Error> {
    let (data, id) = (&layout.settings.base.data, layout.state.id);
    let groups = directory::groups(data);
    if !groups.is_empty() {
        return Err(Error::Refused(format!(
            "{} has the data of {}, but not that of group 1; check that its disk is mounted",
            data.display(),
            listed("group", &groups)
        )));
    }
    match layout.first("peer_listen").filter(|_| layout.is_alone()).and_then(first_peer) {
        None => Ok(()),
        Some(peer) => Err(Error::Refused(format!(
            "{} is empty, but a member at {peer} expects this machine; check --data. If the data \
             is lost, name the other machines in --join, and run `kvorum machine replace {id}`",
            data.display()
        ))),
    }
}

/// Returns the host of the first party that sends a message to a peer port. A store that has grown
/// from this machine is not in its settings, and shows only in this way.
fn first_peer(address: &str) -> Option<String> {
    let (listener, deadline) = (TcpListener::bind(address).ok()?, Instant::now() + PEER_WAIT);
    listener.set_nonblocking(true).ok()?;
    while Instant::now() < deadline {
        if let Ok((mut stream, peer)) = listener.accept()
            && stream.set_read_timeout(Some(PEER_WAIT)).is_ok()
            && stream.read_exact(&mut [0]).is_ok()
        {
            return Some(peer.ip().to_string());
        }
        pause();
    }
    None
}
