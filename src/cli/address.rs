//! Parses `--servers`: a comma-separated list of addresses, socket paths and `redis://` URLs.
//!
//! An error never quotes the input, which may contain a password.

use kvorum_config::LISTEN_DEFAULT;
use kvorum_protocol::limits::DATABASES;
use percent_encoding::percent_decode_str;

const SCHEMES: [(&str, bool); 2] = [("redis://", false), ("rediss://", true)];

const EXPECTED: &str =
    "expected HOST:PORT, HOST, PORT, /PATH or redis[s]://[USER:PASSWORD@]HOST[:PORT]";

/// The connection settings that a URL contains.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct UrlSettings {
    pub has_tls: bool,
    pub user: Option<String>,
    pub password: Option<String>,
    pub database: Option<u8>,
}

impl std::fmt::Debug for UrlSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let UrlSettings { has_tls, user, .. } = self;
        write!(f, "UrlSettings {{ has_tls: {has_tls}, user: {user:?}, .. }}")
    }
}

/// Returns the servers as `HOST:PORT` or paths, and the settings of the URLs. `port` is the value
/// of `-p`.
pub(super) fn parse_servers(
    list: &str,
    port: Option<u16>,
) -> Result<(Vec<String>, UrlSettings), &'static str> {
    let (mut servers, mut settings) = (Vec::new(), None::<UrlSettings>);
    for group in split_before_urls(list) {
        let addresses = match scheme(group) {
            Some((rest, has_tls)) => {
                let (addresses, parsed) = parse_url(rest, has_tls)?;
                let first = settings.get_or_insert_with(|| parsed.clone());
                let is_same = first.database.unwrap_or(0) == parsed.database.unwrap_or(0);
                if !is_same || *first != (UrlSettings { database: first.database, ..parsed }) {
                    return Err("all URLs must have the same scheme, user, password and database");
                }
                addresses
            }
            None if group.split(',').any(is_malformed) => return Err(EXPECTED),
            None => group,
        };
        for address in addresses.split(',') {
            servers.push(parse_address(address.trim(), port)?);
        }
    }
    Ok((servers, settings.unwrap_or_default()))
}

/// Whether a list element that is not a `redis://` URL is neither an address nor a path.
fn is_malformed(address: &str) -> bool {
    address.is_empty() || address.contains(['@', '/']) && socket_path(address.trim()).is_none()
}

/// Returns the path if `address` names a Unix domain socket: `/PATH`, `./PATH` or `unix:///PATH`.
fn socket_path(address: &str) -> Option<&str> {
    let path = address.strip_prefix("unix://").unwrap_or(address);
    ["/", "./", "../"].iter().any(|start| path.starts_with(start)).then_some(path)
}

/// Splits only at commas that precede a URL, because a password may contain commas.
fn split_before_urls(list: &str) -> Vec<&str> {
    let (mut groups, mut start) = (Vec::new(), 0);
    for (comma, _) in list.match_indices(',').filter(|(at, _)| scheme(&list[at + 1..]).is_some()) {
        groups.push(&list[start..comma]);
        start = comma + 1;
    }
    groups.push(&list[start..]);
    groups
}

/// Returns the text after the scheme, and whether the scheme selects TLS.
fn scheme(url: &str) -> Option<(&str, bool)> {
    SCHEMES.into_iter().find_map(|(scheme, has_tls)| {
        let (start, rest) = url.trim_start().split_at_checked(scheme.len())?;
        start.eq_ignore_ascii_case(scheme).then_some((rest, has_tls))
    })
}

/// Parses the text after the scheme, and returns its addresses.
fn parse_url(url: &str, has_tls: bool) -> Result<(&str, UrlSettings), &'static str> {
    let (credentials, rest) = url.rsplit_once('@').unwrap_or(("", url));
    // As in redis-cli, a single word is the password.
    let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
    if rest.contains(['?', '#']) {
        return Err("a URL cannot have parameters; use flags instead");
    }
    let (addresses, database) = rest.split_once('/').unwrap_or((rest, ""));
    let database = (!database.is_empty()).then(|| parse_database(database)).transpose()?;
    let decode = |text: &str| (!text.is_empty()).then(|| percent_decode(text)).transpose();
    let (user, password) = (decode(user)?, decode(password)?);
    Ok((addresses, UrlSettings { has_tls, user, password, database }))
}

