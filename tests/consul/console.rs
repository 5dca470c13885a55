//! The console's view of the catalog, and its edits of keys with flags.

use serde_json::{Value, json};

use crate::harness::{Api, node};
use crate::support::browser::Browser;
use crate::support::http::try_send;
use crate::support::ports::free_address;
use crate::support::resp::{Resp, ask};
use crate::support::server::Server;
use crate::support::store::{Group, Store};

/// A client of the console's API.
struct Console {
    address: String,
    token: String,
}

impl Console {
    fn start() -> (Server, Api, Console) {
        let mut console = Console { address: free_address(), token: "none".into() };
        let (server, api) = node(&[
            "--console-listen",
            &console.address,
            "--fsync",
            "never",
            "--consul-database=0",
        ]);
        console.log_in(json!({}));
        (server, api, console)
    }

    fn log_in(&mut self, login: Value) {
        self.token = self.post("login", login)["token"].as_str().unwrap().into();
    }

    fn restrict(&mut self, server: &Server, rule: &str) {
        ask(
            &mut Resp::connect(server.address()),
            &format!("ACL SETUSER app on >pw ~* +@all {rule}"),
        );
        self.log_in(json!({ "user": "app", "password": "pw" }));
    }

    fn post(&self, name: &str, body: Value) -> Value {
        let Console { address, token } = self;
        let head = format!(
            "POST /api/{name} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\n\
             Authorization: Bearer {token}\r\n"
        );
        serde_json::from_str(&try_send(address, &head, &body.to_string()).unwrap().body).unwrap()
    }
}

fn register(api: &Api, name: &str, id: &str) {
    let check = json!({ "CheckID": id, "TTL": "1h", "Status": "passing" });
    api.put(
        "agent/service/register",
        json!({ "Name": name, "ID": id, "Tags": [id], "Check": check }),
    );
}

#[test]
fn the_catalog_is_listed_in_pages_for_permitted_users() {
    let (server, api, mut console) = Console::start();
    (0..60).for_each(|number| register(&api, "web", &format!("web-{number}")));
    register(&api.on_host(2), "db", "db");
    api.put("agent/check/warn/web-7?note=slow", "");
    api.on_host(2).put("agent/check/register", json!({ "Name": "disk", "TTL": "1h" }));
    let list = |request| console.post("services", request);
    let all = list(json!({}))["rows"].take();
    assert_eq!(json!([all[0]["counts"], all[1]["counts"]]), json!([[1, 0, 0], [0, 1, 59]]));
    let first = list(json!({ "service": "WEB" }));
    assert_eq!(first["rows"][0]["checks"]["some"][0]["output"], "slow");
    let last = list(json!({ "service": "web", "after": first["after"] }));
    assert_eq!((last["rows"].as_array().unwrap().len(), &last["after"]), (10, &Value::Null));
    assert_eq!(list(json!({ "filter": "127.0.0.2" }))["rows"], json!([all[0]]));

    console.restrict(&server, "-catalog");
    assert_eq!(console.post("session", json!({}))["services"], false);
    assert!(console.post("services", json!({})).to_string().contains("NOPERM"));
}

#[test]
fn each_group_lists_the_catalog_of_the_root() {
    let [api, dns, one, two] = [(); 4].map(|()| free_address());
    let mut store = Store::start_with(&[1], &["--consul-listen", &api, "--console-listen", &one]);
    let second = store.push(Group::launch(1, &["--dns-listen", &dns, "--console-listen", &two]));
    store.group(second).leader();
    store.join(second);
    store.move_key("a", second);
    register(&Api::at(&api), "web", "web");
    for address in [one, two] {
        let mut console = Console { address, token: "none".into() };
        console.log_in(json!({}));
        // This selects the second group.
        console.post("key", json!({ "key": "YQ==" }));
        assert_eq!(console.post("services", json!({}))["rows"][0]["name"], "web");
    }
}

#[test]
fn an_edit_keeps_the_flags_and_the_holder() {
    let (server, api, mut console) = Console::start();
    // In base64, `a` is `YQ==`.
    let edit = |console: &Console| {
        let stamp = console.post("key", json!({ "key": "YQ==" }))["stamp"].take();
        let change = json!({ "action": "set_string", "value": "YQ==", "range": [0, 1] });
        console.post("edit", json!({ "key": "YQ==", "stamp": stamp, "change": change })).to_string()
    };
    let session = api.session("");
    for flags in [0, 7, 1 << 32, u64::MAX] {
        api.put(&format!("kv/a?flags={flags}&acquire={session}"), "old");
        assert_eq!(edit(&console), "{}");
        let key = api.get("kv/a").json()[0].take();
        assert_eq!(json!([key["Flags"], key["Session"]]), json!([flags, session]));
        assert_eq!(api.get("kv/a?raw").body, "ald");
    }
    assert_eq!(console.post("key", json!({ "key": "YQ==" }))["flags"], u64::MAX.to_string());
    console.restrict(&server, "-mcget");
    assert!(edit(&console).contains("would clear the Consul flags"));
}

#[test]
fn it_shows_the_keys_of_the_reserved_database() {
    let mut console = Console { address: free_address(), token: "none".into() };
    let (_server, api) = node(&["--console-listen", &console.address]);
    api.put("kv/a?flags=7", "v");
    console.log_in(json!({}));
    assert_eq!(console.post("key", json!({ "key": "YQ==", "database": 14 }))["flags"], "7");
}

mod programs {
    use super::*;

    #[test]
    fn the_page_follows_a_check_and_shows_markup_as_text() {
        let (_server, api, console) = Console::start();
        register(&api, "<b>wéb", "one");
        let mut browser = Browser::open(&console.address);
        let shows =
            |text| format!("document.getElementById('services').innerText.includes({text:?})");
        for link in ["nav [data-view=services][href]:not([hidden])", "#services a"] {
            browser.wait_for(&format!("document.querySelector({link:?})"));
            browser.value(&format!("document.querySelector({link:?}).click()"));
        }
        browser.wait_for(&shows("TTL, 1 h"));
        assert_eq!(browser.text("services-title"), "Services › <b>wéb");
        api.put("agent/check/update/one", json!({ "Status": "critical", "Output": "<i>down" }));
        browser.wait_for(&shows("<i>down"));
        browser.wait_for(&shows("critical"));
    }
}
