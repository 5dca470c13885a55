//! The commands on collections, with their effects on the model.

use super::families::{Row, bulk, flag, integer, number};
use super::model::{Group, Model, Reply, Value};

/// Returns the collection of the variant `$kind` at a key: an empty one if the key is absent. The
/// command fails if the key has another type.
macro_rules! get {
    ($model:expr, $key:expr, $kind:ident) => {
        match $model.get($key).map(|key| key.value) {
            Some(Value::$kind(elements)) => elements,
            Some(_) => return Err(()),
            None => Default::default(),
        }
    };
}

/// Stores a collection if the command has changed it, and returns `has_changed`.
fn update(model: &mut Model, key: &str, value: Value, has_changed: bool) -> bool {
    if has_changed {
        model.update(model.name(key), value);
    }
    has_changed
}

pub const COLLECTIONS: &[Row] = &[
    ("HSET K E V", |model, words| {
        let mut fields = get!(model, words[1], Hash);
        let is_new = fields.insert(words[2].into(), (words[3].into(), None)).is_none();
        update(model, words[1], Value::Hash(fields), true);
        flag(is_new)
    }),
    ("HSETEX K PX T FIELDS 1 E V", |model, words| {
        let mut fields = get!(model, words[1], Hash);
        let expires_at = Some(model.time + number::<u64>(words[3]));
        fields.insert(words[6].into(), (words[7].into(), expires_at));
        flag(update(model, words[1], Value::Hash(fields), true))
    }),
    ("HDEL K E", |model, words| {
        let mut fields = get!(model, words[1], Hash);
        let existed = fields.remove(words[2]).is_some();
        flag(update(model, words[1], Value::Hash(fields), existed))
    }),
    ("HGET K E", |model, words| {
        let mut fields = get!(model, words[1], Hash);
        bulk(fields.remove(words[2]).map(|(value, _)| value))
    }),
    ("SADD K E", |model, words| {
        let mut members = get!(model, words[1], Set);
        let is_new = members.insert(words[2].into());
        flag(update(model, words[1], Value::Set(members), is_new))
    }),
    ("SREM K E", |model, words| {
        let mut members = get!(model, words[1], Set);
        let existed = members.remove(words[2]);
        flag(update(model, words[1], Value::Set(members), existed))
    }),
    ("SUNIONSTORE K K K", |model, words| {
        let mut union = get!(model, words[2], Set);
        union.extend(get!(model, words[3], Set));
        let (name, len) = (model.name(words[1]), union.len());
        match len {
            0 => drop(model.keys.remove(&name)),
            _ => model.put(name, Value::Set(union), None),
        }
        integer(len)
    }),
    ("ZADD K T E", |model, words| {
        let (mut members, score) = (get!(model, words[1], SortedSet), number(words[2]));
        let before = members.insert(words[3].into(), score);
        update(model, words[1], Value::SortedSet(members), before != Some(score));
        flag(before.is_none())
    }),
    ("ZREMRANGEBYSCORE K 0 T", |model, words| {
        let mut members = get!(model, words[1], SortedSet);
        let len = members.len();
        members.retain(|_, score| *score > number(words[3]));
        let removed = len - members.len();
        update(model, words[1], Value::SortedSet(members), removed > 0);
        integer(removed)
    }),
    ("RPUSH K E V", |model, words| {
        let mut elements = get!(model, words[1], List);
        elements.extend(words[2..].iter().map(|word| word.to_string()));
        let len = elements.len();
        update(model, words[1], Value::List(elements), true);
        integer(len)
    }),
    ("RPOP K", |model, words| {
        let mut elements = get!(model, words[1], List);
        let popped = elements.pop();
        update(model, words[1], Value::List(elements), popped.is_some());
        bulk(popped)
    }),
];

pub const ARRAYS: &[Row] = &[
    ("ARSET K T V", |model, words| {
        let (mut values, cursor) = get!(model, words[1], Array);
        let is_new = values.insert(number(words[2]), words[3].into()).is_none();
        update(model, words[1], Value::Array((values, cursor)), true);
        flag(is_new)
    }),
    ("ARINSERT K V", |model, words| {
        let (mut values, cursor) = get!(model, words[1], Array);
        values.insert(cursor, words[2].into());
        update(model, words[1], Value::Array((values, cursor + 1)), true);
        Ok(format!(":{cursor}"))
    }),
    ("ARDELRANGE K 0 T", |model, words| {
        let (mut values, cursor) = get!(model, words[1], Array);
        let kept = values.split_off(&(number::<u64>(words[3]) + 1));
        update(model, words[1], Value::Array((kept, cursor)), !values.is_empty());
        integer(values.len())
    }),
];

