//! Deletion by pattern, and the filter by type.

use serde_json::json;

use super::{Fixture, encode, names};

#[test]
fn only_the_previewed_versions_are_deleted() {
    let mut fixture = Fixture::start(&[]);
    fixture.run("MSET c:same 1 c:changed 1 c:gone 1 other 1");
    fixture.run("LOCK c:lock 1000000 me");
    fixture.run("SADD c:set 1");
    let session = fixture.session();
    let scan = |kind| json!({ "pattern": encode("c:*"), "type": kind });
    for route in ["search", "largest", "preview"] {
        assert_eq!(names(&session.call(route, scan("set"))["keys"]), ["c:set"]);
        assert_eq!(session.send(route, scan("sett")).status, 400);
    }
    assert_eq!(session.send("preview", json!({})).status, 400);
    let preview = session.call("preview", scan("string"));
    let too_many = json!({ "keys": vec![&preview["keys"][0]; 201] });
    assert_eq!(session.send("delete", too_many).status, 400);
    fixture.run("MSET c:changed 2 c:new 2");
    fixture.run("DEL c:gone");
    for (deleted, changed) in [(1, 2), (0, 3)] {
        let outcome = json!({
            "deleted": deleted, "changed": changed, "failed": 0, "unknown": 0, "error": null,
        });
        assert_eq!(session.call("delete", preview.clone()), outcome);
    }
    assert_eq!(session.all_keys(), ["c:changed", "c:lock", "c:new", "c:set", "other"]);
}

mod slow {
    use super::*;

    #[test]
    fn a_user_deletes_only_the_keys_that_it_may_write() {
        let mut fixture = Fixture::start(&[]);
        fixture.run("MSET app:1 v etc:1 v secret v");
        let app = fixture.user("app", "~app:* %R~etc:* +@all");
        let preview = app.call("preview", json!({ "pattern": encode("*") }));
        assert_eq!(names(&preview["keys"]), ["app:1", "etc:1"]);
        assert_eq!(
            fixture.user("reader", "~* +@read").call("delete", preview.clone())["failed"],
            2
        );
        let outcome = app.call("delete", preview);
        assert_eq!([&outcome["deleted"], &outcome["failed"]], [1, 1]);
        assert!(outcome["error"].to_string().contains("NOPERM"), "{outcome}");
        assert_eq!(app.all_keys(), ["etc:1"]);
    }
}
