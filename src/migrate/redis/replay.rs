//! Translates the commands that Redis propagates, to a replica or an AOF, into commands for kvorum.
//!
//! Most are ordinary commands already. An unknown one passes unchanged, so that the caller reports
//! it.

use super::quoted;

/// The bytes of a call beyond those of its words: for the call, and for each word.
const CALL_OVERHEAD: usize = 9;
const WORD_OVERHEAD: usize = 4;

/// The channel on which Sentinels announce themselves to each other.
const SENTINEL_CHANNEL: &[u8] = b"__sentinel__:hello";

/// Commands that change nothing that kvorum stores, such as the encoding of a HyperLogLog.
const IGNORED: [&str; 3] = ["PING", "REPLCONF", "PFDEBUG"];

/// The commands with which Redis, and then Valkey, propagate a change of a search index.
const DEFINITIONS: [&str; 10] = [
    "FT._CREATEIFNX",
    "FT._ALTERIFNX",
    "FT._DROPINDEXIFX",
    "FT._DROPIFX",
    "FT._ALIASADDIFNX",
    "FT._ALIASDELIFX",
    "FT.ALIASUPDATE",
    "FT.CREATE",
    "FT.DROPINDEX",
    "FT.INTERNAL_UPDATE",
];

/// Commands that end in a list of independent elements: the name, the number of words before the
/// list, and the number of words in an element.
const VARIADIC: [(&str, usize, usize); 20] = [
    ("BF.MADD", 2, 1),
    ("DEL", 1, 1),
    ("HDEL", 2, 1),
    ("HMSET", 2, 2),
    ("HSET", 2, 2),
    ("JSON.MSET", 1, 3),
    ("LPUSH", 2, 1),
    ("LPUSHX", 2, 1),
    ("MSET", 1, 2),
    ("MSETNX", 1, 2),
    ("PFADD", 2, 1),
    ("RPUSH", 2, 1),
    ("RPUSHX", 2, 1),
    ("SADD", 2, 1),
    ("SREM", 2, 1),
    ("UNLINK", 1, 1),
    ("XACK", 3, 1),
    ("XDEL", 2, 1),
    ("ZADD", 2, 2),
    ("ZREM", 2, 1),
];

pub(crate) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Whether a propagated command changes a search index or an alias, and no key.
pub(super) fn defines_index(words: &[&[u8]]) -> bool {
    // The shards of a cluster add an underscore.
    let name = words[0].strip_prefix(b"_").unwrap_or(words[0]);
    DEFINITIONS.iter().any(|it| is(name, it)) && !deletes_documents(words)
}

/// Whether a propagated command leaves it to the replica to delete the documents of an index.
/// kvorum's index may have other documents than Redis's. Redis Stack 7.4 sends `DEL` instead.
fn deletes_documents(words: &[&[u8]]) -> bool {
    match *words {
        [name, _] | [name, _, b""] => is(name, "FT._DROPIFX"),
        [name, _, option] => is(name, "FT._DROPINDEXIFX") && is(option, "DD"),
        _ => false,
    }
}

/// Returns the size of a command in a transaction.
pub(crate) fn call_bytes(words: &[&[u8]]) -> usize {
    CALL_OVERHEAD + words.iter().map(|word| WORD_OVERHEAD + word.len()).sum::<usize>()
}

/// Calls `emit` with the commands, each of at most `bytes_max` bytes, that have the effect of a
/// propagated command. The caller handles `SELECT`, `MULTI` and `EXEC`.
///
/// # Errors
/// The command is too large and cannot be split, or its effect is unknown. Some of its parts may
/// have been emitted.
pub fn translate(
    words: &[&[u8]],
    bytes_max: usize,
    emit: &mut dyn FnMut(&[&[u8]]),
) -> Result<(), String> {
    match *words {
        [] => Ok(()),
        [name, ..] if IGNORED.iter().any(|it| is(name, it)) => Ok(()),
        [name, SENTINEL_CHANNEL, _] if is(name, "PUBLISH") => Ok(()),
        [name, ref rest @ ..] if is(name, "RESTORE-ASKING") => {
            split(&[&[&b"RESTORE"[..]], rest].concat(), bytes_max, emit)
        }
        // Redis propagates it even if the filter is full, which is no failure of `BF.MADD`.
        [name, key, item] if is(name, "BF.ADD") => split(&[b"BF.MADD", key, item], bytes_max, emit),
        [name, ..] if is(name, "XADD") || is(name, "XTRIM") => {
            plain_stream_write(words).map_or(Ok(()), |words| split(&words, bytes_max, emit))
        }
        // The index may be in the snapshot of an AOF, from which none is imported.
        [name, index] if is(name, "FT.DROPINDEX") => {
            split(&[b"FT._DROPINDEXIFX", index], bytes_max, emit)
        }
        [name, key, database, option] if is(name, "MOVE") && is(option, "REPLACE") => {
            split(&[b"COPY", key, key, b"DB", database, option], bytes_max, emit)?;
            split(&[b"DEL", key], bytes_max, emit)
        }
        // Valkey keeps the condition, which has held.
        [name, key, ref options @ ..] if is(name, "INCREX") => {
            let mut words = vec![name, key];
            words.extend(options.iter().filter(|it| !is(it, "NX") && !is(it, "XX")));
            split(&words, bytes_max, emit)
        }
        // The entry may have been trimmed, or an earlier ID may not have expired here yet.
        [name, _, _, _, _] if is(name, "XIDMPRECORD") => {
            split(&[words, &[b"FORCE"]].concat(), bytes_max, emit)
        }
        [name, ..] if deletes_documents(words) => Err(format!(
            "{} does not name the keys that it has deleted; import a later snapshot",
            quoted(name)
        )),
        _ => split(words, bytes_max, emit),
    }
}

