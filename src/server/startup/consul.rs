//! Creates the service of the Consul port.

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};

use kvorum_consul::Settings;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use super::error::ServeError;
use crate::frontends::consul::Consul;
use crate::listener::Listener;
use crate::request::ServerContext;
use kvorum_config::ConsulSettings;

/// Passes the settings of the open ports to `INFO` and to the other members.
pub fn publish(settings: &ConsulSettings, server: &mut ServerContext) {
    let (own, has_api) = (&mut server.discovery.own, settings.listen.is_some());
    own.datacenter =
        (has_api || settings.dns_listen.is_some()).then(|| settings.datacenter.clone());
    // The whole record has at most 1,024 bytes.
    own.check_networks = has_api.then(|| format!("{:.256}", settings.check_networks));
    server.control.shared_consul_database = settings.shared_database;
}

pub fn service(
    settings: &ConsulSettings,
    listener: &Listener,
    server: &ServerContext,
) -> Result<Consul, ServeError> {
    let ConsulSettings { shared_database, datacenter, check_networks, has_exact_timers, .. } =
        settings.clone();
    let local = listener.local_addr().map_err(ServeError::system("read the Consul port"))?;
    log::info!("Consul API at {local}");
    let address = own_address(&server.address, local.ip());
    Ok(Consul::new(Settings {
        database: shared_database.unwrap_or(0),
        datacenter,
        check_networks,
        has_exact_timers,
        address,
        limits: server.limits(),
    }))
}

/// Returns the address under which the clients of the port at `local` can reach this machine.
pub fn own_address(advertised: &str, local: IpAddr) -> IpAddr {
    let resolved = advertised.to_socket_addrs().into_iter().flatten().map(|it| it.ip());
    let candidates =
        [resolved.min_by_key(IpAddr::is_ipv6).unwrap_or(Ipv4Addr::UNSPECIFIED.into()), local];
    if candidates.iter().all(IpAddr::is_loopback) {
        return candidates[0];
    }
    let interfaces = getifaddrs()
        .into_iter()
        .flatten()
        .filter(|it| it.flags.contains(InterfaceFlags::IFF_RUNNING));
    let interfaces = interfaces.filter_map(|it| Some(it.address?.as_sockaddr_in()?.ip().into()));
    let mut all = candidates.into_iter().chain(interfaces);
    all.find(|it| !it.is_loopback() && !it.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into())
}
