//! Signs and sends requests, and retries them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::{SignedDuration, Timestamp};
use md5::{Digest as _, Md5};
use ureq::Body;
use ureq::http::{Method, Response};
use url::Url;

use crate::address::Address;
use crate::credentials::{Cache, Credentials, without_secrets};
use crate::environment::{Profile, REGION_DEFAULT, aws_endpoint};
use crate::error::{Error, ErrorKind};
use crate::http::{Http, SILENCE_MAX, header, read_body};
use crate::signature::{canonical_url, sign};
use crate::xml;

/// A refusal is blamed on the clock if the server's differs by this much.
const SKEW_MIN: SignedDuration = SignedDuration::from_secs(60);

/// A request has this many attempts if they fail quickly, whatever its patience.
const ATTEMPTS_MIN: u32 = 3;

/// The pause before a retry doubles within these bounds, as `SlowDown` asks.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How a client treats temporary failures.
#[derive(Clone, Copy)]
pub struct Retries {
    /// How long a request is retried, once any has succeeded. A wrong endpoint thus
    /// fails quickly.
    pub patience: Duration,
    /// Receives the error of a request that keeps failing, once.
    pub report: fn(&Error),
}

/// A client of one bucket. Clones share their connections and credentials.
#[derive(Clone)]
pub struct Bucket(Arc<Shared>);

struct Shared {
    name: String,
    /// `None` for AWS, whose endpoint follows the region.
    endpoint: Option<Url>,
    /// Whether the bucket is part of the host name, and not of the path.
    is_virtual: bool,
    /// The headers that request server-side encryption.
    encryption: Vec<(&'static str, String)>,
    http: Http,
    retries: Retries,
    has_answered: AtomicBool,
    /// Cleared if the server lacks `If-None-Match`.
    has_conditions: AtomicBool,
    signer: Mutex<Signer>,
}

/// The inputs of a signature, which the server's responses correct.
struct Signer {
    credentials: Cache,
    region: String,
    /// The server's clock minus this machine's.
    skew: SignedDuration,
}

/// A request.
pub(crate) struct Call<'a> {
    pub method: Method,
    /// The object, or the prefix that errors name.
    pub address: &'a Address,
    pub is_for_object: bool,
    pub query: Vec<(&'a str, &'a str)>,
    pub headers: Vec<(&'a str, String)>,
    pub body: &'a [u8],
    pub condition: Condition,
    pub silence_max: Duration,
    /// The verb and the permission that errors name.
    pub action: (&'static str, &'static str),
}

/// The use of `If-None-Match`, with which a request fails if its object exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    None,
    /// It is omitted if the server refuses the header.
    Optional,
    Required,
}

impl<'a> Call<'a> {
    pub fn new(method: Method, address: &'a Address, action: (&'static str, &'static str)) -> Self {
        Call {
            method,
            address,
            is_for_object: true,
            query: Vec::new(),
            headers: Vec::new(),
            body: &[],
            condition: Condition::None,
            silence_max: SILENCE_MAX,
            action,
        }
    }

    /// Adds a body and its checksum. A bucket with an object lock requires that.
    pub fn with_body(mut self, body: &'a [u8]) -> Self {
        self.headers.push(("content-md5", BASE64_STANDARD.encode(Md5::digest(body))));
        Call { body, ..self }
    }
}

/// A successful response, whose body is unread.
pub(crate) struct Reply {
    pub url: Url,
    pub response: Response<Body>,
    /// The session token and the signature, which an error may quote.
    secrets: [String; 2],
}

