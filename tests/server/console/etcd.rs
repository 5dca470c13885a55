//! The etcd keyspace.

use serde_json::{Value, json};

use super::{Fixture, encode, names};
use crate::support::http::try_send;
use crate::support::ports::free_address;

#[test]
fn a_node_without_the_port_names_the_flag() {
    let fixture = Fixture::start(&[]);
    let session = fixture.session();
    assert_eq!(session.call("session", json!({}))["etcd"], false);
    assert!(session.send("etcd-keys", json!({ "prefix": "" })).body.contains("--etcd-listen"));
}

mod slow {
    use super::*;

    #[test]
    fn a_user_reads_the_keys_of_its_etcd_permissions() {
        let etcd = free_address();
        let mut fixture = Fixture::start(&["--etcd-listen", &etcd]);
        let many = (0..101).map(|number| format!("/many/{number:03}"));
        for key in many.chain(["/a/1", "/a/b/2", "/one", "/one2", "/role/1"].map(String::from)) {
            let put = json!({ "key": encode(key), "value": encode("v") }).to_string();
            let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: {etcd}\r\n");
            assert_eq!(try_send(&etcd, &head, &put).unwrap().status, 200);
        }
        let (anonymous, key) = (fixture.session(), |key| json!({ "key": encode(key) }));
        let mut listing = json!({ "prefix": encode("/many/") });
        listing["after"] = anonymous.call("etcd-keys", listing.clone())["after"].take();
        assert_eq!(names(&anonymous.call("etcd-keys", listing)["rows"]), ["/many/100"]);
        assert_eq!(anonymous.call("etcd-key", key("/absent")), Value::Null);
        assert_eq!(anonymous.send("etcd-key", key("")).status, 422);

        fixture.run("ACL SETUSER etcd-role:r etcd~/role/*");
        let app = fixture.user("app", "etcd~/a/* etcd~/a/b/* etcd%R~/one etcd%W~/many/* etcd+r");
        let all = json!({ "prefix": "" });
        let listed = names(&app.call("etcd-keys", all.clone())["rows"]);
        assert_eq!(listed, ["/a/1", "/a/b/2", "/one", "/role/1"]);
        assert_eq!(app.call("etcd-key", key("/one"))["value"]["bytes"], encode("v"));
        assert_eq!(app.send("etcd-key", key("/one2")).status, 403);
        fixture.run("ACL SETUSER etcd-role:r resetetcd");
        assert_eq!(app.send("etcd-key", key("/role/1")).status, 403);
        let redis_only = fixture.user("redis", "~* +@all");
        assert_eq!(redis_only.send("etcd-keys", all).status, 403);
        assert_eq!(redis_only.send("etcd-key", key("/one")).status, 403);
    }
}
