//! Recognizes file formats that are imported by mistake, and suggests a remedy.

use crate::snapshot::MAGIC;

const WANTED: &str = r#"pairs are JSON, {"key":"k","value":"v"}, one a line or in an array"#;

/// Guesses a file's format from its first line, which is not a pair, and returns an error message.
pub(super) fn name(line: &[u8]) -> Option<String> {
    let text = str::from_utf8(line).unwrap_or_default().trim_end();
    let has = |separator: char| text.contains(separator);
    let (form, way_out) = match line {
        [0x1F, 0x8B, ..] => ("packed with gzip", "unpack it with gunzip"),
        [0x28, 0xB5, 0x2F, 0xFD, ..] => ("packed with zstd", "unpack it with unzstd"),
        [0xFD, b'7', b'z', b'X', b'Z', ..] => ("packed with xz", "unpack it with unxz"),
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => ("packed with bzip2", "unpack it with bunzip2"),
        [b'P', b'K', 3, 4, ..] => ("a ZIP archive", "unpack it"),
        _ if line.starts_with(&MAGIC) => {
            ("a backup of kvorum", "kvorum export --from reads it, kvorum restore starts from it")
        }
        _ if line.starts_with(b"REDIS") => ("an RDB file of Redis", WANTED),
        [b'*', b'0'..=b'9', ..] => ("a file of Redis commands (AOF)", WANTED),
        [b'{' | b'[' | b'"', ..] => return None,
        _ if text.starts_with("---") || text.contains(": ") || text.ends_with(':') => {
            ("YAML", WANTED)
        }
        _ if has(',') || has(';') || has('\t') => ("a table (CSV)", WANTED),
        _ => return None,
    };
    Some(format!("it seems to be {form}, which is no list of pairs: {way_out}"))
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
            let named = name(line).expect(expected);
            assert!(named.contains(expected), "{named}");
        }
        for line in [&b"nonsense"[..], b"{\"key\":\"a, b\"}", b"\xff,", b""] {
            assert_eq!(name(line), None, "{}", line.escape_ascii());
        }
    }
}
