//! Converts the addresses, ports, TLS settings and Unix socket.

use std::net::IpAddr;

use super::Conversion;
use super::source::{ConvertError, Directive, Directives};
use super::users::{Anonymous, PASSWORD_FILE};

const PORT_DEFAULT: u16 = 6379;

const LOOPBACK: &str = "127.0.0.1";

/// The file that the operator fills if Redis reads its CAs from a directory.
const CA_FILE: &str = "/etc/kvorum/ca.crt";

/// The TLS directives that [`convert_tls`] reads.
pub(super) const TLS_DIRECTIVES: &str = "tls-cert-file tls-key-file tls-key-file-pass \
    tls-ca-cert-file tls-ca-cert-dir tls-auth-clients tls-auth-clients-user tls-protocols";

/// One address of `bind`.
#[derive(Clone, PartialEq, Eq)]
struct Host {
    /// An IP address without brackets, or a name.
    name: String,
    /// Whether Redis starts without this address, as a leading `-` allows.
    is_optional: bool,
}

/// Converts the listeners.
pub(super) fn convert(
    directives: &mut Directives,
    anonymous: Anonymous,
    conversion: &mut Conversion,
) -> Result<(), ConvertError> {
    let is_open = anonymous != Anonymous::Refused;
    let plain_port = take_port(directives, "port")?.map_or(PORT_DEFAULT, |(port, _)| port);
    let tls_port = take_port(directives, "tls-port")?.filter(|(port, _)| *port != 0);
    let port = tls_port.as_ref().map_or(plain_port, |(port, _)| *port);
    let bind = directives.take("bind");
    let subject = bind.as_ref().map_or_else(|| "bind".to_owned(), ToString::to_string);
    let mut hosts = bind.as_ref().map_or_else(|| Ok(Host::default_list()), Host::list)?;
    let protected_mode = directives.take("protected-mode").map(|it| it.switch()).transpose()?;

    if port == 0 || hosts.is_empty() {
        let mut note = "Redis has no TCP port, but kvorum always listens on one".to_owned();
        if is_open {
            conversion.set("password_file", PASSWORD_FILE);
            note += &format!(
                "; to keep other local users out, all clients need the password that you write to \
                 {PASSWORD_FILE}"
            );
        }
        conversion.differs("port", note);
        hosts = vec![Host::new(LOOPBACK)];
    } else if protected_mode == Some(false) && anonymous == Anonymous::Restricted {
        conversion.differs(
            "protected-mode",
            "it stays on, because only the ACL commands restrict the user `default`; set \
             protected_mode = false after them",
        );
    } else if protected_mode == Some(false) && anonymous == Anonymous::Unrestricted {
        conversion.set("protected_mode", false);
    } else if is_open && !hosts.iter().all(Host::is_loopback) {
        // Unlike Redis's protected mode, kvorum's admits the other users from any host.
        conversion.differs(
            "protected-mode",
            "without a password, Redis serves only loopback clients, so kvorum listens only on \
             loopback; for other hosts, set `password_file` and change `listen`",
        );
        hosts = vec![Host::new(LOOPBACK)];
    }

    let port = if port == 0 { PORT_DEFAULT } else { port };
    let listen = convert_hosts(hosts, port, &subject, conversion);
    if let Some(cluster) = directives.take("cluster-enabled")
        && cluster.switch()?
    {
        conversion.set("cluster_listen", listen);
        conversion.differs(
            &cluster,
            "cluster clients see one shard with all slots, so each node must hold all the data",
        );
    }
    convert_unix_socket(directives, conversion)?;
    let Some((_, tls_port)) = tls_port else {
        for name in TLS_DIRECTIVES.split(' ') {
            directives.take(name).inspect(|it| conversion.omits(it, "TLS is off without tls-port"));
        }
        return Ok(());
    };
    if plain_port != 0 {
        let note = format!(
            "the plaintext port {plain_port} is not opened, because `tls` applies to all ports; \
             with tls = \"optional\", each port also accepts plaintext"
        );
        conversion.differs(&tls_port, note);
    }
    convert_tls(directives, &tls_port, conversion)
}

