//! A node's listen addresses and advertised addresses.

use std::net::SocketAddr;

use kvorum_core::Recovery;
use kvorum_protocol::{Member, MemberList, Role};
use mio::net::TcpStream;

use super::error::ServeError;
use crate::request::context::ServerContext;
use kvorum_config::{Config, LISTEN_DEFAULT, is_wildcard};

/// This node's addresses.
pub struct Addresses {
    /// The listen addresses.
    pub listen: Member,
    /// The advertised addresses.
    pub advertised: Member,
    /// The advertised addresses differ from those in the member list.
    pub has_moved: bool,
}

impl Addresses {
    /// Determines the addresses from the flags and the log.
    ///
    /// # Errors
    /// This node is not a member of its cluster.
    pub fn find(
        config: &Config,
        members: &MemberList,
        recovery: &Recovery,
    ) -> Result<Addresses, ServeError> {
        let listen = own_entry(config, members, recovery)?;
        let advertised = advertised(config, &listen);
        let known = members.get(config.id).filter(|_| !advertised.peer.is_empty());
        let has_moved = known.is_some_and(|known| {
            (&known.client, &known.peer) != (&advertised.client, &advertised.peer)
        });
        Ok(Addresses { listen, advertised, has_moved })
    }

    /// Whether it has a peer address. Without one it remains a single node.
    pub fn has_peer_address(&self) -> bool {
        !self.advertised.peer.is_empty()
    }
}

impl ServerContext {
    /// Prepares to serve a client. A single node with several addresses has none that suits every
    /// client, so `address` takes the local host of this connection. It keeps the client port.
    #[inline]
    pub fn serve_at(&mut self, client: &TcpStream) {
        if self.advertises_local_address
            && let Ok(local) = client.local_addr()
            && let Ok(own) = self.address.parse::<SocketAddr>()
        {
            // Give an IPv4 client an IPv4 address, even on a dual-stack `[::]` socket.
            self.address = SocketAddr::new(local.ip().to_canonical(), own.port()).to_string();
        }
    }
}

/// Returns the member of a single-node cluster. Others can join only if it has `--peer-listen`.
pub fn lone(config: &Config) -> Member {
    let id = config.id;
    let unreachable =
        || Member { id, role: Role::Voter, client: LISTEN_DEFAULT.to_owned(), peer: String::new() };
    let Some(peer) = config.peer_listen.clone() else { return unreachable() };
    let configured = config.members.as_ref().and_then(|members| members.get(id));
    let client = config.listen.clone().or_else(|| configured.map(|own| own.client.clone()));
    let client = client.unwrap_or_else(|| LISTEN_DEFAULT.to_owned());
    if client.ends_with(":0") || peer.ends_with(":0") {
        log::warn!(
            "ignoring --peer-listen: a cluster member needs fixed client and peer ports, not port \
             0"
        );
        return unreachable();
    }
    Member { client, peer, ..unreachable() }
}

/// Returns this node's member entry. A removal in the last list is ignored until it is known to be
/// committed, because it may be rolled back.
fn own_entry(
    config: &Config,
    members: &MemberList,
    recovery: &Recovery,
) -> Result<Member, ServeError> {
    let id = config.id;
    let lone = lone(config);
    if let [only] = members.members()
        && only.id == id
        && only.peer.is_empty()
        && !lone.peer.is_empty()
    {
        return Ok(lone);
    }
    if let Some(own) = members.get(id).or_else(|| recovery.earlier_member(id)) {
        // The role comes from the log, and the addresses from the flags: the node may have moved.
        let configured = config.members.as_ref().and_then(|members| members.get(id));
        let configured = configured.filter(|it| own.peer.is_empty() || !it.peer.is_empty());
        let mut entry = Member { role: own.role, ..configured.unwrap_or(own).clone() };
        if configured.is_none() && config.advertise.is_some() {
            // The log holds the advertised address, not the listen address.
            LISTEN_DEFAULT.clone_into(&mut entry.client);
        }
        return Ok(entry);
    }
    let directory = config.data.clone();
    Err(match members.is_retired(id) {
        true => ServeError::Removed { directory, id },
        false => ServeError::NotMember { directory, id },
    })
}

/// Returns the advertised addresses of the node that listens at `entry`. A member never advertises
/// a wildcard, which would lead each peer to itself.
pub fn advertised(config: &Config, entry: &Member) -> Member {
    if entry.peer.is_empty() {
        let client = config.advertise.as_ref().unwrap_or(&entry.client).clone();
        return Member { client, ..entry.clone() };
    }
    let client = config.advertise.as_ref().unwrap_or(&entry.client);
    let peer = config.peer_advertise.as_ref().unwrap_or(&entry.peer);
    if is_wildcard(client) && is_wildcard(peer) {
        log::warn!(
            "other machines cannot connect to the wildcard addresses {peer} (peers) and {client} \
             (clients); set --advertise and --peer-advertise"
        );
    }
    let (client, peer) = (without_wildcard(client, peer), without_wildcard(peer, client));
    Member { client, peer, ..entry.clone() }
}

/// Replaces a wildcard host with the host of `other`, or with loopback if that is a wildcard too.
fn without_wildcard(address: &str, other: &str) -> String {
    if !is_wildcard(address) {
        return address.to_owned();
    }
    let host_and_port = |address: &str| {
        let (host, port) = address.rsplit_once(':').expect("a checked address has a port");
        (host.to_owned(), port.to_owned())
    };
    let host = if is_wildcard(other) { "127.0.0.1".to_owned() } else { host_and_port(other).0 };
    format!("{host}:{}", host_and_port(address).1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_config::RawConfig;

    #[test]
    fn a_wildcard_is_never_advertised() {
        let mut config = Config::new(&RawConfig::default()).unwrap();
        for (entry, expected) in [
            ("1=a:1/a:2", "1=a:1/a:2"),
            ("1=0.0.0.0:1/a:2", "1=a:1/a:2"),
            ("1=[2001:db8::1]:1/[::]:2", "1=[2001:db8::1]:1/[2001:db8::1]:2"),
            ("1=0.0.0.0:1/0.0.0.0:2", "1=127.0.0.1:1/127.0.0.1:2"),
        ] {
            let entry = Member::parse(entry, Role::Voter).unwrap();
            assert_eq!(advertised(&config, &entry).to_string(), expected);
        }
        config.advertise = Some("b:3".into());
        let entry = Member::parse("1=0.0.0.0:1/0.0.0.0:2", Role::Voter).unwrap();
        assert_eq!(advertised(&config, &entry).to_string(), "1=b:3/b:2");
        config.peer_advertise = Some("c:4".into());
        assert_eq!(advertised(&config, &entry).to_string(), "1=b:3/c:4");
    }
}
