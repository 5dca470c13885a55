//! Passwords, ACL users, TLS, and sources that forbid `PSYNC`.

use std::io::{self, Write as _};
use std::net::TcpListener;
use std::thread;

use super::workload::Workload;
use super::{Importer, Source, assert_equal, cli, load_library, run};
use crate::support::certificates::Certificates;
use crate::support::ports::free_address;
use crate::support::server::Server;

#[test]
fn a_replication_user_is_followed_over_tls_and_the_source_is_not_written() {
    let (server, files, address) = (Server::start(&[]), Certificates::new(), free_address());
    let [ca, certificate, key] = ["ca.crt", "node.crt", "node.key"].map(|name| files.word(name));
    let port = address.rsplit(':').next().unwrap();
    let source = Source::start(&format!(
        "--tls-port {port} --tls-ca-cert-file {ca} --tls-cert-file {certificate} \
         --tls-key-file {key}"
    ));
    source.run("ACL SETUSER mover on >p@ss +psync +replconf; SET before 1");
    let url = format!("rediss://mover:p%40ss@127.0.0.1:{port}");
    let [certificate, key] = ["ada.crt", "ada.key"].map(|name| files.word(name));
    let flags = format!(
        "--remote-ca-cert-file {ca} --remote-cert-file {certificate} --remote-key-file {key}"
    );
    cli(server.address(), &format!("import --from {url}")).expect(1, "certificate");
    cli(server.address(), &format!("import --from redis://127.0.0.1:{port}"))
        .expect(1, "rediss://");

    let mut importer = Importer::start(server.address(), &format!("{url} {flags}"));
    importer.wait_for("in sync");
    source.run("SET after 1");
    source.wait_for_replica();
    assert_eq!(source.run("DBSIZE"), ":2");
    let verify = format!("verify --against rediss://127.0.0.1:{port} {flags}");
    cli(server.address(), &verify).expect(0, "compared 2 keys: no differences");
}

#[test]
fn a_password_is_required_and_never_printed() {
    let (server, source) = (Server::start(&[]), Source::start("--requirepass s3cret"));
    let (target, address) = (server.address(), &source.address);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "s3cret\n").unwrap();
    // Redis quotes the arguments of an unknown command.
    let no_auth = Source::start("--rename-command AUTH HIDDEN");
    let with_file = format!("--remote-password-file {}", file.path().display());
    for (from, code, text) in [
        (format!("redis://{address}"), 1, "requires a password"),
        (format!("redis://:wrong-s3cret@{address}"), 1, "rejected the user or the password"),
        (format!("redis://:s3cret@{}", no_auth.address), 1, "rejected"),
        (format!("redis://:s3cret@{}", free_address()), 1, "cannot connect"),
        (format!("redis://:s3cret@{address}/2"), 2, "all databases"),
        (format!("http://:s3cret@{address}"), 2, "expected redis[s]://"),
        (format!("redis://:s3cret@{address} --dry-run"), 0, "would import 0 keys"),
        (format!("redis://:s3cret@{address}"), 0, "imported 0 keys"),
        (format!("redis://{address} {with_file}"), 0, "imported 0 keys"),
    ] {
        let ran = cli(target, &format!("import --from {from}"));
        assert!(!format!("{:?}", ran.expect(code, text)).contains("s3cret"), "{ran:?}");
    }
}

#[test]
fn without_psync_the_keys_are_copied_with_scan_and_dump() {
    let (server, source) = (Server::start(&[]), Source::start("--rename-command PSYNC HIDDEN"));
    let (target, import) = (server.address(), format!("import --from {}", source.url));
    Workload::new(&source.address).write(20);
    load_library(&source.address, "library");
    cli(target, &format!("{import} --follow")).expect(1, "cannot be followed without PSYNC");
    assert_equal(target, &source);

    run(target, "SET own 1");
    source.run("ACL SETUSER default -dump");
    cli(target, &format!("{import} --replace")).expect(1, "refused DUMP");
    assert_eq!(run(target, "EXISTS own"), ":1");
    source.run("ACL SETUSER default +dump -info");
    cli(target, &format!("{import} --replace")).expect(0, "not a point-in-time snapshot");
    assert_equal(target, &source);
}

#[test]
fn a_source_in_protected_mode_is_reported_with_the_remedy() {
    // A real Redis accepts loopback clients in protected mode.
    let (server, source) = (Server::start(&[]), TcpListener::bind("127.0.0.1:0").unwrap());
    let import = format!("import --from redis://{}", source.local_addr().unwrap());
    thread::spawn(move || {
        let (mut client, _) = source.accept()?;
        client.write_all(b"-DENIED Redis is running in protected mode because ...\r\n")?;
        io::copy(&mut client, &mut io::sink())
    });
    cli(server.address(), &import).expect(1, "--remote-password-file");
}