fn take_port(
    directives: &mut Directives,
    name: &str,
) -> Result<Option<(u16, Directive)>, ConvertError> {
    let Some(directive) = directives.take(name) else { return Ok(None) };
    Ok(Some((directive.parse("a port from 0 to 65535", |word| word.parse().ok())?, directive)))
}

/// Sets `listen`, and `resp_listen` for a second address. Returns the value of `listen`.
fn convert_hosts(
    mut hosts: Vec<Host>,
    port: u16,
    subject: &str,
    conversion: &mut Conversion,
) -> String {
    let has = |name: &str| hosts.iter().any(|host| host.name == name);
    if has("::") {
        let is_required = hosts.iter().any(|host| host.name == "::" && !host.is_optional);
        if has("0.0.0.0") && !is_required {
            let note = format!("set listen = \"[::]:{port}\" to accept IPv6 too");
            conversion.differs(subject, note);
            hosts = vec![Host::new("0.0.0.0")];
        } else if has("0.0.0.0") {
            hosts = vec![Host::new("::")];
        } else {
            let note = format!(
                "kvorum's wildcard for IPv6 also accepts IPv4, so it is replaced by loopback; set \
                 listen = \"[::]:{port}\" to accept both, or name an address"
            );
            conversion.differs(subject, note);
            hosts.retain(|host| host.name != "::" && host.name != "::1");
            hosts.push(Host::new("::1"));
        }
    } else if has(LOOPBACK) && has("::1") {
        // The server listens on every address of this name.
        hosts.retain(|host| ![LOOPBACK, "::1"].contains(&&*host.name));
        hosts.push(Host::new("localhost"));
    }
    // The first address is advertised, and the server does not start if it is unavailable.
    hosts.sort_by_key(|host| (host.is_optional, host.is_loopback()));
    hosts.dedup_by(|one, other| one.name == other.name);
    let listen = hosts[0].address(port);
    conversion.set("listen", listen.clone());
    for (at, host) in hosts.iter().enumerate().skip(1) {
        let address = host.address(port);
        if at == 1 && !host.is_optional && !hosts[..2].iter().any(|host| host.name == "0.0.0.0") {
            conversion.set("resp_listen", address.clone());
            let note =
                format!("{address} serves only Redis clients; `kvorum` commands need {listen}");
            conversion.differs(subject, note);
        } else {
            let note = format!("kvorum has one client address, so {address} is omitted");
            conversion.differs(subject, note);
        }
    }
    listen
}

fn convert_unix_socket(
    directives: &mut Directives,
    conversion: &mut Conversion,
) -> Result<(), ConvertError> {
    let permissions = directives.take("unixsocketperm");
    let Some(socket) = directives.take_set("unixsocket") else {
        permissions.inspect(|it| conversion.omits(it, "there is no unixsocket"));
        return Ok(());
    };
    let path = directives.path(&socket)?;
    if !path.starts_with("/run/kvorum/") {
        conversion.differs(&socket, "the packaged service can create it only in /run/kvorum");
    }
    conversion.set("unix_socket", path);
    if let Some(permissions) = permissions {
        let octal = |word: &str| u32::from_str_radix(word, 8).ok().filter(|mode| *mode <= 0o777);
        // With 0, Redis leaves the mode to the umask.
        if let mode @ 1.. = permissions.parse("permissions in octal, such as 770", octal)? {
            conversion.set("unix_socket_mode", format!("{mode:o}"));
        }
    }
    Ok(())
}

