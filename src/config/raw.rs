//! The raw configuration, merged from the flags of `serve`, the environment and a TOML file, in
//! that order of precedence. Lists are replaced, not concatenated.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{ArgAction, Args as _};
use toml::de::{DeTable, DeValue};

use super::error::{ConfigError, Origin};

/// What a variable's name starts with.
const VARIABLE_PREFIX: &str = "KVORUM_";

/// Variables with the prefix that are not settings of `serve`: the first names the file, the next
/// two are there under `kvorum lock`, and the client commands read the others.
const OTHER_VARIABLES: [&str; 7] = [
    "KVORUM_CONFIG",
    "KVORUM_LOCK_NAME",
    "KVORUM_LOCK_TOKEN",
    "KVORUM_SERVERS",
    "KVORUM_USER",
    "KVORUM_PASSWORD",
    "KVORUM_TLS_SERVER_NAME",
];

/// The flags of `kvorum serve`, kept as words: one place parses them, whichever way they came.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ServeFlags {
    /// TOML file with these settings (names with `_`); also KVORUM_CONFIG
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// This node's id, 1 to 65535 [default: 1]
    #[arg(long, value_name = "N")]
    pub id: Option<String>,

    /// Directory of the log and snapshots; made if missing [default: kvorum-data]
    #[arg(long, value_name = "DIR")]
    pub data: Option<String>,

    /// Client port: binary, text and RESP [default: own member entry, else 127.0.0.1:6379]
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<String>,

    /// Peer port [default: own member entry]
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_listen: Option<String>,

    /// Where clients are told that this node is, when it is reached elsewhere than it listens,
    /// such as behind a mapped port [default: what is listened on]
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,

    /// The same for the other nodes and the peer port [default: what is listened on]
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_advertise: Option<String>,

    /// A port for RESP alone, inline commands from the first byte included [default: none]
    #[arg(long, value_name = "HOST:PORT")]
    pub resp_listen: Option<String>,

    /// Metrics, health and a page about this node, for browsers and Prometheus [default: none]
    #[arg(long, value_name = "HOST:PORT")]
    pub http_listen: Option<String>,

    /// A voter, such as 1=127.0.0.1:6381/127.0.0.1:7381; repeated, the same list on every node
    #[arg(long, value_name = "ID=CLIENT/PEER")]
    pub member: Vec<String>,

    /// A non-voting replica; repeated, the same list on every node
    #[arg(long, value_name = "ID=CLIENT/PEER")]
    pub learner: Vec<String>,

    /// Join a cluster that runs: some of its servers; `kvorum member add` names this node to it
    #[arg(long, value_name = "HOST:PORT,...")]
    pub join: Vec<String>,

    /// File with what the nodes of the cluster prove to each other; without it peers are served
    /// on loopback only
    #[arg(long, value_name = "FILE")]
    pub cluster_secret_file: Option<String>,

    /// This node's certificate, in PEM form, and behind it those that vouch for it
    #[arg(long, value_name = "FILE")]
    pub tls_cert_file: Option<String>,

    /// Its private key
    #[arg(long, value_name = "FILE")]
    pub tls_key_file: Option<String>,

    /// The authorities whose certificates this node believes
    #[arg(long, value_name = "FILE")]
    pub tls_ca_cert_file: Option<String>,

    /// TLS with the other nodes: off, required, or optional, which also goes on with those that
    /// have none yet [default: off]
    #[arg(long, value_name = "off|optional|required")]
    pub peer_tls: Option<String>,

    /// TLS on the client ports: off, required, or optional, which also serves clients without it
    /// [default: optional with a certificate, else off]
    #[arg(long, value_name = "off|optional|required")]
    pub tls: Option<String>,

    /// Whether clients that speak TLS have to show a certificate of --tls-ca-cert-file
    /// [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    pub tls_require_client_cert: Option<String>,

    /// Serve nobody who has not logged in [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    pub require_login: Option<String>,

    /// File with the password that the user `default` needs on this node; others are made with
    /// `kvorum user add`
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<String>,

    /// Give up what is damaged in the log, and let the cluster fill it again [default: false]
    ///
    /// As `kvorum repair` does, at every start, and without asking: what is cut off is gone from
    /// this node. Votes and acknowledgements are not forgotten; where they can not be told any
    /// more, the node refuses to start.
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    pub repair_from_peers: Option<String>,

    /// Print each message between this node and its peers [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    pub trace_peers: Option<String>,

    /// W, how many voters hold a write durably before it is acknowledged [default: majority]
    #[arg(long, value_name = "majority|all|N")]
    pub write_quorum: Option<String>,

    /// R, how many voters a read consults; 1 answers from local state [default: majority]
    #[arg(long, value_name = "majority|N")]
    pub read_quorum: Option<String>,

    /// How long a request may wait for W or R [default: 5000]
    #[arg(long, value_name = "MS")]
    pub quorum_timeout_ms: Option<String>,

    /// A write counts as durable after fdatasync; with fdatasync every MS ms; left to the system
    /// [default: always]
    #[arg(long, value_name = "always|MS|never")]
    pub fsync: Option<String>,

    /// While small writes follow each other closely, two threads look for work up to this long
    /// before they sleep: quicker writes for more CPU time
    /// [default: 500; 0 on one core or under a CPU quota]
    #[arg(long, value_name = "US")]
    pub busy_poll_us: Option<String>,

    /// How often an idle leader is heard [default: 50]
    #[arg(long, value_name = "MS")]
    pub heartbeat_ms: Option<String>,

    /// T, a follower that hears nothing stands for election after a random time in [T, 2T)
    /// [default: 300]
    #[arg(long, value_name = "MS")]
    pub election_timeout_ms: Option<String>,

    /// Longest key, at most 65535 [default: 65535]
    #[arg(long, value_name = "SIZE")]
    pub key_bytes_max: Option<String>,

    /// Longest value, at most 64mb [default: 8mb]
    #[arg(long, value_name = "SIZE")]
    pub value_bytes_max: Option<String>,

    /// How many client connections are served at once [default: 10000]
    #[arg(long, value_name = "N")]
    pub connections_max: Option<String>,

    /// Memory for replies that clients have not read yet, all together, such as 512mb or 4GiB
    /// [default: 1gb; less in a small container]
    #[arg(long, value_name = "SIZE")]
    pub client_output_max: Option<String>,

    /// Memory for keys and values, such as 512mb or 4GiB; writes beyond it are refused
    /// [default: none]
    #[arg(long, value_name = "SIZE")]
    pub memory_max: Option<String>,

    /// Which keys make room when the memory is full: none (writes are refused), ttl (those that end
    /// first), lru (not used for longest) or lfu (used least) [default: none]
    #[arg(long, value_name = "POLICY")]
    pub evict: Option<String>,

    /// Keyspace events to publish, in Redis's letters such as KEA, until CONFIG SET sets them for
    /// the cluster
    /// [default: none]
    #[arg(long, value_name = "LETTERS")]
    pub notify_keyspace_events: Option<String>,

    /// Memory for what the last writes did, for clients that watch keys and were away
    /// [default: 32mb; less in a small container]
    #[arg(long, value_name = "SIZE")]
    pub history_bytes: Option<String>,

    /// What is older is not kept for them, even if there is room [default: none]
    #[arg(long, value_name = "MS")]
    pub history_ms: Option<String>,

    /// A snapshot is taken when the log has grown by so much of what the keys weigh [default: 100]
    #[arg(long, value_name = "PERCENT")]
    pub snapshot_log_percent: Option<String>,

    /// But not before it has grown by this [default: a sixteenth of what the disk has free, at
    /// least 128mb and at most 512mb]
    #[arg(long, value_name = "SIZE")]
    pub snapshot_log_bytes_min: Option<String>,

    /// How the log on standard error is written: text for people, json for programs, an object a
    /// line [default: text]
    #[arg(long, value_name = "text|json")]
    pub log_format: Option<String>,

    /// What is logged: error, warn, info, debug or trace; RUST_LOG says the same for single
    /// modules, and beats this [default: info]
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,

    /// File that is told who changes what, who logs in and who is refused: a JSON object a line,
    /// opened again at SIGHUP [default: none]
    #[arg(long, value_name = "FILE")]
    pub audit_log_file: Option<String>,

    /// Whether that file is told who reads what, too [default: false]
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    pub audit_reads: Option<String>,

    /// How many client connections from one address are served at once [default: none]
    #[arg(long, value_name = "N")]
    pub connections_per_address_max: Option<String>,

    /// How many requests a second from one address are served; clients beyond it are slowed down
    /// [default: none]
    #[arg(long, value_name = "N")]
    pub requests_per_second_max: Option<String>,

    /// Memory for requests and replies of one address that wait for something [default: none]
    #[arg(long, value_name = "SIZE")]
    pub memory_per_address_max: Option<String>,

    /// How many client connections that have logged in as one user are served at once
    /// [default: none]
    #[arg(long, value_name = "N")]
    pub connections_per_user_max: Option<String>,

    /// How many requests a second of one user are served; clients beyond it are slowed down
    /// [default: none]
    #[arg(long, value_name = "N")]
    pub requests_per_second_per_user_max: Option<String>,

    /// Memory for requests and replies of one user that wait for something [default: none]
    #[arg(long, value_name = "SIZE")]
    pub memory_per_user_max: Option<String>,
}

