//! The addresses that a check may connect to: that of the client that has registered it, and those
//! in `--consul-check-networks`. Otherwise any client could use the server to reach other hosts.

use core::net::IpAddr;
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
        let (host, port) = probe.target.rsplit_once(':')?;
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

    /// Returns the address for a check from `source`, unless the host must be resolved.
    #[must_use]
    pub fn address(&self, source: IpAddr) -> Option<IpAddr> {
        if is_own_machine(&self.host) { Some(source) } else { self.host.parse().ok() }
    }
}