fn convert_tls(
    directives: &mut Directives,
    port: &Directive,
    conversion: &mut Conversion,
) -> Result<(), ConvertError> {
    conversion.set("tls", "required");
    for (name, setting) in [("tls-cert-file", "tls_cert_file"), ("tls-key-file", "tls_key_file")] {
        let file =
            directives.take_set(name).ok_or_else(|| port.error(format!("set {name} too")))?;
        conversion.set(setting, directives.path(&file)?);
    }
    if let Some(password) = directives.take_set("tls-key-file-pass") {
        conversion.differs(&password, "decrypt the key with `openssl pkey -in KEY -out KEY.pem`");
    }
    if let Some(protocols) = directives.take_set("tls-protocols") {
        convert_tls_versions(&protocols, conversion)?;
    }
    let [file, directory, by_name] =
        ["tls-ca-cert-file", "tls-ca-cert-dir", "tls-auth-clients-user"]
            .map(|name| directives.take_set(name));
    let choices = [("yes", Some(true)), ("optional", Some(false)), ("no", None)];
    let clients = directives.take("tls-auth-clients");
    let Some(is_required) = clients.map_or(Ok(Some(true)), |it| it.choice(&choices))? else {
        for directive in [file, directory, by_name].iter().flatten() {
            conversion.omits(directive, "clients present no certificates");
        }
        return Ok(());
    };
    let authority = match (&file, &directory) {
        (_, Some(directory)) => {
            let note =
                format!("kvorum reads one file; concatenate all CA certificates in {CA_FILE}");
            conversion.differs(directory, note);
            directory
        }
        (Some(file), None) => file,
        (None, None) => return Err(port.error("set tls-ca-cert-file, or tls-auth-clients no")),
    };
    let path = if directory.is_some() { CA_FILE.to_owned() } else { directives.path(authority)? };
    conversion.set("tls_ca_cert_file", path);
    if is_required {
        conversion.set("tls_require_client_cert", true);
    }
    if !by_name.is_some_and(|it| it.bytes().is_ok_and(|field| field.eq_ignore_ascii_case(b"cn"))) {
        conversion.set("tls_cert_login", false);
    }
    Ok(())
}

fn convert_tls_versions(
    protocols: &Directive,
    conversion: &mut Conversion,
) -> Result<(), ConvertError> {
    let text = protocols.text()?.to_ascii_lowercase();
    let listed = Vec::from_iter(text.split_ascii_whitespace());
    if !listed.iter().all(|it| ["tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"].contains(it)) {
        return Err(protocols.error("expected some of TLSv1, TLSv1.1, TLSv1.2 and TLSv1.3"));
    }
    if !listed.contains(&"tlsv1.2") {
        conversion.set("tls_min_version", "1.3");
    }
    if !listed.contains(&"tlsv1.3") || listed.iter().any(|it| *it < "tlsv1.2") {
        conversion.differs(protocols, "kvorum always accepts TLS 1.3, and never TLS 1.0 or 1.1");
    }
    Ok(())
}

impl Host {
    fn new(name: &str) -> Host {
        Host { name: name.to_owned(), is_optional: false }
    }

    /// Returns the hosts of `bind * -::*`, which is Redis's default.
    fn default_list() -> Vec<Host> {
        vec![Host::new("0.0.0.0"), Host { is_optional: true, ..Host::new("::") }]
    }

    /// Parses `bind`. One quoted argument may hold several addresses, or none.
    fn list(bind: &Directive) -> Result<Vec<Host>, ConvertError> {
        let invalid = || bind.error("expected IP addresses or host names, without ports");
        let words = String::from_utf8(bind.arguments.join(&b' ')).map_err(|_| invalid())?;
        let hosts: Option<_> = words.split_ascii_whitespace().map(Host::parse).collect();
        hosts.filter(|_| !bind.arguments.is_empty()).ok_or_else(invalid)
    }

    fn parse(word: &str) -> Option<Host> {
        let is_in_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let name = match word.strip_prefix('-').unwrap_or(word) {
            "*" | "0" => "0.0.0.0".to_owned(),
            "::*" => "::".to_owned(),
            name => match name.parse::<IpAddr>() {
                Ok(address) => address.to_string(),
                Err(_) if !name.is_empty() && name.bytes().all(is_in_name) => name.to_lowercase(),
                Err(_) => return None,
            },
        };
        Some(Host { name, is_optional: word.starts_with('-') })
    }

    fn is_loopback(&self) -> bool {
        self.name == "localhost" || self.name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    fn address(&self, port: u16) -> String {
        let Host { name, .. } = self;
        if name.contains(':') { format!("[{name}]:{port}") } else { format!("{name}:{port}") }
    }
}
