//! Finds credentials in the order of AWS's SDKs, and renews them.
//!
//! Unlike the SDKs, kvorum uses the instance metadata only on request. Otherwise a missing key
//! would silently give the archive the permissions of the host.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use std::{io, thread};

use jiff::Timestamp;
use serde_json::Value;
use url::{Url, form_urlencoded};

use crate::environment::{Profile, REGION_DEFAULT, aws_endpoint, parse_url, read_text, variable};
use crate::error::{Error, ErrorKind, refusal};
use crate::http::{Http, SILENCE_MAX, is_local, read_body};
use crate::xml;

/// Credentials without an expiry time are read again after this time, because their file may
/// change.
const REREAD_INTERVAL: Duration = Duration::from_secs(60);

/// Temporary credentials are renewed this long before they expire, or after half of their life.
const RENEWAL_MARGIN: Duration = Duration::from_secs(5 * 60);

/// The least time between renewals. A service may keep returning credentials that expire soon.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);

const CONTAINER_AGENT: &str = "http://169.254.170.2";
const INSTANCE_METADATA: &str = "http://169.254.169.254";

/// An access key. It does not implement `Debug`, so that it cannot be logged.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub key: String,
    pub secret: String,
    pub token: Option<String>,
    pub expires_at: Option<Timestamp>,
}

/// The current credentials, and the time of their renewal.
#[derive(Default)]
pub(crate) struct Cache(Option<(Credentials, Instant)>);

impl Cache {
    /// Returns valid credentials. If the renewal fails, the old ones serve until they expire.
    pub fn get(&mut self, http: &Http, now: Timestamp) -> Result<Credentials, Error> {
        if let Some((current, _)) = self.0.as_ref().filter(|it| Instant::now() < it.1) {
            return Ok(current.clone());
        }
        let credentials = find(http).or_else(|error| {
            let is_valid = |old: &Credentials| old.expires_at.is_some_and(|at| at > now);
            self.0.take().map(|it| it.0).filter(is_valid).ok_or(error)
        })?;
        let delay = credentials.expires_at.map_or(REREAD_INTERVAL, |at| {
            let left = Duration::try_from(at.duration_since(now)).unwrap_or_default();
            left.saturating_sub(RENEWAL_MARGIN).max(left / 2).max(RENEWAL_PAUSE)
        });
        self.0 = Some((credentials.clone(), Instant::now() + delay));
        Ok(credentials)
    }

    /// Makes the next call renew the credentials, because a server has refused them.
    pub fn distrust(&mut self) {
        if let Some((_, renew_at)) = &mut self.0 {
            *renew_at = Instant::now();
        }
    }
}

fn find(http: &Http) -> Result<Credentials, Error> {
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    if let Some(found) = fixed(names, variable)? {
        return Ok(found);
    }
    let profile = Profile::read()?;
    if let Some(file) = profile.setting("web_identity_token_file") {
        return of_web_identity(http, &profile, Path::new(&file));
    }
    if ["role_arn", "sso_session", "sso_start_url"].iter().any(|key| profile.get(key).is_some()) {
        return Err(Error::other(format!(
            "the AWS profile {0} assumes a role or uses SSO; select a profile with \
             `credential_process = aws configure export-credentials --profile {0}`",
            profile.name
        )));
    }
    let keys = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
    if let Some(found) = fixed(keys, |key| profile.get(key))? {
        return Ok(found);
    }
    if let Some(command) = profile.get("credential_process") {
        return of_process(&command);
    }
    let relative = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    let url = relative.map(|path| format!("{CONTAINER_AGENT}{path}"));
    if let Some(url) = url.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
        return of_container(http, &parse_url("AWS_CONTAINER_CREDENTIALS_FULL_URI", &url)?);
    }
    if variable("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("false")) {
        return of_instance(http, &profile);
    }
    Err(Error::other(
        "no AWS credentials were found; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
         AWS_SHARED_CREDENTIALS_FILE, or AWS_EC2_METADATA_DISABLED=false for the instance's role",
    ))
}

fn fixed(
    names: [&str; 3],
    get: impl Fn(&str) -> Option<String>,
) -> Result<Option<Credentials>, Error> {
    match names.map(get) {
        [Some(key), Some(secret), token] => {
            Ok(Some(Credentials { key, secret, token, expires_at: None }))
        }
        [None, None, _] => Ok(None),
        _ => {
            Err(Error::other(format!("only one of {} and {} is set; set both", names[0], names[1])))
        }
    }
}

/// Exchanges a token, such as that of a Kubernetes service account, for a role's credentials.
fn of_web_identity(http: &Http, profile: &Profile, file: &Path) -> Result<Credentials, Error> {
    let no_role = || Error::other("AWS_WEB_IDENTITY_TOKEN_FILE needs a role; set AWS_ROLE_ARN");
    let (role, token) = (profile.setting("role_arn").ok_or_else(no_role)?, read_text(file)?);
    let region = profile.region().unwrap_or_else(|| REGION_DEFAULT.to_owned());
    let url = profile.endpoint("STS")?.map_or_else(|| aws_endpoint("sts", &region), Ok)?;
    let form = form_urlencoded::Serializer::new(String::new())
        .append_pair("Action", "AssumeRoleWithWebIdentity")
        .append_pair("Version", "2011-06-15")
        .append_pair("RoleArn", &role)
        .append_pair(
            "RoleSessionName",
            &profile.setting("role_session_name").unwrap_or("kvorum".into()),
        )
        .append_pair("WebIdentityToken", token.trim())
        .finish();
    let headers = [("content-type", "application/x-www-form-urlencoded".to_owned())];
    let exchange = || {
        let body = fetch(http, "POST", &url, &headers, &form, token.trim())?;
        let document = xml::parse(&body, "AssumeRoleWithWebIdentityResponse")?;
        temporary(|name| Some(xml::text(document.root(), name)))
    };
    exchange().map_err(|error| error.during("assume the role", &role))
}

