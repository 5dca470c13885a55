//! Signature Version 4 in the `Authorization` header. Policies often deny the alternatives:
//! presigned URLs and unsigned bodies.

use hmac::{Hmac, KeyInit as _, Mac as _};
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest as _, Sha256};
use url::Url;

use crate::credentials::Credentials;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";

const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

/// Appends a path and a query to a URL, in the canonical form that a signature covers.
pub(crate) fn canonical_url(mut url: Url, path: &str, query: &[(&str, &str)]) -> Url {
    let path = utf8_percent_encode(path, IN_PATH);
    url.set_path(&format!("{}/{path}", url.path().trim_end_matches('/')));
    let mut pairs = query.to_vec();
    pairs.sort_unstable();
    let pair = |(name, value)| format!("{name}={}", utf8_percent_encode(value, IN_QUERY));
    let query = Vec::from_iter(pairs.into_iter().map(pair)).join("&");
    url.set_query(Some(&*query).filter(|it| !it.is_empty()));
    url
}

/// Adds the headers that authenticate a request to a [`canonical_url`], and returns the signature.
/// The names of `headers` are in lower case.
pub(crate) fn sign(
    (method, url, body): (&str, &Url, &[u8]),
    headers: &mut Vec<(&str, String)>,
    credentials: &Credentials,
    region: &str,
    now: Timestamp,
) -> String {
    let (day, time) = (now.strftime("%Y%m%d"), now.strftime("%Y%m%dT%H%M%SZ"));
    let body = hex::encode(Sha256::digest(body));
    headers.push(("host", url.authority().to_owned()));
    headers.push(("x-amz-content-sha256", body.clone()));
    headers.push(("x-amz-date", time.to_string()));
    headers.extend(credentials.token.clone().map(|token| ("x-amz-security-token", token)));
    headers.sort();
    let names = Vec::from_iter(headers.iter().map(|(name, _)| *name)).join(";");
    let lines = String::from_iter(headers.iter().map(|(name, it)| format!("{name}:{it}\n")));
    let request = [method, url.path(), url.query().unwrap_or_default(), &lines, &names, &body];
    let scope = format!("{day}/{region}/s3/aws4_request");
    let text = format!(
        "{ALGORITHM}\n{time}\n{scope}\n{}",
        hex::encode(Sha256::digest(request.join("\n")))
    );
    let secret = format!("AWS4{}", credentials.secret).into_bytes();
    let signature = hex::encode(scope.split('/').chain([&*text]).fold(secret, |key, part| {
        let mac = Hmac::<Sha256>::new_from_slice(&key).expect("a key may have any length");
        mac.chain_update(part).finalize().into_bytes().to_vec()
    }));
    let fields = format!("Credential={}/{scope}, SignedHeaders={names}", credentials.key);
    headers.push(("authorization", format!("{ALGORITHM} {fields}, Signature={signature}")));
    signature
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of a listing in the reference of S3's API.
    #[test]
    fn the_signature_is_that_of_the_reference() {
        let endpoint = "https://examplebucket.s3.amazonaws.com".parse().unwrap();
        let url = canonical_url(endpoint, "", &[("prefix", "J"), ("max-keys", "2")]);
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned();
        let credentials = Credentials { key: "key".into(), secret, token: None, expires_at: None };
        let now = "2013-05-24T00:00:00Z".parse().unwrap();
        assert_eq!(
            sign(("GET", &url, b""), &mut Vec::new(), &credentials, "us-east-1", now),
            "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
        );
    }

    #[test]
    fn a_url_keeps_the_path_of_its_endpoint() {
        let url =
            canonical_url("http://h/s3/".parse().unwrap(), "b/a +~ä", &[("a", "/ "), ("b", "")]);
        assert_eq!(url.as_str(), "http://h/s3/b/a%20%2B~%C3%A4?a=%2F%20&b=");
    }
}
