//! Parses the manifest of an `appendonlydir`, which has one line for each file:
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b
//! file "with a space.aof.2.incr.aof" seq 2 type i startoffset 0
//! ```
//!
//! The type is `b` for the base, `i` for the commands after it, and `h` for an obsolete file.

/// Returns the names of the files to load, in order, or an error message.
pub(super) fn parse(manifest: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let (mut base, mut increments) = (None, Vec::new());
    for (line, number) in manifest.split(|byte| *byte == b'\n').zip(1..) {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let invalid = || format!("line {number} of the manifest is invalid");
        let words = words(line).ok_or_else(invalid)?;
        let value = |name: &[u8]| {
            let pair = words.chunks_exact(2).find(|pair| pair[0].eq_ignore_ascii_case(name));
            pair.map(|pair| pair[1].clone()).ok_or_else(invalid)
        };
        match (value(b"file")?, &value(b"type")?[..]) {
            (name, _) if name.contains(&b'/') => return Err(invalid()),
            (name, b"b") if base.is_none() => base = Some(name),
            (name, b"i") => increments.push(name),
            (_, b"h") => {}
            _ => return Err(invalid()),
        }
    }
    let names: Vec<_> = base.into_iter().chain(increments).collect();
    if names.is_empty() { Err("the manifest lists no files".to_owned()) } else { Ok(names) }
}

/// Splits a line at spaces. A word in double quotes may have spaces and escape sequences.
fn words(mut line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    while let Some(&first) = line.split_off_first() {
        let mut word = Vec::new();
        if first == b'"' {
            while let Some(&byte) = Some(line.split_off_first()?).filter(|byte| **byte != b'"') {
                word.push(if byte == b'\\' { unescape(&mut line)? } else { byte });
            }
        } else {
            let len = line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len());
            word = [&[first], line.split_off(..len)?].concat();
        }
        words.push(word);
        line = line.trim_ascii_start();
    }
    Some(words)
}

fn unescape(rest: &mut &[u8]) -> Option<u8> {
    Some(match *rest.split_off_first()? {
        b'x' => u8::from_str_radix(str::from_utf8(rest.split_off(..2)?).ok()?, 16).ok()?,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_precedes_the_increments_and_history_is_ignored() {
        let manifest = "# comment\r\nfile \"a \\\"\\xc3\\xa4.2\" seq 2 type i startoffset 0\r\n\
                        file old seq 1 type h\n\ntype b seq 2 file base\nfile a.3 seq 3 type i";
        let names = ["base", "a \"\u{e4}.2", "a.3"].map(Vec::from);
        assert_eq!(parse(manifest.as_bytes()), Ok(names.into()));
    }

    #[test]
    fn an_invalid_line_is_named() {
        for line in
            ["file b type b", "file ../x type i", "file \"x type i", "file x", "file x type z"]
        {
            let error = parse(format!("file a type b\n{line}\n").as_bytes()).unwrap_err();
            assert!(error.starts_with("line 2 "), "{line}: {error}");
        }
        assert!(parse(b"file old type h\n").is_err());
    }
}
