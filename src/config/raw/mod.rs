//! The raw configuration, merged from the flags of `serve`, the environment, a TOML file and the
//! defaults in the environment, in that order of precedence. Lists are replaced, not concatenated.

mod overrides;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use clap::{ArgAction, Args as _};
use kvorum_formats::utf8;
use toml::de::{DeTable, DeValue};

use super::error::{ConfigError, Origin};
use super::{ServeFlags, closest_name, redacted, setting_of_redis};

/// The prefix of the environment variables.
const VARIABLE_PREFIX: &str = "KVORUM_";

/// The prefix of the variables that rank below the file, with which an image sets its defaults.
const DEFAULT_PREFIX: &str = "KVORUM_DEFAULT_";

/// The variable in which a node passes the order of a rebuild to its own restart.
pub const REBUILD_VARIABLE: &str = "KVORUM_REBUILD_ORDER";

/// Variables with the prefix that are not settings of `serve`: the second names the file, the next
/// three are there under `kvorum lock`, and the client commands read the others.
const OTHER_VARIABLES: [&str; 11] = [
    REBUILD_VARIABLE,
    "KVORUM_CONFIG",
    "KVORUM_LOCK_DATABASE",
    "KVORUM_LOCK_NAME",
    "KVORUM_LOCK_TOKEN",
    "KVORUM_SERVERS",
    "KVORUM_DATABASE",
    "KVORUM_USER",
    "KVORUM_PASSWORD",
    "KVORUM_CLIENT_PASSWORD_FILE",
    "KVORUM_TLS_SERVER_NAME",
];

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
        // A password may contain commas, and its parts could not be recognized in an error.
        let limit = |words: &str| if redacted(words).is_some() { 1 } else { usize::MAX };
        let words = self.words.iter().flat_map(|words| words.splitn(limit(words), ','));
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
    /// The file is unreadable or not TOML, a name is unknown, or a value has the wrong type.
    pub fn gather(
        flags: &ServeFlags,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<RawConfig, ConfigError> {
        let (mut raw, mut from_file, mut defaults): (Self, Self, Self) = Default::default();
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
            } else if name.starts_with(DEFAULT_PREFIX) {
                defaults.add_variable(DEFAULT_PREFIX, name, value)?;
            } else if name.starts_with(VARIABLE_PREFIX) && !OTHER_VARIABLES.contains(&name) {
                raw.add_variable(VARIABLE_PREFIX, name, value)?;
            }
        }
        if let Some(path) = config {
            let bytes = std::fs::read(&path)
                .map_err(|error| ConfigError::ReadFile { path: path.clone(), error })?;
            let text = text_of(&bytes).ok_or_else(|| ConfigError::Encoding { path: path.clone() });
            from_file.add_file(&path, &text?)?;
        }
        overrides::check(&raw, &from_file, &defaults)?;
        for (key, given) in from_file.given.into_iter().chain(defaults.given) {
            raw.give(key, given.words, given.origin);
        }
        Ok(raw)
    }

    /// Removes the setting `join`, which a restore ignores. Returns whether it named a server.
    pub fn remove_join(&mut self) -> bool {
        self.remove("join").is_some_and(|join| !join.words.is_empty())
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Given> {
        self.given.remove(key)
    }

    /// Returns the unparsed values, by the names in the file.
    pub(super) fn into_values(self) -> BTreeMap<&'static str, Vec<String>> {
        self.given.into_iter().map(|(key, given)| (key, given.words)).collect()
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

    fn add_variable(
        &mut self,
        prefix: &str,
        name: &str,
        value: OsString,
    ) -> Result<(), ConfigError> {
        let variable = |key: &str| format!("{prefix}{}", key.to_ascii_uppercase());
        let origin = Origin::Variable { name: name.to_owned() };
        let value = value.into_string().map_err(|value| ConfigError::Value {
            origin: origin.clone(),
            value: value.to_string_lossy().into_owned(),
            accepted: "UTF-8 text".into(),
        })?;
        let key = name[prefix.len()..].to_ascii_lowercase();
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
            let faulty = text.lines().nth(line - 1).unwrap_or_default();
            match unquoted(faulty) {
                None if is_redis_directive(faulty) => ConfigError::RedisSyntax { path, line },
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
                    Kind::Word => "a string or an integer".into(),
                    Kind::List => "an array of strings".into(),
                    Kind::Switch => "'true' or 'false'".into(),
                },
            })?;
            self.give(key, words, origin);
        }
        Ok(())
    }
}

/// Decodes a file. Rejects NUL bytes, because UTF-16 without a byte order mark can pass as UTF-8.
fn text_of(bytes: &[u8]) -> Option<String> {
    std::io::read_to_string(utf8(bytes)).ok().filter(|text| !text.contains('\0'))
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

/// Whether a line has the syntax of a `redis.conf`, such as `port 6379`.
fn is_redis_directive(line: &str) -> bool {
    let mut words = line.split_ascii_whitespace();
    words.next().is_some_and(crate::redis_conf::is_directive)
        && words.next().is_some_and(|value| !value.starts_with('='))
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

/// Returns the setting that an unknown name most likely means.
fn nearest(name: &str) -> Option<&'static str> {
    let keys: Vec<&str> = ServeFlags::default().words().into_iter().map(|(key, _)| key).collect();
    setting_of_redis(name).or_else(|| closest_name(name, &keys))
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
        DeValue::Float(number) if kind == Kind::Word => Some(vec![number.as_str().to_owned()]),
        DeValue::Boolean(boolean) if kind == Kind::Switch => Some(vec![boolean.to_string()]),
        DeValue::Array(items) if kind == Kind::List => {
            items.iter().map(|item| Some(item.get_ref().as_str()?.to_owned())).collect()
        }
        _ => None,
    }
}