impl ServeFlags {
    /// Each setting by its name in the file, with the words that were typed for it.
    fn words(&self) -> Vec<(&'static str, &[String])> {
        vec![
            ("id", self.id.as_slice()),
            ("data", self.data.as_slice()),
            ("listen", self.listen.as_slice()),
            ("peer_listen", self.peer_listen.as_slice()),
            ("advertise", self.advertise.as_slice()),
            ("peer_advertise", self.peer_advertise.as_slice()),
            ("resp_listen", self.resp_listen.as_slice()),
            ("http_listen", self.http_listen.as_slice()),
            ("member", &self.member),
            ("learner", &self.learner),
            ("join", &self.join),
            ("cluster_secret_file", self.cluster_secret_file.as_slice()),
            ("tls_cert_file", self.tls_cert_file.as_slice()),
            ("tls_key_file", self.tls_key_file.as_slice()),
            ("tls_ca_cert_file", self.tls_ca_cert_file.as_slice()),
            ("peer_tls", self.peer_tls.as_slice()),
            ("require_login", self.require_login.as_slice()),
            ("password_file", self.password_file.as_slice()),
            ("tls", self.tls.as_slice()),
            ("tls_require_client_cert", self.tls_require_client_cert.as_slice()),
            ("repair_from_peers", self.repair_from_peers.as_slice()),
            ("trace_peers", self.trace_peers.as_slice()),
            ("write_quorum", self.write_quorum.as_slice()),
            ("read_quorum", self.read_quorum.as_slice()),
            ("quorum_timeout_ms", self.quorum_timeout_ms.as_slice()),
            ("fsync", self.fsync.as_slice()),
            ("busy_poll_us", self.busy_poll_us.as_slice()),
            ("heartbeat_ms", self.heartbeat_ms.as_slice()),
            ("election_timeout_ms", self.election_timeout_ms.as_slice()),
            ("key_bytes_max", self.key_bytes_max.as_slice()),
            ("value_bytes_max", self.value_bytes_max.as_slice()),
            ("connections_max", self.connections_max.as_slice()),
            ("client_output_max", self.client_output_max.as_slice()),
            ("memory_max", self.memory_max.as_slice()),
            ("evict", self.evict.as_slice()),
            ("notify_keyspace_events", self.notify_keyspace_events.as_slice()),
            ("history_bytes", self.history_bytes.as_slice()),
            ("history_ms", self.history_ms.as_slice()),
            ("snapshot_log_percent", self.snapshot_log_percent.as_slice()),
            ("snapshot_log_bytes_min", self.snapshot_log_bytes_min.as_slice()),
            ("log_format", self.log_format.as_slice()),
            ("log_level", self.log_level.as_slice()),
            ("audit_log_file", self.audit_log_file.as_slice()),
            ("audit_reads", self.audit_reads.as_slice()),
            ("connections_per_address_max", self.connections_per_address_max.as_slice()),
            ("requests_per_second_max", self.requests_per_second_max.as_slice()),
            ("memory_per_address_max", self.memory_per_address_max.as_slice()),
            ("connections_per_user_max", self.connections_per_user_max.as_slice()),
            ("requests_per_second_per_user_max", self.requests_per_second_per_user_max.as_slice()),
            ("memory_per_user_max", self.memory_per_user_max.as_slice()),
        ]
    }
}

