//! The sources of credentials, all of them mocks, and the corrections that a server asks for.

use std::fs;
use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use super::*;
use crate::support::bucket::Fault;
use crate::support::bucket::web::{Request, response, serve};
use crate::support::certificates::Certificates;
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::server::Server;
use crate::support::until;

const TOKEN: &str = "session+token/secret";

/// Returns a command that lists the bucket, and has no key in its variables.
fn list(bucket: &Bucket, variables: &[(&str, &str)]) -> Command {
    let mut command = bucket.command(&format!("wal ranges {ARCHIVE}/"));
    command.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY");
    command.envs(variables.iter().copied());
    command
}

/// Returns the access key, the region and the session token of the last request.
fn identity(bucket: &Bucket, variables: &[(&str, &str)]) -> String {
    let output = list(bucket, variables).run();
    identity_of(&bucket.take_requests().pop().unwrap_or_else(|| panic!("{output:?}")))
}

fn identity_of(request: &Request) -> String {
    let scope = Vec::from_iter(request.headers["authorization"].split(['=', '/']).skip(1));
    let token = request.headers.get("x-amz-security-token").map_or("-", |it| it);
    format!("{} {} {token}", scope[0], scope[2])
}

fn temporary(key: &str, seconds: i64) -> Vec<u8> {
    let end = (Timestamp::now() + SignedDuration::from_secs(seconds)).to_string();
    let fields =
        json!({"AccessKeyId": key, "SecretAccessKey": "s", "Token": TOKEN, "Expiration": end});
    response(200, "", fields.to_string())
}

#[test]
fn profiles_are_read_from_the_files_of_aws() {
    let (bucket, directory) = (Bucket::in_memory(), tempfile::tempdir().unwrap());
    let [keys, config] =
        ["keys", "config"].map(|it| directory.path().join(it).display().to_string());
    fs::write(&keys, "\u{feff}[default]\r\naws_access_key_id = a\r\naws_secret_access_key = s\r\n")
        .unwrap();
    let process = r#"credential_process = echo '{"AccessKeyId":"b","SecretAccessKey":"s"}'"#;
    fs::write(&config, format!("[profile other]\nregion = eu-west-1\n{process}\n")).unwrap();
    let with = |profile| {
        [
            ("AWS_SHARED_CREDENTIALS_FILE", &*keys),
            ("AWS_CONFIG_FILE", &config),
            ("AWS_PROFILE", profile),
        ]
    };
    assert_eq!(identity(&bucket, &with("")), "a us-east-1 -");
    assert_eq!(identity(&bucket, &with("other")), "b eu-west-1 -");
    assert_has(&error_of(&mut list(&bucket, &with("typo"))), "no profile typo");
}

#[test]
fn the_endpoint_of_a_service_takes_precedence_in_a_profile() {
    let (bucket, config) = (Bucket::in_memory(), tempfile::NamedTempFile::new().unwrap());
    let (right, wrong) = (&bucket.endpoint, serve(|_| response(403, "", "")));
    let requests = |text: String, variable: &str| {
        fs::write(&config, format!("[default]\n{text}")).unwrap();
        let mut command = bucket.command(&format!("wal ranges {ARCHIVE}/"));
        command.env("AWS_CONFIG_FILE", config.path()).env("AWS_ENDPOINT_URL", variable);
        (error_of(&mut command), bucket.take_requests().len())
    };
    let nested = |service, url| format!("{service} =\n  endpoint_url = {url}\n");
    let with_services = |name, s3| {
        let services = nested("s3", s3) + &nested("sts", &wrong);
        format!("endpoint_url = {wrong}\nservices = {name}\n[services own]\n{services}")
    };
    assert_ne!(requests(with_services("own", right), "").1, 0);
    assert_ne!(requests(with_services("own", &wrong), right).1, 0);
    let in_profile = nested("s3", right) + &nested("sqs", &wrong);
    assert_ne!(requests(format!("endpoint_url = {wrong}\n{in_profile}"), "").1, 0);
    assert_has(&requests(with_services("typo", right), "").0, "no [services typo]");
}

