//! Parsers for setting values. Each error describes the accepted values, and completes the sentence
//! "'x' is not ...".

use std::path::PathBuf;
use std::time::Duration;

use kvorum_bucket::Address;
use kvorum_commands::EvictionPolicy;
use kvorum_protocol::cluster_version::{ACCEPTED_MIN, NEWEST, RELEASES};
use kvorum_protocol::limits::ADDRESS_BYTES_MAX;
use kvorum_protocol::{Member, NodeId, Notices, Quorum, Role, size};
use log::LevelFilter;

use super::{
    FollowerWrites, Fsync, LogFormat, READ_LEASE_MAX, READ_LEASE_MIN, RESIDENT_BYTES_MIN, TlsMode,
};

pub(super) fn node_id(word: &str) -> Result<NodeId, String> {
    match word.parse() {
        Ok(id @ 1..) => Ok(NodeId(id)),
        _ if word == "ordinal" => id_of_host(&rustix::system::uname().nodename().to_string_lossy()),
        _ => Err("a node id, a number from 1 to 65535".into()),
    }
}

/// Returns the id of a host such as `kvorum-0`. A StatefulSet counts from 0, and ids count from 1.
pub(super) fn id_of_host(host: &str) -> Result<NodeId, String> {
    let name = host.split('.').next().unwrap_or_default();
    let ordinal = name.rsplit_once('-').and_then(|(_, ordinal)| ordinal.parse::<u16>().ok());
    ordinal.and_then(|ordinal| ordinal.checked_add(1)).map(NodeId).ok_or_else(|| {
        format!(
            "usable on the host '{}': its name must end in a hyphen and a number from 0 to 65534, \
             such as kvorum-0",
            host.escape_debug()
        )
    })
}

/// A number from 1 to `max`.
pub(super) fn number(word: &str, max: u64) -> Result<u64, String> {
    match word.parse() {
        Ok(number) if (1..=max).contains(&number) => Ok(number),
        _ => Err(format!("a number from 1 to {max}")),
    }
}

pub(super) fn held_version(word: &str) -> Result<Option<u16>, String> {
    let versions = ACCEPTED_MIN..=NEWEST;
    match word.parse() {
        Ok(version) if versions.contains(&version) => Ok(Some(version)),
        _ if word == "none" => Ok(None),
        _ => {
            let releases = RELEASES.iter().filter(|(_, it)| versions.contains(it));
            let releases = releases.map(|(release, it)| format!("{it} for {release}"));
            let releases = releases.collect::<Vec<_>>().join(", ");
            Err(format!("'none' or a cluster version from {ACCEPTED_MIN} to {NEWEST}: {releases}"))
        }
    }
}

/// Parses `--resident-max`.
///
/// # Errors
/// A description of the valid values.
pub fn resident_max(word: &str) -> Result<usize, String> {
    let bytes = size(word, u64::MAX).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.filter(|bytes| *bytes >= RESIDENT_BYTES_MIN).ok_or(
        "a size of at least 16mb and below 16 EiB, in whole units, such as 1536mb or 4GiB".into(),
    )
}

pub(super) fn read_lease(word: &str) -> Result<Option<Duration>, String> {
    match word.parse().map(Duration::from_millis) {
        Ok(Duration::ZERO) => Ok(None),
        Ok(lease) if (READ_LEASE_MIN..=READ_LEASE_MAX).contains(&lease) => Ok(Some(lease)),
        _ => Err("0 or a plain number of milliseconds from 30 to 2000".into()),
    }
}

/// A boolean, or `None` for `auto`.
pub(super) fn boolean_or_auto(word: &str) -> Result<Option<bool>, String> {
    match word {
        "auto" => Ok(None),
        _ => boolean(word).map(Some).map_err(|_| "auto, true or false".into()),
    }
}

/// Whether the reported role is `master`.
pub(super) fn report_role(word: &str, writes: FollowerWrites) -> Result<bool, String> {
    match word.to_ascii_lowercase().as_str() {
        "master" if writes == FollowerWrites::Redirect => {
            Err("possible with --follower-writes redirect; use 'actual'".into())
        }
        "master" => Ok(true),
        "actual" => Ok(false),
        _ => Err("'actual' or 'master'".into()),
    }
}

/// A size in bytes from 1 to `max`, with or without a unit.
pub(super) fn size(word: &str, max: u64) -> Result<u64, String> {
    let accepted = || match max {
        u64::MAX => "a size in bytes, such as 536870912, 512mb or 4GiB".to_owned(),
        _ => format!("a size from 1 to {max} bytes, such as 1024, 64kb or 1MiB"),
    };
    size::parse(word).filter(|bytes| (1..=max).contains(bytes)).ok_or_else(accepted)
}

