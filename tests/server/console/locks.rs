//! The lists of locks and leases, and the commands behind them.

use serde_json::{Value, json};

use super::{Fixture, Session, encode, names};

fn read_all(session: &Session, name: &str) -> Vec<Value> {
    let (mut rows, mut after) = (Vec::new(), Value::Null);
    loop {
        let mut page = session.call(name, json!({ "after": after }));
        rows.append(page["rows"].as_array_mut().unwrap());
        after = page["after"].take();
        if after.is_null() {
            return rows;
        }
    }
}

#[test]
fn locks_have_their_holder_and_their_queue() {
    let mut fixture = Fixture::start(&[]);
    let ids = Vec::from_iter(
        (0..11).map(|n| fixture.query::<[u64; 2]>(&format!("LOCK job 1000000 c{n}"))[0]),
    );
    fixture.run("SET plain v");
    fixture.run("LOCK plain 1000000 waiter");
    let session = fixture.session();
    let locks = read_all(&session, "locks");
    let (job, plain) = (&locks[0], &locks[1]);
    assert_eq!((&job["holder"]["id"], &job["holder"]["token"]), (&json!(ids[0]), &json!(ids[0])));
    assert_eq!((&job["holder"]["value"], &job["waiting"]), (&json!(encode("c0")), &json!(10)));
    let waiters = job["waiters"].as_array().unwrap().iter().map(|it| it["id"].as_u64().unwrap());
    assert_eq!(Vec::from_iter(waiters), ids[1..9]);
    assert_eq!(
        (&plain["holder"], &plain["waiters"][0]["value"]),
        (&Value::Null, &json!(encode("waiter")))
    );
    fixture.run("DEL job");
    assert_eq!(read_all(&session, "locks")[0]["holder"]["value"], encode("c1"));
    assert_eq!(session.call("locks", json!({ "database": 1 }))["rows"], json!([]));
}

#[test]
fn long_lists_are_paged_and_survive_a_restart() {
    let mut fixture = Fixture::start(&[]);
    (0..300).for_each(|n| fixture.run(&format!("LOCK {n:03} 1000000 me")));
    fixture.run("SAVE");
    fixture.run("DEL 000");
    fixture.server.terminate();
    fixture.server.start_again();
    let (session, expected) =
        (fixture.session(), Vec::from_iter((1..300).map(|n| format!("{n:03}"))));
    assert_eq!(names(&read_all(&session, "locks").into()), expected);
    let leases = read_all(&session, "leases");
    assert_eq!(Vec::from_iter(leases.iter().flat_map(|it| names(&it["some_keys"]))), expected);
}

/// Their replies would differ between nodes.
#[test]
fn the_commands_do_not_run_in_a_log_entry() {
    let mut fixture = Fixture::start(&[]);
    let mut client = crate::support::resp::Resp::connect(fixture.server.address());
    for command in [&["LOCKS", ""][..], &["LEASE", "LIST"], &["LEASE", "OF", "k"]] {
        [&["MULTI"], &["SET", "k", "v"][..], command].iter().for_each(|words| client.send(words));
        let replies = client.ask(&["EXEC"]);
        assert!(replies[3].contains("cannot run in a transaction that writes"), "{replies:?}");
    }
    assert_eq!(fixture.query::<Option<u64>>("LEASE OF k"), None);
}
