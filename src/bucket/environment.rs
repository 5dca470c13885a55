//! AWS's settings: the `AWS_*` variables, and a profile in its credentials and config files.

use std::collections::HashMap;
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::path::{Path, PathBuf};
use std::{env, fs};

use url::Url;

use crate::error::Error;

pub(crate) const REGION_DEFAULT: &str = "us-east-1";

/// Returns a variable, unless it is empty. Secrets from files often end in a newline.
pub(crate) fn variable(name: &str) -> Option<String> {
    Some(env::var(name).ok()?.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads a small text file.
pub(crate) fn read_text(path: &Path) -> Result<String, Error> {
    let failed =
        |cause: &dyn ToString| Error::other(cause.to_string()).during("read", path.display());
    let bytes = fs::read(path).map_err(|error| failed(&error))?;
    kvorum_encoding::text(&bytes).ok_or_else(|| failed(&"it is not text; save it as UTF-8"))
}

/// The selected profile.
pub(crate) struct Profile {
    pub name: String,
    values: HashMap<String, String>,
}

impl Profile {
    /// Reads both files. The credentials file takes precedence.
    pub fn read() -> Result<Profile, Error> {
        let named = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        let name = named.clone().unwrap_or_else(|| "default".to_owned());
        let mut values = HashMap::new();
        let files = [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")];
        for (setting, file) in files {
            let in_home = || Some(env::home_dir()?.join(".aws").join(file));
            let given = variable(setting).map(PathBuf::from);
            let Some(path) = given.clone().or_else(in_home) else { continue };
            match path.metadata().map_err(|error| error.kind()) {
                Err(NotFound) => {}
                // A sandboxed service cannot enter the home directory.
                Err(PermissionDenied) if given.is_none() => {}
                _ => values.extend(section(&read_text(&path)?, &name)),
            }
        }
        if named.is_some() && values.is_empty() {
            return Err(Error::other(format!(
                "AWS's config and credentials files have no profile {name}; check AWS_PROFILE"
            )));
        }
        Ok(Profile { name, values })
    }

    pub fn get(&self, key: &str) -> Option<String> {
        self.values.get(key).cloned()
    }

    /// Returns the variable `AWS_KEY`, or else the profile's `key`.
    pub fn setting(&self, key: &str) -> Option<String> {
        variable(&format!("AWS_{}", key.to_uppercase())).or_else(|| self.get(key))
    }

    pub fn region(&self) -> Option<String> {
        variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION")).or(self.get("region"))
    }

    /// Returns the endpoint that replaces AWS's own for a service, such as `S3`.
    pub fn endpoint(&self, service: &str) -> Result<Option<Url>, Error> {
        let own = format!("AWS_ENDPOINT_URL_{service}");
        match variable(&own) {
            Some(url) => parse_url(&own, &url).map(Some),
            None => self
                .setting("endpoint_url")
                .map(|it| parse_url("AWS_ENDPOINT_URL", &it))
                .transpose(),
        }
    }
}

/// Parses the URL in a setting. The error does not quote it.
pub(crate) fn parse_url(setting: &str, text: &str) -> Result<Url, Error> {
    let is_plain = |url: &Url| {
        ["http", "https"].contains(&url.scheme())
            && url.username().is_empty()
            && url.password().is_none()
    };
    Url::parse(text).ok().filter(is_plain).ok_or_else(|| {
        Error::other(format!("invalid {setting}: expected http[s]://HOST[:PORT], without a user"))
    })
}

/// Returns AWS's own endpoint of a service, such as `s3`.
pub(crate) fn aws_endpoint(service: &str, region: &str) -> Result<Url, Error> {
    if region.is_empty() || !region.chars().all(|it| it.is_ascii_alphanumeric() || it == '-') {
        return Err(Error::other("invalid AWS_REGION: expected a name such as eu-west-1"));
    }
    let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
    parse_url("AWS_REGION", &format!("https://{service}.{region}.amazonaws.com{suffix}"))
}

/// Returns the settings under `[name]` or `[profile name]`, including nested ones.
fn section(text: &str, name: &str) -> Vec<(String, String)> {
    let (mut is_inside, mut values) = (false, Vec::new());
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some((header, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            is_inside = header.trim().trim_start_matches("profile ").trim() == name;
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_inside) {
            values.push((key.trim().to_lowercase(), value.trim().to_owned()));
        }
    }
    values.retain(|(_, value)| !value.is_empty());
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_has_its_own_and_its_nested_settings() {
        let text =
            "[default]\nregion = a\n[profile b] # c\r\n; x = y\nKey=a=b \r\ns3 =\n  style = path";
        let pairs = [("key", "a=b"), ("style", "path")].map(|(a, b)| (a.to_owned(), b.to_owned()));
        assert_eq!(section(text, "b"), pairs);
    }
}