/// Writes a key as `SET KEEPTTL` does.
fn overwrite(model: &mut Model, key: &str, value: Value) -> Reply {
    model.put(model.name(key), value, model.get(key).and_then(|key| key.expires_at));
    Ok("+OK".into())
}

pub const MODULES: &[Row] = &[
    ("JSON.SET K $ [1]", |model, words| {
        get!(model, words[1], Json);
        overwrite(model, words[1], Value::Json(vec![1]))
    }),
    ("JSON.ARRAPPEND K . T", |model, words| {
        model.get(words[1]).ok_or(())?;
        let numbers = [get!(model, words[1], Json), vec![number(words[3])]].concat();
        update(model, words[1], Value::Json(numbers.clone()), true);
        integer(numbers.len())
    }),
    ("JSON.DEL K $[*]", |model, words| {
        let len = get!(model, words[1], Json).len();
        update(model, words[1], Value::Json(Vec::new()), len > 0);
        integer(len)
    }),
    // A script changes a filter of this size in place.
    ("BF.RESERVE K 0.01 5000", |model, words| match model.get(words[1]) {
        Some(_) => Err(()),
        None => overwrite(model, words[1], Value::Bloom(0)),
    }),
    ("BF.ADD K item", |model, words| match get!(model, words[1], Bloom) {
        0 => overwrite(model, words[1], Value::Bloom(1)).and(Ok("#t".into())),
        _ => Ok("#f".into()),
    }),
];

pub const STREAMS: &[Row] = &[
    ("XADD K MAXLEN 3 0-* E V", |model, words| {
        let mut stream = get!(model, words[1], Stream);
        let id = stream.last + 1;
        stream.last = id;
        stream.entries.insert(id, (words[5].into(), words[6].into()));
        stream.entries.retain(|&other, _| other + 3 > id);
        update(model, words[1], Value::Stream(stream), true);
        bulk(Some(format!("0-{id}")))
    }),
    ("XTRIM K MAXLEN 0", |model, words| {
        let mut stream = get!(model, words[1], Stream);
        let removed = std::mem::take(&mut stream.entries).len();
        update(model, words[1], Value::Stream(stream), removed > 0);
        integer(removed)
    }),
    ("XGROUP CREATE K g 0 MKSTREAM", |model, words| {
        let mut stream = get!(model, words[2], Stream);
        stream.group.replace(Group::default()).map_or(Ok(()), |_| Err(()))?;
        update(model, words[2], Value::Stream(stream), true);
        Ok("+OK".into())
    }),
    ("XREADGROUP GROUP g c COUNT 1 STREAMS K >", |model, words| read_group(model, words[7])),
    ("XREADGROUP COUNT 1 GROUP g c STREAMS K >", |model, words| read_group(model, words[7])),
    ("XACK K g 0-1 0-2", |model, words| {
        let mut stream = get!(model, words[1], Stream);
        let acknowledged = stream
            .group
            .as_mut()
            .map_or(0, |group| [1, 2].iter().filter(|id| group.pending.remove(id)).count());
        update(model, words[1], Value::Stream(stream), acknowledged > 0);
        integer(acknowledged)
    }),
];

fn read_group(model: &mut Model, key: &str) -> Reply {
    let mut stream = get!(model, key, Stream);
    let group = stream.group.as_mut().ok_or(())?;
    let mut reply = "*-1".to_owned();
    if let Some((&id, (name, value))) = stream.entries.range(group.last + 1..).next() {
        group.last = id;
        group.pending.insert(id);
        let texts = [key, &format!("0-{id}"), name, value].map(|it| format!("${} {it}", it.len()));
        reply = format!("%01 {} *1 *2 {} *2 {} {}", texts[0], texts[1], texts[2], texts[3]);
    } else if group.seen_at.is_some_and(|at| model.time < at + 1000) {
        return Ok(reply);
    }
    group.seen_at = Some(model.time);
    update(model, key, Value::Stream(stream), true);
    Ok(reply)
}
