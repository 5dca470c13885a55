//! The page in a headless browser, used by keyboard. The steps share one browser, which is slow to
//! start.

use serde_json::json;

use super::{Fixture, connect, encode, hostile_names};
use crate::support::browser::Browser;
use crate::support::cluster::Place;
use crate::support::http::try_send;

const ROWS: &str = "[...document.querySelectorAll('[role=treeitem] .name')]";

fn resize(browser: &mut Browser, width: u32) {
    let screen = json!({ "width": width, "height": 640, "deviceScaleFactor": 1, "mobile": false });
    browser.call("Emulation.setDeviceMetricsOverride", screen);
}

fn wait_for_text(browser: &mut Browser, selector: &str, text: &str) {
    browser.wait_for(&format!("document.querySelector({selector:?}).innerText.includes({text:?})"));
}

fn save(browser: &mut Browser, label: &str) {
    browser.activate(label);
    browser.wait_for("!document.querySelector('dialog:not(#login)')");
}

fn hostile_names_are_text_and_round_trip(fixture: &mut Fixture, browser: &mut Browser) {
    let names = hostile_names();
    names.iter().for_each(|name| fixture.set(name, name));
    browser.wait_for(&format!("{ROWS}.length == {}", names.len()));
    browser.press("/");
    browser.fill("*");
    wait_for_text(browser, "#tree-status", &format!("{} matches", names.len()));
    let labels = browser.value(&format!("{ROWS}.map(it => it.textContent.slice(0, 20))"));
    let expected = json!([
        "(empty)",
        r"\x20a\x20",
        "../../a",
        "<img src=x onerror=w",
        "<script>window.hacke",
        r"a\x00b",
        r"a\nb",
        r"a\\x00b",
        r"a\u{202e}gnp.exe",
        r"e\u{301}",
        "k".repeat(20),
        "\u{e9}",
        r"\xff\xfe",
    ]);
    assert_eq!(labels, expected);
    // Each key is opened, and saved without a change.
    let ask = |fixture: &mut Fixture, command: &str, name: &[u8]| -> redis::Value {
        redis::cmd(command).arg(name).query(&mut fixture.redis).unwrap()
    };
    for (at, name) in names.iter().enumerate() {
        let redis::Value::Int(version) = ask(fixture, "VERSION", name) else { panic!("a number") };
        browser.value("document.getElementById('tree').focus()");
        browser.press(if at == 0 { "Home" } else { "ArrowDown" });
        browser.press("Enter");
        browser.wait_for(&format!(
            "document.querySelector('#key-facts:not([hidden]) :nth-child(5) dd')\
             .innerText == {version}"
        ));
        browser.activate("Edit");
        save(browser, "Save");
        assert_ne!(ask(fixture, "VERSION", name), redis::Value::Int(version));
        assert!(ask(fixture, "GET", name) == redis::Value::BulkString(name.clone()), "{at}");
    }
    assert_eq!(fixture.query::<usize>("DBSIZE"), names.len());
    let all = Vec::from_iter(names.iter().map(encode));
    let typed_back = format!(
        "import('/bytes.js').then(({{ escapeName, unescape }}) => \
         {all:?}.map(atob).every(name => unescape(escapeName(name)) === name))"
    );
    assert_eq!(browser.value(&typed_back), true);
    let quoted = format!(
        "import('/words.js').then(({{ quote, splitWords }}) => \
         splitWords({all:?}.map(atob).map(quote).join(' ')).map(btoa))"
    );
    assert!(browser.value(&quoted) == json!(all));
    assert_eq!(browser.value("!window.hacked && !document.querySelector('main img')"), true);
}