pub(super) fn fsync(word: &str) -> Result<Fsync, String> {
    match word.to_ascii_lowercase().as_str() {
        "always" => Ok(Fsync::Always),
        "replicated" => Ok(Fsync::REPLICATED),
        "never" => Ok(Fsync::Never),
        _ => number(word, super::TIMEOUT_MS_MAX)
            .map(Fsync::EveryMs)
            .map_err(|_| "'always', 'replicated', 'never' or milliseconds, such as 1000".into()),
    }
}

pub(super) fn busy_poll_us(word: &str) -> Result<u64, String> {
    // The cost of a wakeup is negligible compared with any longer wait.
    const MAX: u64 = 1000;
    let us = word.parse().ok().filter(|us| *us <= MAX);
    us.ok_or_else(|| format!("a number of microseconds from 0 to {MAX}"))
}

/// Parses `0` or a number with a unit, and returns milliseconds.
fn duration_ms(word: &str) -> Option<u64> {
    if word == "0" { Some(0) } else { kvorum_protocol::duration::parse_ms(word) }
}

pub(super) fn delay_ms(word: &str) -> Result<u64, String> {
    duration_ms(word)
        .filter(|ms| *ms <= super::TIMEOUT_MS_MAX)
        .ok_or_else(|| "a duration of at most a day with a unit, such as 500ms or 10s".into())
}

pub(super) fn retention(word: &str) -> Result<Duration, String> {
    const ACCEPTED_MS: std::ops::RangeInclusive<u64> = 1000..=3650 * 86_400_000;
    duration_ms(word)
        .filter(|ms| ACCEPTED_MS.contains(ms))
        .map(Duration::from_millis)
        .ok_or_else(|| "a duration from 1s to 3650d with a unit, such as 10m, 12h or 30d".into())
}

pub(super) fn retention_or_off(word: &str) -> Result<Option<Duration>, String> {
    match word {
        // etcd switches automatic compaction off with 0.
        "off" | "0" => Ok(None),
        "auto" => Ok(Some(Duration::MAX)),
        _ => retention(word).map(Some).map_err(|accepted| format!("'auto', 'off' or {accepted}")),
    }
}

pub(super) fn file_mode(word: &str) -> Result<u32, String> {
    match u32::from_str_radix(word, 8) {
        Ok(mode @ 1..=0o777) => Ok(mode),
        _ => Err("permissions in octal, such as 600 or 660".into()),
    }
}

/// Parses a name. Tables and Sentinel's events separate their fields with spaces, and INFO with
/// commas.
///
/// # Errors
/// Describes a valid name.
pub fn name(word: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && byte != b',';
    if (1..=255).contains(&word.len()) && word.bytes().all(is_allowed) {
        return Ok(word.to_owned());
    }
    Err("a name of 1 to 255 ASCII characters without spaces and commas".into())
}

pub(super) fn evict(word: &str) -> Result<EvictionPolicy, String> {
    let names = EvictionPolicy::ALL.map(EvictionPolicy::name);
    EvictionPolicy::parse(word).ok_or_else(|| format!("one of {}", names.join(", ")))
}

pub(super) fn follower_writes(word: &str) -> Result<FollowerWrites, String> {
    match word.to_ascii_lowercase().as_str() {
        "forward" => Ok(FollowerWrites::Forward),
        "redirect" => Ok(FollowerWrites::Redirect),
        _ => Err("'forward' or 'redirect'".into()),
    }
}

pub(super) fn is_tls13(word: &str) -> Result<bool, String> {
    match word {
        "1.2" => Ok(false),
        "1.3" => Ok(true),
        _ => Err("'1.2' or '1.3'".into()),
    }
}

pub(super) fn log_format(word: &str) -> Result<LogFormat, String> {
    match word.to_ascii_lowercase().as_str() {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("'text' or 'json'".into()),
    }
}

pub(super) fn log_level(word: &str) -> Result<LevelFilter, String> {
    match word.parse() {
        Ok(level) if level != LevelFilter::Off => Ok(level),
        _ => Err("'error', 'warn', 'info', 'debug' or 'trace'".into()),
    }
}

pub(super) fn tls_mode(word: &str) -> Result<TlsMode, String> {
    match word.to_ascii_lowercase().as_str() {
        "off" => Ok(TlsMode::Off),
        "optional" => Ok(TlsMode::Optional),
        "required" => Ok(TlsMode::Required),
        _ => Err("'off', 'optional' or 'required'".into()),
    }
}

