//! The password of `--password-file` belongs to the cluster, and guards the peer port too.

use std::fs;
use std::path::Path;

use tempfile::NamedTempFile;

use crate::support::cluster::{Cluster, Place};
use crate::support::resp::Resp;
use crate::support::{program, skipped, until};

fn private_file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    file
}

fn flag<'a>(name: &'a str, file: &'a NamedTempFile) -> [&'a str; 2] {
    [name, file.path().to_str().unwrap()]
}

fn start(cluster: &mut Cluster, id: usize, password: &str) {
    cluster.start_node_with(id, &flag("--password-file", &private_file(password)));
}

fn restart(cluster: &mut Cluster, id: usize, password: &str) {
    cluster.terminate(id);
    start(cluster, id, password);
}

/// Returns the reply to a command, or the refusal of the password, which may be empty.
fn run(cluster: &Cluster, id: usize, password: &str, line: &str) -> String {
    let mut client = Resp::connect(cluster.address(id));
    let mut ask = |words: &[&str]| {
        client.send(words);
        client.try_next().unwrap_or_default().trim_end().to_owned()
    };
    let login = if password.is_empty() { "+OK".into() } else { ask(&["AUTH", password]) };
    if login == "+OK" { ask(&Vec::from_iter(line.split(' '))) } else { login }
}

fn await_reply(cluster: &Cluster, id: usize, password: &str, line: &str, expected: &str) {
    until(&format!("node {id} replies {expected} to {line} with {password:?}"), || {
        run(cluster, id, password, line).contains(expected).then_some(())
    });
}

fn await_write(cluster: &Cluster, id: usize, password: &str) {
    await_reply(cluster, id, password, "SET card 4111", "+OK");
}

fn await_stored(cluster: &Cluster, password: &str) {
    cluster.running().for_each(|id| await_reply(cluster, id, password, "ACL LIST", "#0000"));
}

fn await_refusal(cluster: &mut Cluster, id: usize, password: &str, message: &str) {
    cluster.wait_for_log(id, message);
    let info = run(cluster, id, password, "INFO keyspace");
    assert!(info.contains("Keyspace") && !info.contains("keys="), "{info}");
}

#[test]
fn a_member_without_the_file_requires_the_password() {
    let secret = private_file("a secret of the peers");
    let mut cluster = Cluster::prepare(3, 1, &flag("--cluster-secret-file", &secret));
    (1..=2).for_each(|id| start(&mut cluster, id, "correct"));
    (3..=4).for_each(|id| cluster.start_node(id));
    await_stored(&cluster, "correct");
    for id in 3..=4 {
        await_write(&cluster, id, "correct");
        assert!(run(&cluster, id, "", "GET card").starts_with("-NOAUTH"));
    }
}

#[test]
fn a_password_changes_when_most_voters_have_it_and_an_old_file_does_not_bring_it_back() {
    let mut cluster = Cluster::prepare(3, 0, &[]);
    (1..=3).for_each(|id| start(&mut cluster, id, "old"));
    await_stored(&cluster, "old");
    restart(&mut cluster, 1, "new");
    await_write(&cluster, 1, "old");
    await_reply(&cluster, 1, "new", "PING", "-WRONGPASS");
    restart(&mut cluster, 2, "new");
    (1..=3).for_each(|id| await_write(&cluster, id, "new"));
    restart(&mut cluster, 3, "old");
    await_write(&cluster, 3, "new");
    (1..=3).for_each(|id| await_reply(&cluster, id, "old", "PING", "-WRONGPASS"));

    // Node 3 misses this change, and then has only the former password in its log.
    cluster.terminate(3);
    (1..=2).for_each(|id| restart(&mut cluster, id, "old"));
    await_write(&cluster, 1, "old");
    start(&mut cluster, 3, "old");
    await_write(&cluster, 3, "old");
}

#[test]
fn a_revoked_password_stays_revoked_on_all_members() {
    let mut cluster = Cluster::prepare(3, 0, &[]);
    (1..=3).for_each(|id| start(&mut cluster, id, "leaked"));
    await_reply(&cluster, 1, "leaked", "ACL SETUSER default resetpass >fresh", "+OK");
    for id in 1..=3 {
        await_write(&cluster, id, "fresh");
        restart(&mut cluster, id, "leaked");
        await_write(&cluster, id, "fresh");
        await_reply(&cluster, id, "leaked", "PING", "-WRONGPASS");
    }
}

