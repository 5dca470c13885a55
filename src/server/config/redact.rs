//! Keeps passwords out of error messages.

/// Returns the text to show instead of `value`, if that may be a URL or address with a password.
/// Everything after the scheme is hidden, because a malformed URL has no reliable structure.
#[must_use]
pub fn redacted(value: &str) -> Option<String> {
    let has_credentials = value.split_once(':').is_some_and(|(_, rest)| rest.contains('@'));
    match value.split_once("://") {
        Some((scheme, _)) if scheme.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
            let is_redis = scheme.to_ascii_lowercase().starts_with("redis");
            (is_redis || has_credentials).then(|| format!("{scheme}://***"))
        }
        _ => has_credentials.then(|| "***".to_owned()),
    }
}