impl Bucket {
    /// Reads the settings for the bucket of an address. Sends no request.
    ///
    /// # Errors
    /// A setting is invalid, or a file is unreadable.
    pub fn open(address: &Address, retries: Retries) -> Result<Bucket, Error> {
        let failed = |error: Error| error.during("open", address);
        let profile = Profile::read().map_err(failed)?;
        let endpoint = profile.endpoint("S3").map_err(failed)?;
        // AWS's certificates do not cover a name with dots.
        let is_host_name =
            !address.bucket.contains(|it: char| !matches!(it, 'a'..='z' | '0'..='9' | '-'));
        let style = profile.get("s3.addressing_style").or(profile.get("addressing_style"));
        let is_virtual = match style.as_deref() {
            None | Some("auto") => endpoint.is_none() && is_host_name,
            Some(style) => style == "virtual",
        };
        let region = profile.region().unwrap_or_else(|| REGION_DEFAULT.to_owned());
        let signer = Signer { credentials: Cache::default(), region, skew: SignedDuration::ZERO };
        Ok(Bucket(Arc::new(Shared {
            name: address.bucket.clone(),
            endpoint,
            is_virtual,
            encryption: profile.encryption().map_err(failed)?,
            http: Http::new(profile.setting("ca_bundle").map(Into::into)),
            retries,
            has_answered: AtomicBool::new(false),
            has_conditions: AtomicBool::new(true),
            signer: Mutex::new(signer),
        })))
    }

    /// Returns the headers of a request that starts an object. S3 refuses them in other requests.
    pub(crate) fn encryption(&self) -> Vec<(&'static str, String)> {
        self.0.encryption.clone()
    }