fn of_process(command: &str) -> Result<Credentials, Error> {
    let run = || {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped());
        // Its output may contain secrets.
        let mut child = shell.stderr(Stdio::null()).spawn()?;
        let (mut stdout, (sender, receiver)) = (child.stdout.take().expect("piped"), channel());
        thread::Builder::new().spawn(move || sender.send(io::read_to_string(&mut stdout)))?;
        let output = receiver.recv_timeout(PROCESS_TIMEOUT).unwrap_or_else(|_| {
            child.kill().and(Err(io::Error::other("timed out; run it by hand to see why")))
        });
        child.wait().and_then(|status| Ok((status, output?)))
    };
    let result = match run() {
        Ok((status, output)) if status.success() => of_json(output.as_bytes()),
        Ok((status, _)) => Err(Error::other(format!("{status}; run it by hand to see why"))),
        Err(error) => Err(Error::other(error)),
    };
    result.map_err(|error| error.during("run", "the profile's credential_process"))
}

/// Asks the agent of ECS, or of EKS Pod Identity.
fn of_container(http: &Http, url: &Url) -> Result<Credentials, Error> {
    if url.scheme() != "https" && !is_local(url) {
        let message = "AWS_CONTAINER_CREDENTIALS_FULL_URI names another host; use https";
        return Err(Error::other(message));
    }
    let token = match variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(file) => Some(read_text(Path::new(&file))?.trim().to_owned()),
        None => variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"),
    };
    let headers = Vec::from_iter(token.clone().map(|token| ("authorization", token)));
    let body = fetch(http, "GET", url, &headers, "", &token.unwrap_or_default());
    body.and_then(|body| of_json(&body))
        .map_err(|it| it.during("get", "the container's credentials"))
}

/// Asks version 2 of EC2's instance metadata service.
fn of_instance(http: &Http, profile: &Profile) -> Result<Credentials, Error> {
    let endpoint = profile.setting("ec2_metadata_service_endpoint");
    let endpoint = endpoint.as_deref().unwrap_or(INSTANCE_METADATA).trim_end_matches('/');
    let ask = |method, path: &str, header: (&str, String)| {
        let url =
            parse_url("AWS_EC2_METADATA_SERVICE_ENDPOINT", &format!("{endpoint}/latest/{path}"))?;
        let body = fetch(http, method, &url, &[header], "", "")?;
        Ok(String::from_utf8_lossy(&body).trim().to_owned())
    };
    let get = || {
        let token = ask("PUT", "api/token", ("x-aws-ec2-metadata-token-ttl-seconds", "60".into()))?;
        let (roles, header) =
            ("meta-data/iam/security-credentials/", ("x-aws-ec2-metadata-token", token));
        let role = ask("GET", roles, header.clone())?;
        of_json(ask("GET", &format!("{roles}{role}"), header)?.as_bytes())
    };
    get().map_err(|error: Error| error.during("get", "the instance's credentials"))
}

/// Returns the body of a successful response. An error omits `secret`.
fn fetch(
    http: &Http,
    method: &str,
    url: &Url,
    headers: &[(&str, String)],
    body: &str,
    secret: &str,
) -> Result<Vec<u8>, Error> {
    let mut response = http.send(method, url, headers, body.as_bytes(), SILENCE_MAX)?;
    let (status, body) = (response.status().as_u16(), read_body(url, &mut response));
    if status == 200 {
        return body;
    }
    // STS sends XML, and a container's agent sends JSON.
    let body = body.unwrap_or_default();
    let document = xml::parse(&body, "ErrorResponse").or_else(|_| xml::parse(&body, "Error"));
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    let [code, message] = ["Code", "Message"].map(|name| match &document {
        Ok(document) => xml::text(document.root(), name),
        Err(_) => json[name].as_str().or(json[name.to_lowercase()].as_str()).unwrap_or_default(),
    });
    let cause = refusal(status, code, &without_secrets(message, [secret]));
    let kind = if status >= 500 || status == 429 { ErrorKind::Temporary } else { ErrorKind::Other };
    Err(Error::new(kind, format!("{cause}; check the role and its token")))
}

/// Removes secrets from a server's message, which may quote the request.
pub(crate) fn without_secrets<'a>(
    message: &str,
    secrets: impl IntoIterator<Item = &'a str>,
) -> String {
    let secrets = secrets.into_iter().filter(|secret| !secret.is_empty());
    secrets.fold(message.to_owned(), |message, secret| {
        let encoded: String = form_urlencoded::byte_serialize(secret.as_bytes()).collect();
        message.replace(secret, "(redacted)").replace(&encoded, "(redacted)")
    })
}

fn of_json(body: &[u8]) -> Result<Credentials, Error> {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    temporary(|name| json[name].as_str())
}

/// Reads the fields that all services of credentials return.
fn temporary<'a>(field: impl Fn(&'static str) -> Option<&'a str>) -> Result<Credentials, Error> {
    let text = |name| field(name).filter(|it| !it.is_empty()).map(str::to_owned);
    let (key, secret) = text("AccessKeyId").zip(text("SecretAccessKey")).ok_or_else(|| {
        Error::other("the response has no AccessKeyId and SecretAccessKey; check its source")
    })?;
    let expires_at = text("Expiration").and_then(|time| time.parse().ok());
    Ok(Credentials { key, secret, token: text("SessionToken").or(text("Token")), expires_at })
}