/// The unparsed value and the origin of each setting.
#[derive(Clone, Debug, Default)]
pub struct RawConfig {
    given: BTreeMap<&'static str, Given>,
}

/// The unparsed values of one setting, all from the same origin.
#[derive(Clone, Debug)]
pub(super) struct Given {
    /// One word; any number for a list.
    words: Vec<String>,
    origin: Origin,
}

impl Given {
    pub(super) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Returns the text of a single-valued setting.
    pub(super) fn text(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    /// Parses a single-valued setting.
    pub(super) fn parse<T>(
        &self,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        self.parse_word(self.text(), parse)
    }

    /// The values of a list. A word may hold several, with commas between them.
    pub(super) fn parse_all<T>(
        &self,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, ConfigError> {
        let words = self.words.iter().flat_map(|words| words.split(','));
        words.map(|word| self.parse_word(word.trim(), &parse)).collect()
    }

    fn parse_word<T>(
        &self,
        word: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        parse(word).map_err(|accepted| ConfigError::Value {
            origin: self.origin.clone(),
            value: word.to_owned(),
            accepted,
        })
    }
}

impl RawConfig {
    /// Merges the flags, the variables of the environment, and the file that `--config` or
    /// `KVORUM_CONFIG` names.
    ///
    /// # Errors
    /// A file that can not be read or is not TOML, a name that no setting has, a value that is no
    /// text.
    pub fn gather(
        flags: &ServeFlags,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<RawConfig, ConfigError> {
        let mut raw = RawConfig::default();
        let mut config = flags.config.clone();
        for (key, words) in flags.words() {
            if !words.is_empty() {
                raw.give(key, words.to_vec(), Origin::Flag { name: key.replace('_', "-") });
            }
        }
        for (name, value) in environment {
            // An empty variable is how a wrapper script spells "not set".
            let Some(name) = name.to_str().filter(|_| !value.is_empty()) else { continue };
            if name == "KVORUM_CONFIG" {
                config = config.or_else(|| Some(value.into()));
            } else if name.starts_with(VARIABLE_PREFIX) && !OTHER_VARIABLES.contains(&name) {
                raw.add_variable(name, value)?;
            }
        }
        if let Some(path) = config {
            let bytes = std::fs::read(&path)
                .map_err(|error| ConfigError::ReadFile { path: path.clone(), error })?;
            let text = text_of(&bytes).ok_or_else(|| ConfigError::Encoding { path: path.clone() });
            raw.add_file(&path, text?)?;
        }
        Ok(raw)
    }

    /// Returns the raw value of a setting, by its name in the file.
    pub(super) fn get(&self, key: &str) -> Option<&Given> {
        assert!(setting(key).is_some(), "no setting has the name {key}");
        self.given.get(key)
    }

    /// Returns the origin of the first of these settings that is set.
    pub(super) fn origin(&self, keys: &[&str]) -> Option<&Origin> {
        keys.iter().find_map(|key| self.get(key)).map(Given::origin)
    }

    /// Sets a value unless it is already set. Sources are added in order of precedence.
    fn give(&mut self, key: &'static str, words: Vec<String>, origin: Origin) {
        self.given.entry(key).or_insert(Given { words, origin });
    }

    fn add_variable(&mut self, name: &str, value: OsString) -> Result<(), ConfigError> {
        let origin = Origin::Variable { name: name.to_owned() };
        let value = value.into_string().map_err(|value| ConfigError::Value {
            origin: origin.clone(),
            value: value.to_string_lossy().into_owned(),
            accepted: "UTF-8 text".into(),
        })?;
        let key = name[VARIABLE_PREFIX.len()..].to_ascii_lowercase();
        match setting(&key).filter(|key| variable(key) == name) {
            Some(key) => self.give(key, vec![value], origin),
            None if is_service_link(name, &value) => {}
            None => {
                let nearest = nearest(&key).map(variable);
                return Err(ConfigError::UnknownKey { origin, nearest });
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path, text: &str) -> Result<(), ConfigError> {
        let line = |at: usize| {
            let before = &text.as_bytes()[..at.min(text.len())];
            before.iter().filter(|byte| **byte == b'\n').count() + 1
        };
        let table = DeTable::parse(text).map_err(|error| {
            let (path, line) = (path.to_owned(), line(error.span().map_or(0, |span| span.start)));
            match text.lines().nth(line - 1).and_then(unquoted) {
                Some(value) => ConfigError::Unquoted { path, line, value: value.to_owned() },
                None => ConfigError::Syntax { path, line, message: error.message().to_owned() },
            }
        })?;
        let flags = ServeFlags::augment_args(clap::Command::new("serve"));
        for (key, value) in table.get_ref() {
            let name = key.get_ref();
            let origin = Origin::File {
                path: path.to_owned(),
                line: line(key.span().start),
                key: name.to_string(),
            };
            let Some(key) = setting(name) else {
                let nearest = nearest(name).map(str::to_owned);
                return Err(ConfigError::UnknownKey { origin, nearest });
            };
            let kind = kind(&flags, key);
            let words = words_of(kind, value.get_ref()).ok_or_else(|| ConfigError::Value {
                origin: origin.clone(),
                value: text.get(value.span()).unwrap_or_default().to_owned(),
                accepted: match kind {
                    Kind::Word => "a text or a whole number".into(),
                    Kind::List => "an array of texts".into(),
                    Kind::Switch => "'true' or 'false'".into(),
                },
            })?;
            self.give(key, words, origin);
        }
        Ok(())
    }
}

/// Decodes a file as UTF-8 and strips any byte order mark. Also rejects NUL bytes, because UTF-16
/// text can otherwise pass as UTF-8.
fn text_of(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))?;
    Some(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// The value in a line such as `listen = 127.0.0.1:6379`, which TOML takes in quotes only.
fn unquoted(line: &str) -> Option<&str> {
    let (key, value) = line.split_once('=')?;
    setting(key.trim())?;
    let value = value.split('#').next()?.trim();
    let is_bare = !value.is_empty() && !value.contains(['"', '\'', '[', '{']);
    // The syntax error may originate in an earlier line, so check the value on its own.
    (is_bare && DeTable::parse(&format!("value = {value}")).is_err()).then_some(value)
}

/// The name of the setting, if one has this name.
fn setting(name: &str) -> Option<&'static str> {
    let flags = ServeFlags::default();
    flags.words().into_iter().find_map(|(key, _)| (key == name).then_some(key))
}

/// Whether a setting is a single value, a list or a boolean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Word,
    List,
    Switch,
}

/// The kind of a setting, as its flag has it.
fn kind(flags: &clap::Command, key: &str) -> Kind {
    let mut flags = flags.get_arguments();
    let flag = flags.find(|flag| flag.get_id() == key).expect("each setting is a flag");
    let value = flag.get_value_names().unwrap_or_default();
    match flag.get_action() {
        ArgAction::Append => Kind::List,
        _ if value.iter().any(|name| name == "true|false") => Kind::Switch,
        _ => Kind::Word,
    }
}

fn variable(key: &str) -> String {
    format!("{VARIABLE_PREFIX}{}", key.to_ascii_uppercase())
}

/// Returns the most similar setting name, using clap's metric and threshold for mistyped flags.
fn nearest(name: &str) -> Option<&'static str> {
    let flags = ServeFlags::default();
    let similar = flags.words().into_iter().map(|(key, _)| (strsim::jaro(name, key), key));
    let best = similar.into_iter().max_by(|a, b| a.0.total_cmp(&b.0))?;
    (best.0 > 0.7).then_some(best.1)
}

/// Returns whether Kubernetes injected this variable to describe a service, such as
/// `KVORUM_PORT=tcp://10.0.0.7:6379` or `KVORUM_SERVICE_HOST` for a service named kvorum.
fn is_service_link(name: &str, value: &str) -> bool {
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT") && value.contains("://")
        || name.contains("_PORT_")
            && ["_TCP", "_UDP", "_SCTP", "_PROTO", "_PORT", "_ADDR"]
                .iter()
                .any(|end| name.ends_with(end))
}

/// Converts a TOML value to strings. Returns `None` if its type does not match `kind`.
fn words_of(kind: Kind, value: &DeValue<'_>) -> Option<Vec<String>> {
    match value {
        DeValue::String(text) => Some(vec![text.to_string()]),
        DeValue::Integer(integer) if kind == Kind::Word => {
            let number = i64::from_str_radix(integer.as_str(), integer.radix()).ok()?;
            Some(vec![number.to_string()])
        }
        DeValue::Boolean(boolean) if kind == Kind::Switch => Some(vec![boolean.to_string()]),
        DeValue::Array(items) if kind == Kind::List => {
            items.iter().map(|item| Some(item.get_ref().as_str()?.to_owned())).collect()
        }
        _ => None,
    }
}