fn json_keeps_its_bytes_and_a_conflict_is_shown(fixture: &mut Fixture, browser: &mut Browser) {
    let json =
        |n: u8| format!(r#"{{"n": {n}, "id": 12345678901234567890, "id": 1.0e2, "s": "\u00e9"}}"#);
    fixture.set("app:json", json(1));
    browser.value("location.hash = 'keys/0/app:json'");
    wait_for_text(browser, "#value", "{\n  \"n\": 1,\n  \"id\": 12345678901234567890,");
    browser.activate("Edit");
    let draft = browser.value("document.activeElement.value.replace('1,', '2,')");
    browser.fill(draft.as_str().unwrap());
    fixture.set("app:json", json(3));
    wait_for_text(browser, "#value", "\"n\": 3");
    assert_eq!(browser.value("document.activeElement.value"), draft, "the form is not updated");
    browser.activate("Save");
    wait_for_text(browser, ".conflict", "\"n\": 3");
    assert_eq!(fixture.query::<String>("GET app:json"), json(3));
    browser.wait_for("!document.querySelector('[aria-busy]')");
    save(browser, "Save anyway");
    assert_eq!(fixture.query::<String>("GET app:json"), json(2));

    wait_for_text(browser, "#value", "\"n\": 2");
    browser.activate("Set TTL");
    browser.fill("2 d 1h");
    save(browser, "Save");
    assert!(fixture.query::<u64>("TTL app:json") > 2 * 86_400);
    wait_for_text(browser, "#key-facts", "2 d");
    browser.activate("Delete");
    save(browser, "Delete");
    wait_for_text(browser, "#key-error", "This key does not exist.");
}

fn focus(browser: &mut Browser, selector: &str) {
    let element = format!("document.querySelector({selector:?})");
    browser.wait_for(&format!("{element}.focus(), {element} == document.activeElement"));
}

fn enter_command(browser: &mut Browser, line: &str) {
    browser.wait_for("document.activeElement.matches('form:not([aria-busy]) #command-line')");
    browser.fill(line);
    browser.press("Enter");
}

fn commands_are_completed_confirmed_and_recalled(fixture: &mut Fixture, browser: &mut Browser) {
    const LAST: &str = ".result:last-child";
    browser.value("location.hash = 'command/0'");
    enter_command(browser, r#"SET 'my key' "<b>\xff""#);
    wait_for_text(browser, LAST, "OK");
    for (typed, completed) in [("getr", "GETRANGE "), ("GET my", "GET \"my key\" ")] {
        browser.fill(typed);
        browser.wait_for("document.activeElement.ariaExpanded == 'true'");
        browser.press("Tab");
        assert_eq!(browser.value("document.activeElement.value"), completed);
    }
    browser.press("Enter");
    wait_for_text(browser, LAST, r"<b>\xff");

    for (name, rest) in [("ACL", "SETUSER new >s3cret"), ("AUTH", "s3cret"), ("ATUH", "s3cret")] {
        enter_command(browser, &format!("{name} {rest}"));
        if name == "ACL" {
            wait_for_text(browser, "dialog[open]", "ACL (redacted)");
            save(browser, "Run");
        }
        wait_for_text(browser, LAST, &format!("{name} (redacted)"));
    }
    let kept = "(document.body.textContent + JSON.stringify(sessionStorage)).includes('s3cret')";
    assert_eq!(browser.value(kept), false);
    browser.press("ArrowUp");
    assert_eq!(browser.value("document.activeElement.value"), "ATUH s3cret");
    browser.press("ArrowUp");
    assert_eq!(browser.value("document.activeElement.value"), "GET \"my key\" ");

    // A second Enter cancels.
    enter_command(browser, "flushdb");
    browser.press("Enter");
    enter_command(browser, "'FLUSHDB'");
    assert_ne!(fixture.query::<usize>("DBSIZE"), 0);
    save(browser, "Run");
    wait_for_text(browser, LAST, "OK");
    assert_eq!(fixture.query::<usize>("DBSIZE"), 0);
    assert_eq!(browser.value(kept), false, "a later command does not store the mistyped one");
}

fn a_pending_entry_is_claimed_and_acknowledged(fixture: &mut Fixture, browser: &mut Browser) {
    (1..=3).for_each(|id| fixture.run(&format!("XADD jobs {id} task mail{id}")));
    fixture.run("XGROUP CREATE jobs workers 0");
    fixture.run("XREADGROUP GROUP workers <b>one COUNT 1 STREAMS jobs >");
    browser.value("location.hash = 'keys/0/jobs'");
    wait_for_text(browser, "#consumers", "workers\t1\t2\t1\t1-0");
    browser.activate("Details");
    wait_for_text(browser, "#consumers", "1-0\t<b>one");
    browser.activate("Claim");
    browser.fill("two");
    save(browser, "Claim");
    wait_for_text(browser, "#consumers", "1-0\ttwo");
    browser.activate("Acknowledge");
    save(browser, "Acknowledge");
    wait_for_text(browser, "#consumers", "No entries are pending.");
}

fn renaming_asks_before_it_replaces_a_key(fixture: &mut Fixture, browser: &mut Browser) {
    fixture.run("MSET draft new cache:1 old");
    browser.value("location.hash = 'keys/0/draft'");
    wait_for_text(browser, "#value", "new");
    browser.activate("Rename");
    browser.fill("cache:1");
    browser.press("Enter");
    save(browser, "Replace");
    wait_for_text(browser, "#key-name", "cache:1");
    assert_eq!(fixture.query::<String>("GET cache:1"), "new");
}

fn only_the_previewed_keys_are_deleted(fixture: &mut Fixture, browser: &mut Browser) {
    let pairs = String::from_iter((0..250).map(|number| format!(" cache:{number} old")));
    fixture.run(&format!("MSET other old{pairs}"));
    fixture.run("SADD cache:set member");
    focus(browser, "#type");
    browser.press("s");
    browser.wait_for("document.activeElement.value == 'string'");
    browser.activate("Delete by pattern");
    browser.fill("cache:*");
    browser.press("Enter");
    wait_for_text(browser, "dialog[open]", "Delete 250 keys");
    fixture.run("MSET cache:7 written cache:later created");
    browser.activate("Delete 250 keys");
    wait_for_text(browser, "dialog[open]", "Deleted 249 of 250 keys. Skipped 1");
    save(browser, "Close");
    browser.wait_for(&format!("{ROWS}.map(it => it.textContent) == 'cache:7,cache:later,other'"));
    assert!(fixture.query::<bool>("EXISTS cache:set"));
    // Without the filter, the same keys are labelled relative to their folder.
    browser.value("document.forms.search.reset(); document.forms.search.requestSubmit()");
    browser
        .wait_for(&format!("{ROWS}.map(it => it.textContent) == 'cache:,7,later,set,jobs,other'"));
}

/// Runs a statement on the `reply` to each request of one name, in place of any earlier statement.
fn alter_replies(browser: &mut Browser, name: &str, statement: &str) {
    browser.value(&format!(
        "window.realFetch ??= fetch; window.fetch = async (url, options) => {{
            const response = await realFetch(url, options);
            if (url != '/api/{name}') return response;
            const reply = await response.json();
            {statement};
            return Response.json(reply);
        }}"
    ));
}

