//! Recognizes the files that are mistaken for JSON.

use kvorum_storage::snapshot::{GROUPS_MAGIC, MAGIC};

const CONVERT: &str = r#"convert it to JSON lines such as {"key":"k","value":"v"}"#;

const AS_BYTES: &str = "copy it byte for byte";

const TAR_MAGIC_AT: usize = 257;

/// Guesses a file's format from its first line, which is not a pair, and returns an error message.
pub(super) fn foreign_format(line: &[u8]) -> Option<String> {
    let text = str::from_utf8(line).unwrap_or_default().trim_end();
    let has = |separator: char| text.contains(separator);
    let (form, remedy) = match line {
        [0x1F, 0x8B, ..] => ("compressed with gzip twice", "decompress it with gunzip"),
        [0x28, 0xB5, 0x2F, 0xFD, ..] => ("compressed with zstd", "decompress it with unzstd"),
        [0xFD, b'7', b'z', b'X', b'Z', ..] => ("compressed with xz", "decompress it with unxz"),
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => {
            ("compressed with bzip2", "decompress it with bunzip2")
        }
        [b'P', b'K', 3, 4, ..] => ("a ZIP archive", "extract it"),
        _ if line.starts_with(&MAGIC) || line.starts_with(&GROUPS_MAGIC) => {
            ("a kvorum backup", "use kvorum restore, or convert it with kvorum export --from")
        }
        _ if line.starts_with(b"meta.json\0") => {
            ("a Consul snapshot", "use --from consul://HOST, or the output of consul kv export")
        }
        _ if line.get(TAR_MAGIC_AT..).is_some_and(|rest| rest.starts_with(b"ustar")) => {
            ("a tar archive", "extract it")
        }
        // A byte-order mark or UTF-16 hides these from the caller.
        _ if line.starts_with(b"REDIS") || line.starts_with(b"VALKEY") => {
            ("an RDB file that was converted as text", AS_BYTES)
        }
        [b'*', b'0'..=b'9', ..] => ("an AOF that was converted as text", AS_BYTES),
        [b'{' | b'[' | b'"', ..] => return None,
        _ if text.starts_with("---") || text.contains(": ") || text.ends_with(':') => {
            ("YAML", CONVERT)
        }
        _ if has(',') || has(';') || has('\t') => ("CSV", CONVERT),
        _ => return None,
    };
    Some(format!("the input seems to be {form}, which cannot be imported; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_people_have_is_named() {
        for (line, expected) in [
            (&b"\x1f\x8b\x08\0"[..], "gunzip"),
            (b"PK\x03\x04", "ZIP"),
            (b"KVS1\0\0", "kvorum export --from"),
            (b"REDIS0011", "RDB"),
            (b"*3\r\n", "AOF"),
            (b"key,value\r\n", "CSV"),
            (b"key\tvalue\n", "CSV"),
            (b"---\n", "YAML"),
            (b"greeting: hello\n", "YAML"),
        ] {
            let named = foreign_format(line).expect(expected);
            assert!(named.contains(expected), "{named}");
        }
        for line in [&b"nonsense"[..], b"{\"key\":\"a, b\"}", b"\xff,", b""] {
            assert_eq!(foreign_format(line), None, "{}", line.escape_ascii());
        }
    }
}
