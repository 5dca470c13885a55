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
use rusty_s3::{Method, UrlStyle};
use ureq::Body;
use ureq::http::Response;
use url::Url;

use crate::address::Address;
use crate::credentials::{Cache, Credentials, without_secrets};
use crate::environment::{Profile, REGION_DEFAULT, aws_endpoint};
use crate::error::{Error, ErrorKind};
use crate::http::{Http, SILENCE_MAX, header, read_body};
use crate::xml;

/// How long a signature is valid, in seconds. S3 allows clocks to differ by as much.
const SIGNATURE_SECONDS: u64 = 900;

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
    style: UrlStyle,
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
    /// Fails if the object exists.
    pub is_exclusive: bool,
    pub silence_max: Duration,
    /// The verb and the permission that errors name.
    pub action: (&'static str, &'static str),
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
            is_exclusive: false,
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
        let style = match profile.get("addressing_style").as_deref() {
            Some("virtual") => UrlStyle::VirtualHost,
            None | Some("auto") if endpoint.is_none() && is_host_name => UrlStyle::VirtualHost,
            _ => UrlStyle::Path,
        };
        let region = profile.region().unwrap_or_else(|| REGION_DEFAULT.to_owned());
        let signer = Signer { credentials: Cache::default(), region, skew: SignedDuration::ZERO };
        Ok(Bucket(Arc::new(Shared {
            name: address.bucket.clone(),
            endpoint,
            style,
            http: Http::new(profile.setting("ca_bundle").map(Into::into)),
            retries,
            has_answered: AtomicBool::new(false),
            has_conditions: AtomicBool::new(true),
            signer: Mutex::new(signer),
        })))
    }

    /// Sends a request until `read` accepts its response, or the failure is not temporary.
    pub(crate) fn call<T>(
        &self,
        call: &Call<'_>,
        mut read: impl FnMut(Reply) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (start, mut pause, mut attempts) = (Instant::now(), PAUSE_MIN, 0);
        loop {
            attempts += 1;
            let error = match self.attempt(call).and_then(&mut read) {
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
            if error.kind != ErrorKind::Temporary || !(is_patient || is_early) {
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
        self.call(call, |Reply { url, mut response }| {
            let body = read_body(&url, &mut response)?;
            match xml::parse(&body, "Error") {
                Ok(_) => Err(server_error(call, &url, 200, &body)),
                Err(_) => read(&response, &body),
            }
        })
    }

    /// Sends a request, and repeats it at once if the refusal shows how to correct it.
    fn attempt(&self, call: &Call<'_>) -> Result<Reply, Error> {
        let mut corrections = 0..ATTEMPTS_MIN;
        loop {
            let mut headers = call.headers.clone();
            let is_conditional = call.is_exclusive && self.0.has_conditions.load(Ordering::Relaxed);
            headers.extend(is_conditional.then(|| ("if-none-match", "*".to_owned())));
            headers.sort();
            let (url, credentials) = self.sign(call, &headers)?;
            let method = call.method.to_str();
            let mut response =
                self.0.http.send(method, &url, &headers, call.body, call.silence_max)?;
            let status = response.status().as_u16();
            if response.status().is_success() {
                return Ok(Reply { url, response });
            }
            let body = read_body(&url, &mut response)?;
            let error = server_error(call, &url, status, &body);
            let is_corrected = match error.kind {
                ErrorKind::Unsupported if is_conditional => {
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

    fn sign(
        &self,
        call: &Call<'_>,
        headers: &[(&str, String)],
    ) -> Result<(Url, Credentials), Error> {
        let Shared { name, endpoint, style, http, .. } = &*self.0;
        let mut signer = self.signer();
        let now = signer.now();
        let credentials = signer.credentials.get(http, now)?;
        let region = &signer.region;
        let endpoint = endpoint.clone().map_or_else(|| aws_endpoint("s3", region), Ok)?;
        let invalid = || Error::other("the endpoint and the bucket do not form a URL; check both");
        let bucket = rusty_s3::Bucket::new(endpoint, *style, name.clone(), region.clone());
        let bucket = bucket.map_err(|_| invalid())?;
        let url = match call.is_for_object {
            true => bucket.object_url(&call.address.key),
            false => bucket.base_url().clone(),
        };
        let mut query = call.query.clone();
        query.sort_unstable();
        let Credentials { key, secret, token, .. } = &credentials;
        let headers = headers.iter().map(|(name, value)| (*name, value.as_str()));
        let url = rusty_s3::signing::sign(
            &now,
            call.method,
            url,
            key,
            secret,
            token.as_deref(),
            region,
            SIGNATURE_SECONDS,
            query.iter().copied(),
            headers,
        );
        Ok((url, credentials))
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

/// Describes an error response. A body in another format may quote the URL, and is not shown.
fn server_error(call: &Call<'_>, url: &Url, status: u16, body: &[u8]) -> Error {
    let document = xml::parse(body, "Error").ok();
    let text = |name| document.as_ref().map_or("", |it| xml::text(it.root(), name));
    let is_secret = |name: &str| ["X-Amz-Security-Token", "X-Amz-Signature"].contains(&name);
    let secrets = Vec::from_iter(url.query_pairs().filter(|(name, _)| is_secret(name)));
    let message = without_secrets(text("Message"), secrets.iter().map(|(_, value)| &**value));
    Error::of_server(status, text("Code"), &message, call.action.1)
}
