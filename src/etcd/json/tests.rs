use super::*;
use crate::messages::*;

fn decode<M: Json>(body: &[u8]) -> Result<M, super::Error> {
    super::decode(body, Limits::DEFAULT)
}

fn text(message: &impl Serialize) -> String {
    let mut body = Vec::new();
    encode(message, &mut body);
    String::from_utf8(body).unwrap()
}

#[test]
fn output_has_strings_names_and_no_zero_values() {
    let kv = KeyValue { key: "a".into(), mod_revision: 7, ..KeyValue::default() };
    let event = Event { kind: EventType::Delete.into(), kv: Some(kv), prev_kv: None };
    assert_eq!(text(&event), r#"{"type":"DELETE","kv":{"key":"YQ==","mod_revision":"7"}}"#);
}

#[test]
fn input_may_have_any_spelling() {
    let body = r#"{"key":"-_8","rangeEnd":"+/8=","limit":3,"revision":"4","sort_order":2,
        "sortTarget":"MOD","keys_only":null,"retry":null,"unknown":[{}]}"#;
    let canonical = concat!(
        r#"{"key":"+/8=","range_end":"+/8=","limit":"3","revision":"4","#,
        r#""sort_order":"DESCEND","sort_target":"MOD"}"#
    );
    assert_eq!(text(&decode::<RangeRequest>(body.as_bytes()).unwrap()), canonical);
    assert_eq!(decode::<RangeRequest>(b" \n").unwrap(), RangeRequest::default());
}

#[test]
fn a_oneof_may_be_absent_or_zero_but_not_invalid() {
    let operand = |body: &str| decode::<Compare>(body.as_bytes()).map(|it| it.operand).ok();
    assert_eq!(operand(r#"{"key":"YQ==","other":1}"#), Some(None));
    assert_eq!(operand(r#"{"other":1,"modRevision":0}"#), Some(Some(Operand::ModRevision(0))));
    assert_eq!(operand(r#"{"value":"!"}"#), None);
    assert!(decode::<TxnRequest>(br#"{"success":[{"request_put":{"lease":"x"}}]}"#).is_err());
}

#[test]
fn invalid_requests_get_a_short_error() {
    let long = format!(r#"{{"sort_order":"{}"}}"#, "x".repeat(10_000));
    let wide = format!(r#"{{"unknown":[{}0]}}"#, "0,".repeat(16_384));
    let deep = r#"{"unknown":"#.repeat(1000);
    let short = ["{", "[]", "null", r#"{"key":1}"#, r#"{"limit":1.5}"#, r#"{"limit":"1e99"}"#];
    for body in short.into_iter().chain([&*long, &*wide, &*deep]) {
        let error = decode::<RangeRequest>(body.as_bytes()).expect_err(body);
        assert!(error.to_string().len() <= ERROR_CHARACTERS_MAX);
    }
}

#[test]
fn a_stream_is_decoded_one_complete_message_at_a_time() {
    let next = |bytes| decode_next::<LeaseKeepAliveRequest>(bytes, Limits::DEFAULT).unwrap();
    let stream = "{\"ID\":5}\n".repeat(2 * 16_384);
    assert_eq!(next(stream.as_bytes()), Some((LeaseKeepAliveRequest { id: 5 }, 8)));
    (0..8).for_each(|length| assert_eq!(next(&stream.as_bytes()[..length]), None));
}
