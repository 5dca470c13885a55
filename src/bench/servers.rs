//! Resolves the target servers and opens the initial connections.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use kvorum_client::greeting::Home;
use kvorum_protocol::shards::{Group, Map};

use super::cluster::{Cluster, pause};
use super::connection::{self, Assignment, Connection};
use super::groups::Router;
use super::workload::{Mix, Part};
use super::{Args, BenchError, Protocol};

/// How long a connection, and then its greeting, may take at the start.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Servers with as many connections as were asked for.
pub(crate) struct Connected {
    /// The named servers and the leaders that serve their writes. May contain duplicates.
    pub(crate) servers: Vec<SocketAddr>,
    pub(crate) connections: Vec<Connection>,
    /// Set when following a cluster's leader.
    pub(crate) cluster: Option<Cluster>,
    /// Set for a sharded store.
    pub(crate) router: Option<Router>,
}

/// Connects to the servers on the command line, or to their leaders.
pub(crate) fn connect(
    args: &Args,
    mix: Mix,
    route: impl FnOnce(&Map) -> Router,
) -> Result<Connected, BenchError> {
    let home = Home::new(&args.access).map_err(BenchError::Access)?;
    let mut servers = resolve(&args.servers, &home)?;
    if let Some(&first) = servers.first().filter(|_| !args.follow) {
        match connection::shard_map(first, &home, args.protocol, CONNECT_TIMEOUT, pause) {
            Ok(Some(map)) => return connect_to_groups(args, map.store, route(&map), &home),
            Ok(None) => {}
            Err(error) if servers.len() == 1 => return Err(error),
            // The next steps ask the servers in order, and would wait for this one again.
            Err(_) => servers.rotate_left(1),
        }
    }
    if let Some(servers) = to_follow(args, mix, &servers, &home) {
        let cluster = Cluster::watch(servers, &home)?;
        let connections = connect_to_cluster(args, mix, &cluster, &home)?;
        let servers = cluster.addresses().to_vec();
        return Ok(Connected { servers, connections, cluster: Some(cluster), router: None });
    }
    let asked = if mix.has_writes() || args.preload {
        led(args.protocol, &servers, &home)
    } else {
        servers.clone()
    };
    let open = |index| connect_one(args, asked[index % asked.len()], &home);
    let connections = (0..usize::from(args.connections)).map(open).collect::<Result<_, _>>()?;
    Ok(Connected { servers: [servers, asked].concat(), connections, cluster: None, router: None })
}

/// Spreads the connections over the leaders of the groups.
fn connect_to_groups(
    args: &Args,
    store: u64,
    router: Router,
    home: &Home,
) -> Result<Connected, BenchError> {
    let address = |group: &Group| {
        let leader = group.leader().or(group.members.first())?;
        let cluster = leader.cluster.as_ref().filter(|_| args.protocol == Protocol::Resp);
        Some(cluster.unwrap_or(&leader.client).clone())
    };
    let leaders: Option<Vec<_>> = router.groups.iter().map(address).collect();
    let servers = resolve(&leaders.filter(|it| !it.is_empty()).ok_or(BenchError::NoLeader)?, home)?;
    let open = |index| {
        let at: usize = index % servers.len();
        let home = home.of_group(store, router.groups[at].number);
        let assignment = Assignment { part: Part::All, home: at };
        connect_one(args, servers[at], &home).map(|it| it.assigned(assignment, at))
    };
    let count = servers.len().max(args.connections.into());
    let connections = (0..count).map(open).collect::<Result<_, _>>()?;
    Ok(Connected { servers, connections, cluster: None, router: Some(router) })
}

fn resolve(servers: &[String], home: &Home) -> Result<Vec<SocketAddr>, BenchError> {
    let resolve_one = |server: &String| {
        let address = server.to_socket_addrs().and_then(|mut addresses| {
            addresses.next().ok_or_else(|| io::ErrorKind::NotFound.into())
        });
        let address = address.inspect(|address| home.found(server, *address));
        address.map_err(|source| BenchError::Resolve { server: server.clone(), source })
    };
    servers.iter().map(resolve_one).collect()
}

fn connect_one(args: &Args, server: SocketAddr, home: &Home) -> Result<Connection, BenchError> {
    Connection::open(server, home, args.protocol, CONNECT_TIMEOUT)
}

/// Returns the cluster's servers if its leader must be followed, either on request or because
/// followers would reject the writes. Includes unlisted members, since one may be the leader.
fn to_follow(
    args: &Args,
    mix: Mix,
    servers: &[SocketAddr],
    home: &Home,
) -> Option<Vec<SocketAddr>> {
    let writes = mix.has_writes() || args.preload;
    if !args.follow && (args.protocol != Protocol::Binary || !writes) {
        return None;
    }
    let mut lines = servers.iter();
    let line = lines.find_map(|server| connection::members(*server, home, CONNECT_TIMEOUT));
    let Some(line) = line else { return args.follow.then(|| servers.to_vec()) };
    let members = line.members.members();
    let leads = members.len() == 1 || servers.len() == 1 && line.leader == Some(line.id);
    if leads && !args.follow {
        return None;
    }
    let mut all = servers.to_vec();
    for member in members {
        let Ok(addresses) = member.client.to_socket_addrs() else { continue };
        for address in addresses.take(1).filter(|address| !servers.contains(address)) {
            home.found(&member.client, address);
            all.push(address);
        }
    }
    Some(all)
}

/// Replaces each follower with its leader, and removes duplicates.
fn led(protocol: Protocol, servers: &[SocketAddr], home: &Home) -> Vec<SocketAddr> {
    let mut leaders = Vec::new();
    for &server in servers {
        let leader = connection::other_leader(server, home, protocol, CONNECT_TIMEOUT);
        let leader = leader.unwrap_or(server);
        if !leaders.contains(&leader) {
            leaders.push(leader);
        }
    }
    leaders
}

/// Opens each connection to its current target server.
fn connect_to_cluster(
    args: &Args,
    mix: Mix,
    cluster: &Cluster,
    home: &Home,
) -> Result<Vec<Connection>, BenchError> {
    let count = usize::from(args.connections);
    if args.spread_reads && count == 1 && mix.has_both() {
        return Err(BenchError::TooFewConnections);
    }
    let readers = mix.readers(count);
    let view = cluster.view();
    let open = |index| {
        let part = match args.spread_reads {
            true if index < readers => Part::Reads,
            true => Part::Writes,
            false => Part::All,
        };
        let assignment = Assignment { part, home: index % args.servers.len() };
        let at = view.target(assignment).ok_or(BenchError::NoLeader)?;
        Ok(connect_one(args, cluster.address(at), home)?.assigned(assignment, at))
    };
    (0..count).map(open).collect()
}
