//! JSON documents, Bloom filters and search indexes.

use serde_json::{Value, json};

use super::{Fixture, decode, encode, names};

fn change(action: &str, path: &str, value: &str) -> Value {
    json!({ "action": action, "path": encode(path), "value": encode(value) })
}

#[test]
fn a_document_edit_is_conditional_and_keeps_the_ttl_and_the_lease() {
    let mut fixture = Fixture::start(&[]);
    let session = fixture.session();
    assert_eq!(session.edit("k", change("set_json", "$", "0")).status, 200);
    let lease: u64 = fixture.query("LEASE GRANT 1000000");
    fixture.run("EXPIRE k 1000");
    fixture.run(&format!("LEASE ATTACH {lease} k"));
    for (change, status, expected) in [
        (change("set_json", "$", "{}"), 200, "{}"),
        (change("add_json", "$.a", "[1]"), 200, r#"{"a":[1]}"#),
        (change("add_json", "$.a", "2"), 422, r#"{"a":[1]}"#),
        (change("set_json", "$", "{"), 422, r#"{"a":[1]}"#),
        (change("append_json", "$.a", "2"), 200, r#"{"a":[1,2]}"#),
        (change("set_json", "$.a[1]", "3"), 200, r#"{"a":[1,3]}"#),
        (change("remove_json", "$.a[0]", ""), 200, r#"{"a":[3]}"#),
    ] {
        let stale = json!(session.key("k")["stamp"].as_u64().unwrap() - 1);
        assert_eq!(session.edit_at("k", &stale, change.clone()).status, 409, "{change}");
        assert_eq!(session.edit("k", change.clone()).status, status, "{change}");
        assert_eq!(fixture.query::<String>("JSON.GET k"), expected);
        let page = session.key("k");
        assert!(page["lease"] == lease && page["ttl_ms"].is_u64(), "{change}: {page}");
    }
    let reader = fixture.user("reader", "~* +@read +@connection");
    assert_eq!(reader.key("k")["may"]["edit"], false);
}

#[test]
fn a_large_document_is_read_in_bounded_pages() {
    let mut fixture = Fixture::start(&[]);
    fixture.run(&format!("JSON.SET k $ {}", json!({ "a": vec!["x".repeat(30_000); 150] })));
    let session = fixture.session();
    let at = |cursor: &str| json!({ "key": encode("k"), "cursor": cursor });
    for (cursor, rows, next) in [("", 1, None), ("$.a", 100, Some("100$.a")), ("100$.a", 50, None)]
    {
        let page = session.call("key", at(cursor));
        assert_eq!((page["rows"].as_array().unwrap().len(), page["next"].as_str()), (rows, next));
        assert!(page.to_string().len() < 1 << 20);
    }
    assert_eq!(decode(&session.call("key", at("$.a[7]"))["part"]["text"]["bytes"]).len(), 30_002);
    assert_eq!(["x$", "$.b"].map(|it| session.send("key", at(it)).status), [400, 422]);
}

#[test]
fn a_filter_is_created_described_and_found_by_type() {
    let mut fixture = Fixture::start(&[]);
    let session = fixture.session();
    let [capacity, rate] = ["500", "0.1"].map(encode);
    let create = json!({ "action": "create_filter", "capacity": capacity, "error_rate": rate });
    assert_eq!(session.edit("filter", create).status, 200);
    fixture.run("BF.ADD filter a");
    let page = session.key("filter");
    assert_eq!((&page["length"], decode(&page["rows"][0][1]["bytes"])), (&json!(1), "500".into()));
    fixture.run("JSON.SET document $ 1");
    for (kind, key) in [("MBbloom--", "filter"), ("ReJSON-RL", "document")] {
        let found = session.call("search", json!({ "pattern": encode("*"), "type": kind }));
        assert_eq!(names(&found["keys"]), [key]);
    }
}

#[test]
fn a_query_takes_parameters_and_vectors_of_its_fields() {
    let mut fixture = Fixture::start(&[]);
    let vector = |name, element| {
        format!("$.v AS {name} VECTOR FLAT 6 TYPE {element} DIM 2 DISTANCE_METRIC L2")
    };
    let (half, double) = (vector("h", "FLOAT16"), vector("d", "FLOAT64"));
    fixture.run(&format!("FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC {half} {double}"));
    (0..3).for_each(|n| fixture.run(&format!(r#"JSON.SET k{n} $ {{"n":{n},"v":[{n},0]}}"#)));
    let app = fixture.user("app", "~* +@all");
    let query = "(@n:[$min 9] @h:[VECTOR_RANGE 9 $vv])=>[KNN 1 @d $v]";
    let request =
        |parameters| json!({ "index": encode("i"), "query": query, "parameters": parameters });
    let page = app.call("query", request(r#"{"min": 1, "v": [0, 0], "vv": [1, 0.5]}"#));
    assert_eq!(page["rows"][0]["key"]["bytes"], encode("k1"));
    for wrong in ["", "min=1", r#"{"min": 1, "v": ["x"], "vv": []}"#] {
        assert_eq!(app.send("query", request(wrong)).status, 422, "{wrong}");
    }
}

#[test]
fn indexes_and_queries_follow_the_permissions() {
    let mut fixture = Fixture::start(&[]);
    for name in ["a", "b"] {
        fixture.run(&format!("FT.CREATE {name} PREFIX 1 {name}: SCHEMA n NUMERIC"));
        fixture.run(&format!("HSET {name}:bad n text"));
    }
    (0..21).for_each(|n| fixture.run(&format!("HSET a:{n} n {n}")));
    let app = fixture.user("app", "~a:* +@all");
    let query =
        |index, text, after| json!({ "index": encode(index), "query": text, "after": after });
    for (after, rows, next) in [(0, 20, Some(20)), (20, 1, None)] {
        let page = app.call("query", query("a", "@n:[0 99]", after));
        assert_eq!((page["rows"].as_array().unwrap().len(), page["after"].as_u64()), (rows, next));
    }
    for (index, text, status) in [("b", "*", 403), ("a", "@n:[", 422), ("c", "*", 422)] {
        assert_eq!(app.send("query", query(index, text, 0)).status, status, "{index}");
    }
    let rows = app.call("indexes", json!({}))["rows"].take();
    let figures = ["documents", "progress", "failures", "failed_key"].map(|it| &rows[0][it]);
    assert_eq!(json!(figures), json!([21, 1.0, 1, encode("a:bad")]));
    assert!(rows[0]["size"].as_f64() > Some(0.0));
    assert!(rows[1].is_null(), "{rows}");
    let other = fixture.user("other", "~* +@all -@search");
    assert_eq!(other.call("session", json!({}))["indexes"], false);
}