#[test]
fn the_refusal_of_a_containers_agent_is_reported() {
    let agent = serve(|_| response(400, "", r#"{"code":"NoRole","message":"not\nassociated"}"#));
    let variables = [("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent)];
    let error = error_of(&mut list(&Bucket::in_memory(), &variables));
    assert_has(&error, "NoRole: not associated (HTTP 400)");
}

#[test]
fn a_web_identity_is_exchanged_and_its_token_stays_secret() {
    let (bucket, file) = (Bucket::in_memory(), tempfile::NamedTempFile::new().unwrap());
    let sts = serve(|request| {
        let (form, root) =
            (String::from_utf8(request.body).unwrap(), "AssumeRoleWithWebIdentityResponse");
        if !form.ends_with("WebIdentityToken=right") {
            return response(
                400,
                "",
                "<ErrorResponse><Code>Invalid</Code><Message>wrong-jwt</Message></ErrorResponse>",
            );
        }
        let fields = "<AccessKeyId>w</AccessKeyId><SecretAccessKey>s</SecretAccessKey>";
        response(200, "", format!("<{root}>{fields}<SessionToken>t</SessionToken></{root}>"))
    });
    let variables = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.path().to_str().unwrap()),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/backup"),
        ("AWS_ENDPOINT_URL_STS", &sts),
    ];
    fs::write(&file, "right\n").unwrap();
    assert_eq!(identity(&bucket, &variables), "w us-east-1 t");
    fs::write(&file, "wrong-jwt").unwrap();
    let error = error_of(&mut list(&bucket, &variables));
    assert!(error.contains("Invalid") && !error.contains("wrong-jwt"), "{error}");
}

#[test]
fn instance_metadata_is_used_only_on_request() {
    let (bucket, paths) = (Bucket::in_memory(), Arc::new(Mutex::new(Vec::new())));
    let seen = paths.clone();
    let service = serve(move |request| {
        seen.lock().unwrap().push(request.path.clone());
        match request.path.rsplit('/').next().unwrap() {
            "token" => response(200, "", "ticket"),
            _ if request.headers["x-aws-ec2-metadata-token"] != "ticket" => response(401, "", ""),
            "" => response(200, "", "role\n"),
            role => temporary(role, 3600),
        }
    });
    let endpoint = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*service);
    assert_has(&error_of(&mut list(&bucket, &[endpoint])), "no AWS credentials were found");
    assert_eq!(paths.lock().unwrap().len(), 0);
    let variables = [endpoint, ("AWS_EC2_METADATA_DISABLED", "false")];
    assert_eq!(identity(&bucket, &variables), format!("role us-east-1 {TOKEN}"));
}

#[test]
fn a_node_renews_the_credentials_of_its_container_and_logs_none() {
    let (bucket, count) = (Bucket::in_memory(), AtomicU32::new(0));
    let agent = serve(move |request| {
        assert_eq!(request.headers["authorization"], "permit");
        temporary(&format!("key{}", count.fetch_add(1, Ordering::Relaxed)), 2)
    });
    let mut place = bucket.place();
    place.under.retain(|variable| !variable.contains("ACCESS_KEY"));
    place.under.push(format!("AWS_CONTAINER_CREDENTIALS_FULL_URI={agent}/credentials"));
    place.under.push("AWS_CONTAINER_AUTHORIZATION_TOKEN=permit".into());
    let flags = ["--archive-dir", ARCHIVE, "--archive-interval=100ms", "--log-level=trace"];
    let mut cluster = Cluster::prepare_at(vec![place], 1, &flags);
    cluster.start_node(1);
    write_until(&cluster, "the third key is used", || {
        bucket.take_requests().iter().any(|it| identity_of(it).starts_with("key2 "))
    });
    assert_eq!(cluster.node(1).status("archive"), "ok");
    // S3 quotes the request in this error.
    bucket.set_faults(|request| {
        let quoted = &request.headers["x-amz-security-token"];
        let encoded = quoted.replace('+', "%2B").replace('/', "%2F");
        let message = format!("<Message>{quoted} {encoded}</Message>");
        Some(Fault::Reply(response(
            400,
            "",
            format!("<Error><Code>InvalidToken</Code>{message}</Error>"),
        )))
    });
    write_until(&cluster, "it fails", || cluster.text(1).ask("STATUS").contains("InvalidToken"));
    let log = cluster.terminate(1).stderr;
    assert!(
        log.contains("InvalidToken") && !log.contains("session+") && !log.contains("session%"),
        "{log}"
    );
}

#[test]
fn the_region_and_the_clock_of_the_server_are_adopted() {
    let bucket = Bucket::in_memory();
    bucket.set_faults(|request| {
        let (status, header) = if !identity_of(request).contains("eu-north-1") {
            (301, "x-amz-bucket-region: eu-north-1\r\n")
        } else if !request.headers["x-amz-date"].starts_with("20400101") {
            (403, "Date: Sun, 01 Jan 2040 12:00:00 GMT\r\n")
        } else {
            return None;
        };
        Some(Fault::Reply(response(status, header, "")))
    });
    let server = Server::start(&[]);
    succeeds(bucket.command("backup s3://backups/today.kv -u").arg(server.address()));
    assert_eq!(bucket.keys(""), ["today.kv"]);
}

#[test]
fn the_certificate_of_the_server_is_verified() {
    let (bucket, certificates, address) =
        (Bucket::in_memory(), Certificates::new(), free_address());
    let mut openssl = Command::new("openssl");
    openssl.args([
        "s_server",
        "-www",
        "-accept",
        &address,
        "-cert",
        &certificates.word("node.crt"),
    ]);
    let _server = Process::start(openssl.args(["-key", &certificates.word("node.key")]));
    until("it listens", || TcpStream::connect(&address).ok());
    let attempt = |authority: &Certificates| {
        let mut command = bucket.command(&format!("wal ranges {ARCHIVE}/"));
        command.env("AWS_ENDPOINT_URL", format!("https://{address}"));
        error_of(command.env("AWS_CA_BUNDLE", authority.path("ca.crt")))
    };
    assert_has(&attempt(&Certificates::new()), "name the server's CA in AWS_CA_BUNDLE");
    // The server is no bucket, but its page has arrived.
    assert_has(&attempt(&certificates), "check AWS_ENDPOINT_URL");
}
