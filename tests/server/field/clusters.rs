//! A client never writes to the wrong cluster.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kvorum::client::{Cause, Client, ErrorKind, Failure, Options, PipelineOptions};

use crate::support::cluster::{Cluster, Place};
use crate::support::process::{Process, Run as _};
use crate::support::server::{Server, kvorum};

/// The timeout of calls that find no server of their cluster.
const TIMEOUT: Duration = Duration::from_secs(1);

fn options() -> Options {
    Options { timeout: TIMEOUT, ..Options::default() }
}

#[track_caller]
fn is_refused(error: &kvorum::client::Error) {
    assert_eq!(error.kind(), ErrorKind::NotApplied, "{error}");
    let is_other = matches!(error.cause(), Cause::NoServer(Failure::OtherCluster { .. }));
    assert!(is_other, "{error}");
    assert!(error.to_string().contains("restart this program"), "{error}");
}

#[test]
fn a_foreign_store_at_a_known_address_gets_no_requests() {
    let mut own = Server::start(&[]);
    let address = own.address().to_owned();
    let client = Client::connect([&address], options()).unwrap();
    let mut pipeline = client.pipeline(PipelineOptions::default()).unwrap();
    client.set("k", "own").unwrap();
    let ticket = pipeline.set(b"k", b"own").unwrap();
    pipeline.wait(ticket).unwrap();
    own.kill();
    let other = Server::start(&["--listen", &address]);
    let last = other.status("last");
    // This request detects the closed connection.
    let ticket = pipeline.get(b"k").unwrap();
    pipeline.wait(ticket).unwrap_err();
    is_refused(&client.set("k", "lost").unwrap_err());
    is_refused(&client.get("k").unwrap_err());
    let ticket = pipeline.set(b"k", b"lost").unwrap();
    is_refused(&pipeline.wait(ticket).unwrap_err());
    assert_eq!(other.text().ask("GET k"), "NOT_FOUND");
    assert_eq!(other.status("last"), last, "not even a session was opened");
    // Status requests are allowed for any cluster.
    assert!(client.status(&address).is_ok());
}

/// Copied configurations: the same member list, and so the same cluster id.
#[test]
fn clusters_with_the_same_member_list_are_distinguished() {
    let places: Vec<Place> = (0..3).map(|_| Place::free()).collect();
    let again = places.iter().map(|place| Place {
        client: place.client.clone(),
        peer: place.peer.clone(),
        arguments: Vec::new(),
        under: Vec::new(),
    });
    let mut second = Cluster::prepare_at(again.collect(), 3, &[]);
    let mut first = Cluster::prepare_at(places, 3, &[]);
    (1..=3).for_each(|id| first.start_node(id));
    first.leader();
    let servers = first.servers();
    let client = Client::connect(servers.split(','), options()).unwrap();
    let mut pipeline = client.pipeline(PipelineOptions::default()).unwrap();
    client.set("k", "first").unwrap();
    let ticket = pipeline.set(b"k", b"first").unwrap();
    pipeline.wait(ticket).unwrap();
    let mut prompt =
        Process::start(kvorum().args(["cli", "--timeout-ms", "1000", "--servers", &servers]));
    let mut ask = |line: &str| {
        prompt.send(format!("{line}\n"));
        prompt.line()
    };
    assert_eq!(ask("SET k prompt"), "OK");

    (1..=3).for_each(|id| first.kill(id));
    (1..=3).for_each(|id| second.start_node(id));
    let leader = second.leader();
    let ticket = pipeline.get(b"k").unwrap();
    pipeline.wait(ticket).unwrap_err();
    ask("PING");
    is_refused(&client.set("k", "lost").unwrap_err());
    let ticket = pipeline.set(b"k", b"lost").unwrap();
    is_refused(&pipeline.wait(ticket).unwrap_err());
    let refused = ask("SET k lost");
    assert!(refused.starts_with("ERROR NO_SERVER ") && refused.contains("another"), "{refused}");
    prompt.close_stdin();
    prompt.wait();
    assert_eq!(second.text(leader).ask("GET k"), "NOT_FOUND");
    // New clients adopt the second cluster.
    let client = Client::connect(servers.split(','), options()).unwrap();
    client.set("k", "second").unwrap();
}

