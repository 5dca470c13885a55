//! The page in a headless browser, used by keyboard. The steps share one browser, which is slow to
//! start.

use serde_json::json;

use super::{Fixture, encode, hostile_names};
use crate::support::browser::Browser;

const ROWS: &str = "[...document.querySelectorAll('[role=treeitem] .name')]";

#[test]
fn the_page_browses_and_edits_keys() {
    let mut fixture = Fixture::start(&[]);
    fixture.run("ACL SETUSER app on >pw ~app:* +@all -@admin");
    let mut browser = Browser::open(&fixture.console);
    resize(&mut browser, 1200);
    browser.wait_for("document.getElementById('live').textContent == 'live'");
    hostile_names_are_text_and_round_trip(&mut fixture, &mut browser);
    json_keeps_its_bytes_and_a_conflict_is_shown(&mut fixture, &mut browser);
    every_view_fits_a_phone(&mut fixture, &mut browser);
    a_restricted_user_logs_in(&mut fixture, &mut browser);
}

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

fn every_view_fits_a_phone(fixture: &mut Fixture, browser: &mut Browser) {
    fixture.run("HSET app:hash field value");
    fixture.run("LOCK app:lock 1000000 holder");
    resize(browser, 360);
    for (view, path, text) in [
        ("keys", "/app:hash", "field"),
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
    browser.fill("app");
    browser.value("document.getElementById('login-password').focus()");
    browser.fill("pw");
    browser.press("Enter");
    browser.wait_for(&format!("{ROWS}.map(it => it.textContent) == 'app:,hash,lock'"));
    fixture.run("ACL SETUSER app >other");
    browser.wait_for("document.getElementById('login').open");
    assert_eq!(browser.value("document.body.innerText.includes('hash')"), false);
}
