//! The choice between kvorum's JSON and Consul's.

use super::{ask, connect, import_file, import_pipe};
use crate::support::server::Server;

#[track_caller]
fn assert_imports(server: &Server, flags: &[&str], file: &[u8], value: &str) {
    import_pipe(server, flags, file).line();
    let stored: String = ask(&mut connect(server.address()), "GETDEL k");
    assert_eq!(stored, value, "{}", file.escape_ascii());
}

#[test]
fn the_dialect_is_recognized_in_any_encoding_and_layout() {
    let server = Server::start(&[]);
    for (text, value) in [
        (r#"[{"key":"k","flags":0,"value":"aGk="}]"#, "hi"),
        (r#"{"key":"k","flags":7,"value":"aG\nk="}"#, "hi"),
        (r#"{"flags":0,"key":"k","value":"aGk="}"#, "hi"),
        (r#"[] [{"value":"aGk=","key":"k","flags":0}]"#, "hi"),
        (r#"[{"LockIndex":0,"Key":"k","Flags":0,"Value":"aGk="}]"#, "hi"),
        (r#"{"key":"k","value":"aGk=","flags":7}"#, "aGk="),
        (r#"[{"flags":7,"key":"k","ttl":900,"value":"aGk="}]"#, "aGk="),
        (r#"[{"key":"k","value":"test"}]"#, "test"),
    ] {
        let marked = format!("\u{feff}{}{text}", " ".repeat(2000));
        let wide: Vec<_> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [text.as_bytes(), marked.as_bytes(), &wide] {
            assert_imports(&server, &[], file, value);
        }
    }
}

#[test]
fn an_ambiguous_file_needs_its_format() {
    let server = Server::start(&[]);
    for text in [r#"[{"key":"k","value":"aGk="}]"#, r#"{"flags":7,"key":"k","value":"aGk="}"#] {
        let file = text.as_bytes();
        import_file(&server, &[], file).fails(&["--format consul", "--format json"]);
        assert_eq!(import_file(&server, &["--format=rdb"], file).code, Some(2));
        assert_eq!(ask::<u64>(&mut connect(server.address()), "DBSIZE"), 0);
        assert_imports(&server, &["--format=json"], file, "aGk=");
        assert_imports(&server, &["--format=consul"], file, "hi");
        assert_imports(&server, &["--consul-database=0"], file, "hi");
    }
}