#[test]
fn a_command_with_the_servers_of_two_stores_writes_to_none() {
    let stores = [Server::start(&[]), Server::start(&[])];
    let last = stores.each_ref().map(|store| store.status("last"));
    let servers = format!("{},{}", stores[0].address(), stores[1].address());
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    let file = file.to_str().unwrap();
    for command in [
        &["set", "k", "v"][..],
        &["delete", "k"],
        &["member", "remove", "1"],
        &["cli"],
        &["backup", file],
        &["export", file],
        &["snapshot"],
        &["bench", "--seconds", "1", "--connections", "2"],
        &["bench", "--seconds", "1", "--connections", "2", "--protocol", "text"],
    ] {
        let arguments = [command, &["--servers", &servers]].concat();
        let output = kvorum().args(&arguments).run();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{command:?}: {printed}");
        assert_eq!(printed.lines().count(), 1, "{command:?}: {printed}");
        for store in &stores {
            assert!(printed.contains(store.address()), "{command:?}: {printed}");
        }
    }
    assert_eq!(stores.each_ref().map(|store| store.status("last")), last);
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

/// A forwarded port, as `docker run -p` creates.
struct Mapped {
    address: String,
    sockets: Arc<Mutex<Vec<TcpStream>>>,
}

impl Mapped {
    fn to(server: &Server) -> Mapped {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let sockets = Arc::new(Mutex::new(Vec::new()));
        let (to, all) = (server.address().to_owned(), Arc::clone(&sockets));
        // Ends with the process.
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let Ok(server) = TcpStream::connect(&to) else { continue };
                let again = |stream: &TcpStream| stream.try_clone().unwrap();
                all.lock().unwrap().extend([again(&client), again(&server)]);
                for (mut from, mut into) in [(again(&client), again(&server)), (server, client)] {
                    std::thread::spawn(move || {
                        let _ = std::io::copy(&mut from, &mut into);
                        let _ = into.shutdown(Shutdown::Write);
                    });
                }
            }
        });
        Mapped { address, sockets }
    }

    fn cut_all(&self) {
        for socket in self.sockets.lock().unwrap().drain(..) {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

/// For this client, the node's advertised address belongs to another server.
#[test]
fn a_client_keeps_to_a_mapped_port() {
    let foreign = Server::start(&[]);
    let last = foreign.status("last");
    let own = Server::start(&["--advertise", foreign.address()]);
    let named = format!("member=1={}/", foreign.address());
    assert!(own.text().ask("MEMBERS").contains(&named), "it names the foreign address");
    let mapped = Mapped::to(&own);
    let client = Client::connect([&mapped.address], options()).unwrap();
    let mut pipeline = client.pipeline(PipelineOptions::default()).unwrap();
    for round in ["before", "after"] {
        client.set("client", round).unwrap();
        client.members().unwrap();
        assert_eq!(client.leader().unwrap().as_deref(), Some(foreign.address()));
        client.set("client again", round).unwrap();
        let ticket = pipeline.set(b"pipeline", round.as_bytes()).unwrap();
        pipeline.wait(ticket).unwrap();
        for key in ["client", "client again", "pipeline"] {
            let found = client.get(key).unwrap().expect("it was written");
            assert_eq!(found.value, round.as_bytes(), "{key}");
        }
        mapped.cut_all();
    }
    let output = kvorum()
        .args(["cli", "--servers", &mapped.address])
        .run_with_input("PING\nSET prompt v\nGET prompt\n");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "PONG\nOK\nVALUE v\n");
    assert_eq!(foreign.status("last"), last);
}

/// Retrying could not succeed.
#[test]
fn a_call_fails_when_all_servers_belong_to_another_cluster() {
    const LONG: Duration = Duration::from_secs(600);
    let mut own = Server::start(&[]);
    let address = own.address().to_owned();
    let client = Client::connect([&address], Options { timeout: LONG, ..options() }).unwrap();
    let mut pipeline = client.pipeline(PipelineOptions::default()).unwrap();
    client.set("k", "own").unwrap();
    own.kill();
    let other = Server::start(&["--listen", &address]);
    let began = Instant::now();
    is_refused(&client.get("k").unwrap_err());
    is_refused(&client.set("k", "lost").unwrap_err());
    let tickets = [pipeline.set(b"k", b"lost").unwrap(), pipeline.get(b"k").unwrap()];
    for ticket in tickets {
        is_refused(&pipeline.wait(ticket).unwrap_err());
    }
    assert!(began.elapsed() < LONG / 2);
    assert_eq!(other.text().ask("GET k"), "NOT_FOUND");
}

#[test]
fn a_command_waits_for_a_cluster_that_is_just_starting() {
    let address = Place::free().client;
    let mut set = Process::start(kvorum().args([
        "set",
        "--timeout-ms",
        "30000",
        "--servers",
        &address,
        "k",
        "v",
    ]));
    let server = Server::start(&["--listen", &address]);
    let output = set.output();
    assert_eq!(output.stdout, b"OK\n");
    assert_eq!(server.text().ask("GET k"), "VALUE v");
}

/// A client may have read newer data than the backup has.
#[test]
fn a_restored_cluster_has_a_new_identity() {
    let directory = tempfile::tempdir().unwrap();
    let (backup, data) = (directory.path().join("backup"), directory.path().join("restored"));
    let run = |arguments: &[&str]| {
        let output = kvorum().args(arguments).run();
        assert!(output.status.success(), "{output:?}");
    };
    let mut own = Server::start(&[]);
    let address = own.address().to_owned();
    let client = Client::connect([&address], options()).unwrap();
    client.set("k", "v").unwrap();
    run(&["backup", "--servers", &address, backup.to_str().unwrap()]);
    own.kill();
    run(&["restore", "--data", data.to_str().unwrap(), backup.to_str().unwrap()]);
    let restored = Server::start_in(&data, &["--listen", &address]);
    is_refused(&client.set("k", "lost").unwrap_err());
    assert_eq!(restored.text().ask("GET k"), "VALUE v");
}