fn gaps_and_unknown_outcomes_are_shown(browser: &mut Browser) {
    alter_replies(browser, "changes", "reply.has_leader = false");
    wait_for_text(browser, "#trouble", "This node has no leader.");
    wait_for_text(browser, "#live", "not live");
    let gap = "reply.missing = [{ group: 2, error: 'down' }]";
    alter_replies(browser, "changes", gap);
    wait_for_text(browser, "#trouble", "Keys of group 2 may be missing.");
    alter_replies(browser, "preview", gap);
    browser.activate("Delete by pattern");
    browser.fill("other");
    browser.press("Enter");
    wait_for_text(browser, "dialog[open]", "The scan is incomplete");
    alter_replies(browser, "delete", "throw new Error('lost')");
    browser.activate("Delete 1 key");
    wait_for_text(browser, "dialog[open]", "of 1 key. 1 key may or may not have been deleted.");
    save(browser, "Close");
}

fn a_client_is_disconnected(fixture: &Fixture, browser: &mut Browser) {
    let mut client = connect(fixture.server.address());
    redis::cmd("CLIENT").arg(&["SETNAME", "<b>stuck"]).exec(&mut client).unwrap();
    browser.value("location.hash = 'clients/0'");
    focus(browser, "#clients input");
    browser.fill("stuck");
    wait_for_text(browser, "#clients", "1 client");
    wait_for_text(browser, "#clients", "<b>stuck");
    browser.activate("Disconnect");
    save(browser, "Disconnect");
    wait_for_text(browser, "#clients", "No client matches");
    assert!(redis::cmd("PING").exec(&mut client).is_err());
    focus(browser, "#clients input");
    let copy = "reply.rows.push(...reply.rows.map(it => ({ ...it, is_own: 0, other_node: 3 })))";
    alter_replies(browser, "clients", copy);
    browser.fill("console");
    wait_for_text(browser, "#clients", "disconnect on node 3");
}

fn an_etcd_key_is_shown_as_text(etcd: &str, browser: &mut Browser) {
    let head =
        format!("POST /v3/kv/put HTTP/1.1\r\nHost: {etcd}\r\nContent-Type: application/json\r\n");
    let put = json!({ "key": encode("<b>key"), "value": encode("<b>value") });
    assert_eq!(try_send(etcd, &head, &put.to_string()).unwrap().status, 200);
    browser.value("location.hash = 'etcd/0'");
    browser.activate("View");
    wait_for_text(browser, "dialog[open]", "<b>value");
    save(browser, "Close");
}