    /// Sends a request until `read` accepts its response, or the failure is not temporary.
    pub(crate) fn call<T>(
        &self,
        call: &Call<'_>,
        mut read: impl FnMut(Reply) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (start, mut pause, mut attempts) = (Instant::now(), PAUSE_MIN, 0);
        let is_completion = call.method == Method::POST && call.condition != Condition::None;
        let mut is_uncertain = false;
        loop {
            attempts += 1;
            let mut error = match self.attempt(call).and_then(&mut read) {
                Ok(result) => {
                    self.0.has_answered.store(true, Ordering::Relaxed);
                    return Ok(result);
                }
                Err(error) => error.during(call.action.0, call.address),
            };
            let Retries { patience, report } = self.0.retries;
            let is_patient =
                self.0.has_answered.load(Ordering::Relaxed) && start.elapsed() < patience;
            let is_early = attempts < ATTEMPTS_MIN && start.elapsed() < SILENCE_MAX;
            let is_temporary = error.kind == ErrorKind::Temporary;
            is_uncertain |= is_temporary;
            let may_succeed = is_temporary || error.kind == ErrorKind::Conflict && !is_completion;
            if !may_succeed || !(is_patient || is_early) {
                error.is_uncertain = is_uncertain;
                return Err(error);
            }
            if attempts == ATTEMPTS_MIN {
                report(&error);
            }
            thread::sleep(pause.mul_f64(rand::random_range(0.5..1.0)));
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    /// Like `call`, for a response that is empty or an XML document. That may be an error,
    /// because S3 sends the status of some requests before it has finished them.
    pub(crate) fn call_for_xml<T>(
        &self,
        call: &Call<'_>,
        mut read: impl FnMut(&Response<Body>, &[u8]) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.call(call, |Reply { url, mut response, secrets }| {
            let body = read_body(&url, &mut response)?;
            match xml::parse(&body, "Error") {
                Ok(_) => Err(server_error(call, &secrets, 200, &body)),
                Err(_) => read(&response, &body),
            }
        })
    }

    /// Sends a request, and repeats it at once if the refusal shows how to correct it.
    fn attempt(&self, call: &Call<'_>) -> Result<Reply, Error> {
        let mut corrections = 0..ATTEMPTS_MIN;
        loop {
            let mut headers = call.headers.clone();
            let is_optional = call.condition == Condition::Optional
                && self.0.has_conditions.load(Ordering::Relaxed);
            if is_optional || call.condition == Condition::Required {
                headers.push(("if-none-match", "*".to_owned()));
            }
            let (credentials, region, now) = {
                let mut signer = self.signer();
                let now = signer.now();
                (signer.credentials.get(&self.0.http, now)?, signer.region.clone(), now)
            };
            let (method, url) = (call.method.as_str(), self.url(call, &region)?);
            let signature =
                sign((method, &url, call.body), &mut headers, &credentials, &region, now);
            let secrets = [credentials.token.clone().unwrap_or_default(), signature];
            let mut response =
                self.0.http.send(method, &url, &headers, call.body, call.silence_max)?;
            let status = response.status().as_u16();
            if response.status().is_success() {
                return Ok(Reply { url, response, secrets });
            }
            // The status is a refusal even if its explanation is cut off.
            let body = read_body(&url, &mut response).unwrap_or_default();
            let error = server_error(call, &secrets, status, &body);
            let is_corrected = match error.kind {
                ErrorKind::Unsupported if is_optional => {
                    self.0.has_conditions.store(false, Ordering::Relaxed);
                    true
                }
                ErrorKind::Denied | ErrorKind::Other => {
                    self.correct(&response, &body, &credentials)
                }
                _ => false,
            };
            if !is_corrected || corrections.next().is_none() {
                return Err(error);
            }
        }
    }

    /// Adopts the server's region or time, or new credentials. Returns whether any has changed.
    fn correct(&self, response: &Response<Body>, body: &[u8], used: &Credentials) -> bool {
        let mut signer = self.signer();
        let document = xml::parse(body, "Error").ok();
        let in_body = document.as_ref().map(|it| xml::text(it.root(), "Region"));
        let region = header(response, "x-amz-bucket-region").or(in_body).unwrap_or_default();
        if !region.is_empty() && region != signer.region {
            region.clone_into(&mut signer.region);
            return true;
        }
        let date =
            header(response, "date").and_then(|it| DateTimeParser::new().parse_timestamp(it).ok());
        let skew = date.map(|date| date.duration_since(Timestamp::now()));
        if let Some(skew) = skew.filter(|skew| (*skew - signer.skew).abs() >= SKEW_MIN) {
            signer.skew = skew;
            return true;
        }
        // A missing permission is no reason to ask for new credentials at each request.
        if document.is_none_or(|it| xml::text(it.root(), "Code") == "AccessDenied") {
            return false;
        }
        signer.credentials.distrust();
        let now = signer.now();
        signer.credentials.get(&self.0.http, now).is_ok_and(|new| new != *used)
    }

    fn url(&self, call: &Call<'_>, region: &str) -> Result<Url, Error> {
        let Shared { name, endpoint, is_virtual, .. } = &*self.0;
        let mut url = endpoint.clone().map_or_else(|| aws_endpoint("s3", region), Ok)?;
        let key = if call.is_for_object { &*call.address.key } else { "" };
        if !is_virtual {
            return Ok(canonical_url(url, &format!("{name}/{key}"), &call.query));
        }
        // A host name loses its capitals, and could then name another bucket.
        let host = format!("{name}.{}", url.host_str().unwrap_or_default());
        if url.set_host(Some(&host)).is_err() || url.host_str() != Some(&host) {
            return Err(Error::other(format!(
                "{host} is no host name; set addressing_style = path"
            )));
        }
        Ok(canonical_url(url, key, &call.query))
    }

    fn signer(&self) -> MutexGuard<'_, Signer> {
        self.0.signer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Signer {
    fn now(&self) -> Timestamp {
        Timestamp::now().checked_add(self.skew).unwrap_or_else(|_| Timestamp::now())
    }
}

/// Describes an error response. A body in another format may quote the request in any encoding,
/// and is not shown.
fn server_error(call: &Call<'_>, secrets: &[String], status: u16, body: &[u8]) -> Error {
    let document = xml::parse(body, "Error").ok();
    let text = |name| document.as_ref().map_or("", |it| xml::text(it.root(), name));
    let message = without_secrets(text("Message"), secrets.iter().map(String::as_str));
    Error::of_server(status, text("Code"), &message, call.action.1)
}
