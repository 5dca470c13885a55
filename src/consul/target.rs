//! The addresses that a check may connect to: that of the client that has registered it, and those
//! in `--consul-check-networks`. Otherwise any client could use the server to reach other hosts.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::fmt;
use std::str::FromStr;

use http::Uri;
use ipnet::IpNet;
use kvorum_state::consul::Probe;

/// The value of `--consul-check-networks`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

impl FromStr for Networks {
    type Err = String;

    fn from_str(text: &str) -> Result<Networks, String> {
        let parse =
            |word: &str| word.parse().ok().or_else(|| word.parse::<IpAddr>().ok().map(IpNet::from));
        let networks = text.split(',').map(str::trim).filter(|it| !it.is_empty()).map(parse);
        networks
            .collect::<Option<_>>()
            .map(Networks)
            .ok_or("a list of networks, such as 10.0.0.0/8,fd00::/8".into())
    }
}

/// Prints the same text for lists that cover the same addresses.
impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = Vec::from_iter(IpNet::aggregate(&self.0).iter().map(IpNet::to_string)).join(",");
        f.pad(if list.is_empty() { "none" } else { &list })
    }
}

impl Networks {
    /// Checks that a check from the client at `source` may connect to `target`.
    ///
    /// # Errors
    /// The refusal, with its remedy.
    pub fn permit(&self, source: IpAddr, target: IpAddr) -> Result<(), String> {
        let target = target.to_canonical();
        if target == source || self.0.iter().any(|network| network.contains(&target)) {
            return Ok(());
        }
        Err(format!(
            "a check registered from {source} may not connect to {target}; add its network to \
             --consul-check-networks"
        ))
    }

    /// Returns those addresses of a host that a check from `source` may connect to.
    ///
    /// # Errors
    /// The refusal of the first address, if all are refused.
    pub fn select(&self, source: IpAddr, mut all: Vec<IpAddr>) -> Result<Vec<IpAddr>, String> {
        let first = all.first().map_or(Ok(()), |it| self.permit(source, *it));
        all.retain(|it| self.permit(source, *it).is_ok());
        if all.is_empty() { first.map(|()| all) } else { Ok(all) }
    }
}

/// Whether a client means its own machine by a host.
#[must_use]
pub fn is_own_machine(host: &str) -> bool {
    matches!(host, "" | "127.0.0.1" | "::1" | "0.0.0.0" | "::")
        || host.eq_ignore_ascii_case("localhost")
}

/// The destination of a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The name or the IP address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The URL of an HTTP check.
    pub url: Option<Uri>,
}

impl Target {
    /// Parses the target of a probe.
    #[must_use]
    pub fn of(probe: &Probe) -> Option<Target> {
        if probe.is_http {
            return Target::of_url(&probe.target);
        }
        let address = match probe.is_grpc {
            true if probe.target.len() > crate::grpc::TARGET_BYTES_MAX => return None,
            true => probe.target.split('/').next()?,
            false => &probe.target,
        };
        let (host, port) = address.rsplit_once(':')?;
        Some(Target {
            host: host.trim_matches(['[', ']']).into(),
            port: port.parse().ok()?,
            url: None,
        })
    }

    /// Parses an HTTP or HTTPS URL.
    #[must_use]
    pub fn of_url(url: &str) -> Option<Target> {
        let url: Uri = url.parse().ok()?;
        let (host, authority) = (url.host()?, url.authority()?.as_str());
        let default =
            [("http", 80), ("https", 443)].into_iter().find(|it| url.scheme_str() == Some(it.0))?.1;
        let port = url.port_u16().or(authority.ends_with(host).then_some(default))?;
        Some(Target { host: host.trim_matches(['[', ']']).into(), port, url: Some(url) })
    }

    /// Returns the addresses on the client's own machine, if the host means that machine.
    #[must_use]
    pub fn loopback(&self) -> Option<Vec<IpAddr>> {
        let (v4, v6) = (Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into());
        is_own_machine(&self.host).then(|| match self.host.parse() {
            Ok(IpAddr::V4(_)) => vec![v4],
            Ok(IpAddr::V6(_)) => vec![v6],
            Err(_) => vec![v4, v6],
        })
    }

    /// Returns the address for a check from `source`, unless the host must be resolved.
    #[must_use]
    pub fn address(&self, source: IpAddr) -> Option<IpAddr> {
        if is_own_machine(&self.host) { Some(source) } else { self.host.parse().ok() }
    }
}