pub(super) fn parse_database(number: &str) -> Result<u8, &'static str> {
    let database = number.parse().ok().filter(|database| *database < DATABASES);
    database.ok_or("the database must be a number from 0 to 15")
}

fn percent_decode(text: &str) -> Result<String, &'static str> {
    const INVALID: &str = "invalid percent-encoding in the user or password; write % as %25";
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return Err(INVALID);
    }
    percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| INVALID)
}

/// Completes an address to `HOST:PORT`, unless it is a path.
fn parse_address(address: &str, port_flag: Option<u16>) -> Result<String, &'static str> {
    if let Some(path) = socket_path(address) {
        return Ok(path.to_owned());
    }
    let (host_default, port_default) = LISTEN_DEFAULT.rsplit_once(':').expect("HOST:PORT");
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    let bracketed;
    let (host, port) = match address.rsplit_once(':') {
        None if is_number(address) => ("", Some(address)),
        None => (address, None),
        Some(_) if address.ends_with(']') => (address, None),
        Some((host, _)) if host.contains(':') && !host.ends_with(']') => {
            bracketed = format!("[{address}]");
            (&*bracketed, None)
        }
        Some((host, port)) => (host, Some(port)),
    };
    // The resolver would take a number for an IPv4 address: 6379 is 0.0.24.235.
    if is_number(host) && host != "0" {
        return Err(EXPECTED);
    }
    let port = match (port.map(str::parse::<u16>), port_flag) {
        (Some(Err(_) | Ok(0)), _) => return Err("the port must be a number from 1 to 65535"),
        (Some(Ok(port)), Some(flag)) if port != flag => return Err("the port differs from -p"),
        (Some(Ok(port)), _) | (None, Some(port)) => port.to_string(),
        (None, None) => port_default.to_owned(),
    };
    Ok(format!("{}:{port}", if host.is_empty() { host_default } else { host }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(list: &str, port: Option<u16>) -> Result<String, &'static str> {
        parse_servers(list, port).map(|(servers, _)| servers.join(","))
    }

    #[test]
    fn the_host_or_the_port_may_be_omitted() {
        for (list, expected) in [
            ("6379", "127.0.0.1:6379"),
            ("6381,:6382", "127.0.0.1:6381,127.0.0.1:6382"),
            ("db.example", "db.example:6379"),
            ("::1", "[::1]:6379"),
            ("[::1]", "[::1]:6379"),
            ("[::1]:7000, a:1", "[::1]:7000,a:1"),
            ("/run/k.sock, ./k,unix:///k,a", "/run/k.sock,./k,/k,a:6379"),
            ("redis://", "127.0.0.1:6379"),
            ("redis://a/0", "a:6379"),
            ("a:1,REDIS://u:p,q@b:2,c:3,redis://u:p,q@[::1]:4/", "a:1,b:2,c:3,[::1]:4"),
        ] {
            assert_eq!(servers(list, None).as_deref(), Ok(expected));
        }
        assert_eq!(servers("a,b:7000", Some(7000)).as_deref(), Ok("a:7000,b:7000"));
        assert!(servers("a:1", Some(7000)).is_err());
    }

    #[test]
    fn a_url_has_a_user_a_password_and_tls() {
        for (url, has_tls, user, password) in [
            ("redis://a", false, None, None),
            ("rediss://ada:p%40ss:/@x@a:1", true, Some("ada"), Some("p@ss:/@x")),
            ("redis://:secret@a", false, None, Some("secret")),
            ("redis://secret@a", false, None, Some("secret")),
            ("redis://ada:@a", false, Some("ada"), None),
        ] {
            let (user, password) = (user.map(String::from), password.map(String::from));
            assert_eq!(
                parse_servers(url, None).unwrap().1,
                UrlSettings { has_tls, user, password, database: None }
            );
        }
    }

    #[test]
    fn invalid_servers_are_rejected() {
        let invalid = "0 70000 a:99999 a:0 a:b a: a,,b 6379:6379 http://a u:p@a a/b unix://a \
                       redis://a/16 redis://a?db=0 redis://:%zz@a redis://u:p redis://a,rediss://b";
        for list in invalid.split(' ').chain([""]) {
            assert!(servers(list, None).is_err(), "{list}");
        }
    }
}