fn a_document_is_folded_and_edited(fixture: &mut Fixture, browser: &mut Browser) {
    let act = |browser: &mut Browser, start: &str, end: &str| {
        focus(browser, &format!("[aria-label^={start}][aria-label$='{end}']"));
        browser.press("Enter");
    };
    fixture.run(r#"JSON.SET doc $ {"<img>\"]\\\né":[18446744073709551615,1.0],"1":true}"#);
    browser.value("location.hash = 'keys/0/doc'");
    focus(browser, "#value [aria-expanded=true]");
    browser.press("Enter");
    wait_for_text(browser, "#value", "[18446744073709551615,1.0]");
    browser.press("Enter");
    act(browser, "Remove", "[1]");
    fixture.run("JSON.ARRINSERT doc $.* 0 7");
    browser.activate("Remove");
    wait_for_text(browser, ".conflict", "start again");
    save(browser, "Cancel");
    act(browser, "Edit", "[2]");
    browser.fill("9007199254740993");
    save(browser, "Save");
    wait_for_text(browser, "#value", "9007199254740993");
    act(browser, "Add", "$");
    browser.fill("*");
    focus(browser, "textarea");
    browser.fill("\"<img>\"");
    fixture.run("JSON.TOGGLE doc $['1']");
    browser.activate("Add");
    wait_for_text(browser, "dialog:not([aria-busy]) .conflict", "false");
    save(browser, "Add anyway");
    assert_eq!(
        fixture.query::<String>("JSON.GET doc"),
        r#"{"<img>\"]\\\né":[7,18446744073709551615,9007199254740993],"1":false,"*":"<img>"}"#
    );
    wait_for_text(browser, "#value", "\"<img>\"");
    assert_eq!(browser.value("!document.querySelector('main img')"), true);
}

fn a_query_links_to_its_keys(fixture: &mut Fixture, browser: &mut Browser) {
    let vector = "VECTOR FLAT 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC L2";
    fixture.run(&format!("FT.CREATE vectors PREFIX 1 v: SCHEMA t TEXT v {vector}"));
    fixture.run("HSET v:1 t hello v \0\x3e\0\x34");
    browser.value("location.hash = 'indexes/0/vectors'");
    focus(browser, "#query input");
    for (query, place, text) in
        [("(", "#query .alert", "Syntax error"), ("hello", "#query", "[1.5, 0.25]")]
    {
        browser.fill(query);
        browser.press("Enter");
        browser
            .wait_for(&format!("document.querySelector({place:?})?.innerText.includes({text:?})"));
    }
    focus(browser, "#query a");
    browser.press("Enter");
    wait_for_text(browser, "#key-name", "v:1");
}

fn collections_are_filtered_and_show_their_times(fixture: &mut Fixture, browser: &mut Browser) {
    fixture.run("HSET app:session token a name b");
    fixture.run("HEXPIRE app:session 200000 FIELDS 1 token");
    browser.value("location.hash = 'keys/0/app:session'");
    wait_for_text(browser, "#value", "2 d 7 h");
    fixture.run("XADD app:events 1750000000000-0 event login");
    browser.value("location.hash = 'keys/0/app:events'");
    wait_for_text(browser, "#value", "2025");

    let items = String::from_iter((0..350).map(|n| format!(" item{n}")));
    fixture.run(&format!("RPUSH app:items{items}"));
    browser.value("location.hash = 'keys/0/app:items'");
    wait_for_text(browser, "#value", "item99");
    focus(browser, "#value-tools input");
    browser.fill("m321");
    wait_for_text(browser, "#value", "1 match in 350 items");
    browser.activate("Edit");
    browser.fill("edited");
    save(browser, "Save");
    assert_eq!(fixture.query::<String>("LINDEX app:items 321"), "edited");
    wait_for_text(browser, "#value", "0 matches");
    fixture.run("DEL app:session app:events app:items");
}

fn a_channel_is_listed_while_it_has_a_subscriber(fixture: &Fixture, browser: &mut Browser) {
    let mut subscriber = connect(fixture.server.address());
    let mut channels = subscriber.as_pubsub();
    channels.subscribe(&["<b>news", "orders*"]).unwrap();
    browser.value("location.hash = 'channels/0'");
    wait_for_text(browser, "#channels", "<b>news");
    focus(browser, "#channels input");
    browser.fill("*");
    wait_for_text(browser, "#channels", "1 channel,");
    channels.unsubscribe("orders*").unwrap();
    wait_for_text(browser, "#channels", "0 channels");
}

fn no_figure_stands_alone(browser: &mut Browser) {
    resize(browser, 1280);
    browser.value("location.hash = 'cluster/0'");
    wait_for_text(browser, "#figures", "Connections");
    let tops = "[...document.getElementById('figures').children].map(it => it.offsetTop)";
    assert_eq!(browser.value(&format!("{tops}.at(-1) == {tops}.at(-3)")), true);
}

fn every_view_fits_a_phone(fixture: &mut Fixture, browser: &mut Browser) {
    fixture.run("HSET app:hash field value");
    fixture.run("LOCK app:lock 1000000 holder");
    resize(browser, 360);
    for (view, path, text) in [
        ("keys", "/app:hash", "field"),
        ("keys", "/jobs", "workers"),
        ("keys", "/doc", "object"),
        ("indexes", "/vectors", "FLOAT16"),
        ("etcd", "", "<b>key"),
        ("command", "", "(redacted)"),
        ("clients", "", "this session"),
        ("channels", "", "0 channels"),
        ("locks", "", "holder"),
        ("largest", "", "app:hash"),
        ("activity", "", "Slow commands"),
        ("cluster", "", "Node 1 is the leader"),
    ] {
        browser.value(&format!("location.hash = '{view}/0{path}'"));
        if view == "largest" {
            browser.activate("Scan");
        }
        wait_for_text(browser, &format!("#{view}-view:not([hidden])"), text);
        let fits = "[...document.querySelectorAll('html, main, #key')]\
            .every(it => it.scrollWidth <= 360)";
        assert_eq!(browser.value(fits), true, "{view}");
    }
}

fn a_restricted_user_logs_in(fixture: &mut Fixture, browser: &mut Browser) {
    browser.activate("Switch user");
    browser.wait_for("document.activeElement.id == 'login-user'");
    assert_eq!(browser.value("'history' in sessionStorage"), false);
    browser.fill("app");
    browser.value("document.getElementById('login-password').focus()");
    browser.fill("pw");
    browser.press("Enter");
    browser.wait_for(&format!("{ROWS}.map(it => it.textContent) == 'app:,hash,lock'"));
    fixture.run("ACL SETUSER app >other");
    browser.wait_for("document.getElementById('login').open");
    assert_eq!(browser.value("document.body.innerText.includes('hash')"), false);
}

mod programs {
    use super::*;

    #[test]
    fn the_page_browses_and_edits_keys() {
        let etcd = Place::free().client;
        let mut fixture = Fixture::start(&["--etcd-listen", &etcd]);
        fixture.run("ACL SETUSER app on >pw ~app:* +@all -@admin");
        let mut browser = Browser::open(&fixture.console);
        resize(&mut browser, 1200);
        browser.wait_for("document.getElementById('live').textContent == 'live'");
        hostile_names_are_text_and_round_trip(&mut fixture, &mut browser);
        json_keeps_its_bytes_and_a_conflict_is_shown(&mut fixture, &mut browser);
        commands_are_completed_confirmed_and_recalled(&mut fixture, &mut browser);
        a_pending_entry_is_claimed_and_acknowledged(&mut fixture, &mut browser);
        renaming_asks_before_it_replaces_a_key(&mut fixture, &mut browser);
        only_the_previewed_keys_are_deleted(&mut fixture, &mut browser);
        gaps_and_unknown_outcomes_are_shown(&mut browser);
        a_client_is_disconnected(&fixture, &mut browser);
        an_etcd_key_is_shown_as_text(&etcd, &mut browser);
        a_document_is_folded_and_edited(&mut fixture, &mut browser);
        a_query_links_to_its_keys(&mut fixture, &mut browser);
        collections_are_filtered_and_show_their_times(&mut fixture, &mut browser);
        a_channel_is_listed_while_it_has_a_subscriber(&fixture, &mut browser);
        no_figure_stands_alone(&mut browser);
        every_view_fits_a_phone(&mut fixture, &mut browser);
        a_restricted_user_logs_in(&mut fixture, &mut browser);
    }
}