pub(super) fn notices(word: &str) -> Result<Notices, String> {
    Notices::read(word.as_bytes())
        .ok_or_else(|| "a combination of the letters 'Ag$lshzxeKEtmdna'".into())
}

pub(super) fn write_quorum(word: &str) -> Result<Quorum, String> {
    word.parse().map_err(|_| "'majority', 'all' or a positive number of voters".into())
}

/// R = all would let one dead voter stop every read, and adds nothing to what a majority sees.
pub(super) fn read_quorum(word: &str) -> Result<Quorum, String> {
    match word.parse() {
        Ok(quorum @ (Quorum::Majority | Quorum::Count(_))) => Ok(quorum),
        _ => Err("'majority' or a positive number of voters".into()),
    }
}

pub(super) fn directory(word: &str) -> Result<PathBuf, String> {
    if word.is_empty() { Err("a directory".into()) } else { Ok(word.into()) }
}

pub(super) fn archive(word: &str) -> Result<PathBuf, String> {
    let path = directory(word)?;
    if Address::parse(&path)?.is_none() && word.contains("://") {
        return Err("a directory or s3://BUCKET/PREFIX; name a server in AWS_ENDPOINT_URL".into());
    }
    Ok(path)
}

pub(super) fn archive_interval(word: &str) -> Result<Duration, String> {
    let ms = duration_ms(word).filter(|ms| (100..=600_000).contains(ms));
    ms.map(Duration::from_millis).ok_or_else(|| "a duration from 100ms to 10m, such as 3s".into())
}

pub(super) fn file(word: &str) -> Result<PathBuf, String> {
    if word.is_empty() { Err("a file".into()) } else { Ok(word.into()) }
}

pub(super) fn boolean(word: &str) -> Result<bool, String> {
    word.parse().map_err(|_| "'true' or 'false'".into())
}

/// `HOST:PORT`; the port may be 0.
pub(super) fn address(word: &str) -> Result<String, String> {
    split_address(word)
        .map(|_| word.to_owned())
        .ok_or_else(|| "HOST:PORT, such as 127.0.0.1:6379 or [::1]:6379".into())
}

/// Parses a `HOST:PORT` to advertise. Rejects port 0 and wildcard hosts, which would make each
/// caller connect to itself.
pub(super) fn reachable_address(word: &str) -> Result<String, String> {
    match split_address(word) {
        Some((_, 1..)) if word.len() <= ADDRESS_BYTES_MAX && !is_wildcard(word) => {
            Ok(word.to_owned())
        }
        _ => Err("a HOST:PORT that other machines can connect to, such as db1.example:6379".into()),
    }
}

/// Returns whether an address is a wildcard, such as `0.0.0.0:6379` or `[::]:6379`, which can be
/// listened on but not advertised.
#[must_use]
pub fn is_wildcard(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(host) => {
            host.parse::<std::net::Ipv6Addr>().is_ok_and(|ip| ip.to_canonical().is_unspecified())
        }
        // The resolver takes `0` for 0.0.0.0, too.
        None => !host.is_empty() && host.bytes().all(|byte| b"0.".contains(&byte)),
    }
}

/// `ID=CLIENT/PEER`. Others must find the node there, so no port is 0; a node that is alone needs
/// no peer address.
pub(super) fn member(word: &str, role: Role) -> Result<Member, String> {
    let reachable = |address: &String| split_address(address).is_some_and(|(_, port)| port != 0);
    match Member::parse(word, role) {
        Ok(member)
            if reachable(&member.client) && (member.peer.is_empty() || reachable(&member.peer)) =>
        {
            Ok(member)
        }
        _ => Err("ID=CLIENT/PEER, such as 1=127.0.0.1:6381/127.0.0.1:7381".into()),
    }
}

/// Returns whether this is a non-loopback IP address. Host names are checked later.
pub(super) fn is_open(address: &str) -> bool {
    address.parse().is_ok_and(|address: std::net::SocketAddr| !address.ip().is_loopback())
}

/// Splits an address into host and port. An IPv6 address must be in brackets.
fn split_address(word: &str) -> Option<(&str, u16)> {
    let (host, port) = word.rsplit_once(':')?;
    let port = port.bytes().all(|byte| byte.is_ascii_digit()).then(|| port.parse().ok())??;
    let valid = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            let of_a_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
            !host.is_empty() && host.bytes().all(of_a_name)
        }
    };
    valid.then_some((host, port))
}
