//! Consumer groups.

use serde_json::json;

use super::{Fixture, encode, names};

mod slow {
    use super::*;

    #[test]
    fn a_group_has_lag_consumers_and_pages_of_pending_entries() {
        let mut fixture = Fixture::start(&[]);
        (1..=110).for_each(|id| fixture.run(&format!("XADD jobs {id}-0 f v")));
        fixture.run("XGROUP CREATE jobs mail 0");
        fixture.run("XREADGROUP GROUP mail ada COUNT 102 STREAMS jobs >");
        fixture.run("XREADGROUP GROUP mail bob COUNT 1 STREAMS jobs >");
        let (reader, other) = (fixture.user("r", "~job* +@read"), fixture.user("o", "~o* +@all"));
        let name = encode("mail");
        let mut request = json!({ "key": encode("jobs"), "name": name });
        assert_eq!(
            reader.call("stream-groups", request.clone())["rows"],
            json!([{ "name": name, "consumers": 2, "pending": 103, "last_id": "103-0", "lag": 7 }])
        );
        assert_eq!(
            names(&reader.call("stream-consumers", request.clone())["rows"]),
            ["ada", "bob"]
        );
        for route in ["stream-groups", "stream-consumers", "stream-pending"] {
            assert_eq!(other.send(route, request.clone()).status, 403);
            assert_eq!(reader.send(route, json!({ "key": encode("job"), "name": "" })).status, 422);
        }
        request["after"] = reader.call("stream-pending", request.clone())["after"].take();
        let page = reader.call("stream-pending", request.clone());
        assert_eq!(json!([page["rows"][0]["id"], page["after"]]), json!(["101-0", null]));
        request["consumer"] = encode("bob").into();
        assert_eq!(reader.call("stream-pending", request.clone())["rows"][0]["id"], "103-0");
        request["after"] = "x".into();
        assert_eq!(reader.send("stream-pending", request).status, 422);
    }
}