/// Returns an `XADD` or `XTRIM` in a form that clients may send, or `None` if it has changed
/// nothing.
///
/// Redis propagates an approximate trim as the exact one that it turned out to be, but keeps its
/// `LIMIT`, which only a replica accepts and ignores. Likewise, only a replica accepts `IDMP` with
/// an explicit id, for which kvorum needs `FORCE`. Redis also propagates an `XADD` that `IDMP` has
/// found to be a repetition, which is the only kind that can still have `*` for its id.
fn plain_stream_write<'a>(words: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let (mut words, mut at, mut is_idempotent) = (words.to_vec(), 2, false);
    while let Some(&option) = words.get(at) {
        let is_any = |names: &[&str]| names.iter().any(|name| is(option, name));
        if is(option, "LIMIT") && at + 1 < words.len() {
            words.drain(at..at + 2);
        } else if is_any(&["IDMP", "IDMPAUTO"]) && at + 2 < words.len() {
            let end = at + 2 + usize::from(is(option, "IDMP"));
            words.insert(end, b"FORCE");
            at = end + 1;
            is_idempotent = true;
        } else if is_any(&["MAXLEN", "MINID"]) {
            at += 2 + usize::from(matches!(words.get(at + 1), Some(&(b"=" | b"~"))));
        } else if is_any(&["NOMKSTREAM", "KEEPREF", "DELREF", "ACKED"]) {
            at += 1;
        } else {
            break;
        }
    }
    let is_repetition = is_idempotent && matches!(words.get(at), Some(&b"*"));
    (!is_repetition).then_some(words)
}

fn split(words: &[&[u8]], bytes_max: usize, emit: &mut dyn FnMut(&[&[u8]])) -> Result<(), String> {
    if call_bytes(words) <= bytes_max {
        emit(words);
        return Ok(());
    }
    let too_large = || {
        format!(
            "{} {} has {} bytes, but a request may have {bytes_max}; raise --value-bytes-max",
            quoted(words[0]),
            quoted(words.get(1).copied().unwrap_or_default()),
            call_bytes(words),
        )
    };
    let variadic = VARIADIC.iter().find(|(name, ..)| is(words[0], name));
    let &(name, mut start, step) = variadic.ok_or_else(too_large)?;
    let is_option = |word: &&[u8]| ["NX", "XX", "GT", "LT", "CH"].iter().any(|it| is(word, it));
    while name == "ZADD" && words.get(start).is_some_and(is_option) {
        start += 1;
    }
    let (head, elements) = words.split_at_checked(start).ok_or_else(too_large)?;
    let mut part = head.to_vec();
    if name == "MSETNX" {
        // The command was propagated, so its condition held. A key may occur in two parts.
        part[0] = b"MSET";
    }
    let mut bytes = call_bytes(head);
    for element in elements.chunks(step) {
        let element_bytes = call_bytes(element) - CALL_OVERHEAD;
        if call_bytes(head) + element_bytes > bytes_max {
            return Err(too_large());
        }
        if bytes + element_bytes > bytes_max {
            emit(&part);
            part.truncate(start);
            bytes = call_bytes(head);
        }
        part.extend(element);
        bytes += element_bytes;
    }
    if bytes > bytes_max {
        return Err(too_large());
    }
    emit(&part);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(command: &str, bytes_max: usize) -> Result<String, String> {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let mut commands = Vec::new();
        translate(&words, bytes_max, &mut |words| {
            assert!(call_bytes(words) <= bytes_max);
            commands.push(String::from_utf8(words.join(&b' ')).unwrap());
        })?;
        Ok(commands.join(", "))
    }

    #[test]
    fn forms_that_only_replicas_accept_are_rewritten() {
        for (command, expected) in [
            ("ping", ""),
            ("REPLCONF GETACK *", ""),
            ("PUBLISH __sentinel__:hello x", ""),
            ("PUBLISH news x", "PUBLISH news x"),
            ("RESTORE-ASKING k 0 v", "RESTORE k 0 v"),
            ("XADD s MAXLEN = 5 LIMIT 9 1-1 LIMIT 2", "XADD s MAXLEN = 5 1-1 LIMIT 2"),
            ("XTRIM LIMIT LIMIT 9 MINID = 5", "XTRIM LIMIT MINID = 5"),
            ("XADD s IDMP p * MAXLEN 5 1-1 IDMP *", "XADD s IDMP p * FORCE MAXLEN 5 1-1 IDMP *"),
            ("XIDMPRECORD s p i 1-1", "XIDMPRECORD s p i 1-1 FORCE"),
            ("XADD s MAXLEN 5 IDMPAUTO p * f v", ""),
            ("JSON.SET k $ 1", "JSON.SET k $ 1"),
            ("INCREX XX xx BYINT 2", "INCREX XX BYINT 2"),
        ] {
            assert_eq!(translated(command, 1000).unwrap(), expected);
        }
    }

    #[test]
    fn a_long_command_is_split_between_its_elements() {
        assert_eq!(translated("RPUSH k a b c", 33).unwrap(), "RPUSH k a b, RPUSH k c");
        assert_eq!(translated("zadd k GT 1 a 2 b", 40).unwrap(), "zadd k GT 1 a, zadd k GT 2 b");
        assert_eq!(translated("MSETNX a 1 a 2", 30).unwrap(), "MSET a 1, MSET a 2");
        for command in ["SET k 0123456789", "RPUSH k a 0123456789", "SADD 01234567890123456"] {
            assert!(translated(command, 33).unwrap_err().contains("--value-bytes-max"));
        }
    }
}