#[test]
fn the_password_of_one_member_does_not_outlast_its_revocation() {
    let mut cluster = Cluster::start(3);
    assert_eq!(run(&cluster, cluster.leader(), "", "ACL SETUSER default >leaked"), "+OK");
    await_write(&cluster, 3, "leaked");
    restart(&mut cluster, 3, "leaked");
    await_reply(&cluster, 1, "leaked", "ACL SETUSER default resetpass >fresh", "+OK");
    await_write(&cluster, 3, "fresh");
    await_reply(&cluster, 3, "leaked", "PING", "-WRONGPASS");
}

#[test]
fn a_held_cluster_refuses_to_revoke_a_password_that_it_has_not_stored() {
    let flags = ["--hold-cluster-version", "11", "--quorum-timeout-ms", "200"];
    let mut cluster = Cluster::prepare(1, 0, &flags);
    start(&mut cluster, 1, "leaked");
    let reply = run(&cluster, 1, "leaked", "ACL SETUSER default resetpass >fresh");
    assert!(reply.contains("before the cluster has stored it"), "{reply}");
}

#[test]
fn nodes_get_a_password_and_lose_it_one_at_a_time() {
    let mut cluster = Cluster::prepare(3, 1, &[]);
    (1..=3).for_each(|id| cluster.start_node(id));
    await_write(&cluster, 1, "");
    for id in 1..=3 {
        restart(&mut cluster, id, "correct");
        await_write(&cluster, id, "correct");
    }
    await_stored(&cluster, "correct");
    for id in 1..=3 {
        cluster.terminate(id);
        cluster.start_node(id);
        await_write(&cluster, id, "correct");
        assert!(run(&cluster, id, "", "GET card").starts_with("-NOAUTH"));
    }
    cluster.start_node(4);
    await_refusal(&mut cluster, 4, "", "the same --password-file");
    await_reply(&cluster, 1, "correct", "ACL SETUSER default nopass", "+OK");
    (1..=4).for_each(|id| await_write(&cluster, id, ""));
}

#[test]
fn a_process_without_the_password_gets_no_data_from_the_peer_port() {
    let mut cluster = Cluster::prepare(3, 1, &[]);
    cluster.start_node(4);
    (1..=3).for_each(|id| start(&mut cluster, id, "correct"));
    await_write(&cluster, 1, "correct");
    await_refusal(&mut cluster, 4, "", "the same --password-file");
    restart(&mut cluster, 4, "guess");
    await_refusal(&mut cluster, 4, "guess", "different cluster secrets");
    restart(&mut cluster, 4, "correct");
    await_reply(&cluster, 4, "correct", "GET card", "4111");
}

#[test]
fn a_process_of_another_user_gets_no_data_of_a_closed_store() {
    if !rustix::process::geteuid().is_root() {
        return skipped("a peer of another user", "the test needs root");
    }
    let under = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    // The capability lets that user run the binary wherever it is.
    let capability = ["--inh-caps=+dac_override", "--ambient-caps=+dac_override"];
    let under = under.into_iter().chain(capability).map(str::to_owned).collect();
    let places = vec![Place::free(), Place { under, ..Place::free() }];
    let mut cluster = Cluster::prepare_at(places, 1, &[]);
    cluster.start_node(1);
    await_write(&cluster, 1, "");
    assert_eq!(run(&cluster, 1, "", "ACL SETUSER default >correct"), "+OK");
    cluster.start_node(2);
    await_refusal(&mut cluster, 2, "", "runs as the user 65534");
}

mod programs {
    use super::*;

    #[test]
    fn a_cluster_of_0_1_5_with_a_password_is_upgraded_one_node_at_a_time() {
        let Some(old) = program("kvorum-0.1.5", "kvorum") else { return };
        let password = private_file("correct");
        let mut cluster = Cluster::prepare(3, 0, &flag("--password-file", &password));
        (1..=3).for_each(|id| cluster.try_start_release(id, Path::new(&old)).unwrap());
        for id in 1..=3 {
            (1..=3).for_each(|id| await_write(&cluster, id, "correct"));
            cluster.terminate(id);
            cluster.start_node(id);
        }
        await_stored(&cluster, "correct");
    }
}
