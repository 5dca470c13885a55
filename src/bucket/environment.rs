//! AWS's settings: the `AWS_*` variables, and a profile in its credentials and config files.

use std::collections::HashMap;
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use encoding_rs_io::DecodeReaderBytes;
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
    io::read_to_string(DecodeReaderBytes::new(&bytes[..]))
        .map_err(|_| failed(&"it is not text; save it as UTF-8"))
}

/// The selected profile.
pub(crate) struct Profile {
    pub name: String,
    values: HashMap<String, String>,
    /// The `[services]` section that the profile names.
    services: HashMap<String, String>,
}

impl Profile {
    /// Reads both files. The credentials file takes precedence.
    pub fn read() -> Result<Profile, Error> {
        let named = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        let name = named.clone().unwrap_or_else(|| "default".to_owned());
        let mut texts = Vec::new();
        let files = [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")];
        for (setting, file) in files {
            let in_home = || Some(env::home_dir()?.join(".aws").join(file));
            let given = variable(setting).map(PathBuf::from);
            let Some(path) = given.clone().or_else(in_home) else { continue };
            match path.metadata().map_err(|error| error.kind()) {
                Err(NotFound) => {}
                // A sandboxed service cannot enter the home directory.
                Err(PermissionDenied) if given.is_none() => {}
                _ => texts.push(read_text(&path)?),
            }
        }
        let find = |kind, name: &str| -> HashMap<_, _> {
            texts.iter().flat_map(|text| section(text, kind, name)).collect()
        };
        let values = find("profile", &name);
        if named.is_some() && values.is_empty() {
            return Err(Error::other(format!(
                "AWS's config and credentials files have no profile {name}; check AWS_PROFILE"
            )));
        }
        let services = values.get("services").map(|name| (name, find("services", name)));
        // Otherwise a typing error would send the data to AWS.
        if let Some((section, _)) = services.as_ref().filter(|(_, found)| found.is_empty()) {
            return Err(Error::other(format!(
                "AWS's config file has no [services {section}]; check the profile {name}"
            )));
        }
        let services = services.map(|(_, found)| found).unwrap_or_default();
        Ok(Profile { name, values, services })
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
        let ignores = self.setting("ignore_configured_endpoint_urls");
        if ignores.is_some_and(|it| it.eq_ignore_ascii_case("true")) {
            return Ok(None);
        }
        let own = format!("AWS_ENDPOINT_URL_{service}");
        for name in [&*own, "AWS_ENDPOINT_URL"] {
            if let Some(url) = variable(name) {
                return parse_url(name, &url).map(Some);
            }
        }
        let nested = format!("{}.endpoint_url", service.to_lowercase());
        let url = self.services.get(&nested).or(self.values.get(&nested));
        let url = url.or(self.values.get("endpoint_url"));
        url.map(|url| parse_url("endpoint_url in AWS's config file", url)).transpose()
    }

    /// Returns the headers that request server-side encryption. AWS's SDKs have no such setting,
    /// so the names are those of Apache Arrow's `object_store`.
    pub fn encryption(&self) -> Result<Vec<(&'static str, String)>, Error> {
        let key = self.setting("sse_kms_key_id");
        let method = self.setting("server_side_encryption");
        let method = method.or(key.as_ref().map(|_| "aws:kms".to_owned()));
        match (method.as_deref(), &key) {
            (None | Some("AES256"), None) | (Some("aws:kms" | "aws:kms:dsse"), _) => {}
            _ => {
                return Err(Error::other(
                    "invalid AWS_SERVER_SIDE_ENCRYPTION: expected aws:kms, aws:kms:dsse, or \
                     AES256 without AWS_SSE_KMS_KEY_ID",
                ));
            }
        }
        let method = method.map(|it| ("x-amz-server-side-encryption", it));
        let key = key.map(|it| ("x-amz-server-side-encryption-aws-kms-key-id", it));
        Ok(method.into_iter().chain(key).collect())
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

/// Returns the settings under `[kind name]`. A profile's header may omit its kind. A setting that
/// is indented below `s3 =` is returned as `s3.key`.
fn section(text: &str, kind: &str, name: &str) -> Vec<(String, String)> {
    let (mut is_inside, mut values) = (false, Vec::new());
    // The indentation and the key of the setting that has nested ones.
    let mut parent = None::<(usize, String)>;
    for whole in text.lines() {
        let (line, depth) = (whole.trim(), whole.len() - whole.trim_start().len());
        if line.starts_with(['#', ';']) {
            continue;
        }
        if let Some((header, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            let header = header.trim();
            let named = header.split_once([' ', '\t']).map(|(kind, name)| (kind, name.trim()));
            is_inside = named == Some((kind, name)) || (kind, header) == ("profile", name);
            parent = None;
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_inside) {
            let (key, value) = (key.trim().to_lowercase(), value.trim().to_owned());
            parent.take_if(|(above, _)| depth <= *above);
            match &parent {
                None if value.is_empty() => parent = Some((depth, key)),
                None => values.push((key, value)),
                Some((_, parent)) => values.push((format!("{parent}.{key}"), value)),
            }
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
        let text = "[default]\nregion = a\n[profile b] # c\r\n; x = y\nKey=a=b \r\n\
                    s3 =\n  style = path\nlast = 1\n[services b]\nsts =\n\turl = u";
        let lines =
            |kind| Vec::from_iter(section(text, kind, "b").iter().map(|(a, b)| format!("{a} {b}")));
        assert_eq!(lines("profile"), ["key a=b", "s3.style path", "last 1"]);
        assert_eq!(lines("services"), ["sts.url u"]);
    }
}
