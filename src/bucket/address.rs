//! `s3://` addresses.

use std::fmt;
use std::path::Path;

const SCHEME: &str = "s3://";

/// S3 allows keys of 1,024 bytes. The rest is for the names in an archive.
const KEY_BYTES_MAX: usize = 768;

/// An object, or a prefix of objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub(crate) bucket: String,
    /// Has no `/` at either end, and is empty for the whole bucket.
    pub(crate) key: String,
}

impl Address {
    /// Whether a command-line argument or a setting is meant as an address.
    #[must_use]
    pub fn is_one(path: &Path) -> bool {
        // With one slash, it is a typing error rather than a directory.
        let start = path.as_os_str().as_encoded_bytes().get(..SCHEME.len() - 1);
        start.is_some_and(|start| start.eq_ignore_ascii_case(b"s3:/"))
    }

    /// Parses `s3://BUCKET[/KEY]`. Returns `None` for an ordinary path.
    ///
    /// # Errors
    /// The expected form. It does not quote the input, which may contain a secret.
    pub fn parse(path: &Path) -> Result<Option<Address>, &'static str> {
        if !Address::is_one(path) {
            return Ok(None);
        }
        let rest = &path.to_str().ok_or("an s3:// address in UTF-8")?[SCHEME.len() - 1..];
        let rest = rest.strip_prefix('/').ok_or("s3://BUCKET/PREFIX, with two slashes")?;
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
        if !bucket.starts_with(|it: char| it.is_ascii_alphanumeric())
            || !bucket.chars().all(is_name)
        {
            return Err("s3://BUCKET/PREFIX; the server belongs in AWS_ENDPOINT_URL, and the \
                        credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
        }
        let key = key.trim_end_matches('/');
        // URLs and some servers would normalize these parts.
        let is_ambiguous = |part: &str| ["", ".", ".."].contains(&part);
        let is_odd = |it: char| it.is_control() || "?\\".contains(it);
        if key.len() > KEY_BYTES_MAX
            || key.contains(is_odd)
            || !key.is_empty() && key.split('/').any(is_ambiguous)
        {
            return Err("an s3:// address with a key of at most 768 bytes, and without '//', \
                        '.' and '..' as parts, '?' or '\\'");
        }
        Ok(Some(Address { bucket: bucket.to_owned(), key: key.to_owned() }))
    }

    /// Returns the address of `name` below this one.
    #[must_use]
    pub fn join(&self, name: &str) -> Address {
        Address { bucket: self.bucket.clone(), key: self.prefix() + name }
    }

    /// Returns the last part of the key.
    #[must_use]
    pub fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }

    /// Returns the address without the last part of its key, or `None` for a whole bucket.
    #[must_use]
    pub fn parent(&self) -> Option<Address> {
        let key = self.key.rsplit_once('/').map_or("", |(parent, _)| parent).to_owned();
        (!self.key.is_empty()).then(|| Address { bucket: self.bucket.clone(), key })
    }

    /// Returns the start of all keys below this address.
    pub(crate) fn prefix(&self) -> String {
        if self.key.is_empty() { String::new() } else { format!("{}/", self.key) }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.key.is_empty() { "" } else { "/" };
        write!(f, "{SCHEME}{}{separator}{}", self.bucket, self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Option<String>, &'static str> {
        Ok(Address::parse(Path::new(text))?.map(|it| it.join("x").to_string()))
    }

    #[test]
    fn an_address_has_a_bucket_and_a_plain_key() {
        assert_eq!(parse("s3/archive"), Ok(None));
        assert!(parse("s3:/b/archive").is_err());
        assert_eq!(parse("S3://my.bucket/"), Ok(Some("s3://my.bucket/x".into())));
        assert_eq!(parse("s3://b/a b/ä/"), Ok(Some("s3://b/a b/ä/x".into())));
        for wrong in ["", "/a", "key:secret@b/a", "host:9000/b", "b//a", "b/../a", "b/a?region=x"] {
            assert!(parse(&format!("s3://{wrong}")).is_err(), "{wrong}");
        }
    }
}
