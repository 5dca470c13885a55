//! Compares JSON documents and Bloom filters.

use kvorum_client::Value;
use kvorum_collections::bloom::{Bloom, Layer};
use kvorum_collections::{Collection, Kind};
use kvorum_commands::keyspace::OwnedValue;
use kvorum_commands::rdb::{self, Budget};
use kvorum_json::{Json, Number, Precision};
use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::limits::RESTORED_BYTES_MAX;

/// The relative error of Redis's parser, which misrounds some floats, and of sums of those.
const FLOAT_TOLERANCE: f64 = 1e-12;

/// Compares the replies to `DUMP`.
pub(super) fn compare(source: &[Value], target: &[Value]) -> Result<(), String> {
    let decode = |side: &[Value]| {
        let budget = &mut Budget::new(0, RESTORED_BYTES_MAX);
        match rdb::decode(side.first()?.as_bytes()?, budget, NEWEST).ok()? {
            OwnedValue::Collection(Collection::Packed(kind, bytes)) => Some((kind, bytes)),
            _ => None,
        }
    };
    match decode(source).zip(decode(target)).ok_or("the value cannot be read")? {
        (theirs, ours) if theirs == ours => Ok(()),
        ((Kind::Json, theirs), (Kind::Json, ours)) => {
            let path = difference(Json::new(&theirs), Json::new(&ours));
            path.map_or(Ok(()), |path| Err(format!("the document differs at ${path:.200}")))
        }
        ((Kind::Bloom, theirs), (Kind::Bloom, ours)) if is_same(Bloom(&theirs), Bloom(&ours)) => {
            Ok(())
        }
        _ => Err("the filter differs".into()),
    }
}

/// Ignores the bits per item, whose last digit depends on the C library of Redis.
fn is_same<'a>(theirs: Bloom<'a>, ours: Bloom<'a>) -> bool {
    let exact = |(layer, bits)| (Layer { bits_per_item: 0.0, ..layer }, bits);
    theirs.header() == ours.header() && theirs.layers().map(exact).eq(ours.layers().map(exact))
}

/// Returns the path of the first difference. Redis reorders the members when it deletes one.
fn difference(theirs: Json<'_>, ours: Json<'_>) -> Option<String> {
    // Valkey prints a computed float without its fraction if that is zero.
    let float = |number| match number {
        Number::Float(float) => float,
        Number::Integer(integer) => integer as f64,
    };
    if let (Some(one), Some(Number::Float(other))) = (theirs.number().map(float), ours.number()) {
        // One side may have all digits of a float that Redis keeps in a short type.
        let is_short = |exact: f64, short: f64| {
            let all = [Precision::Bf16, Precision::F16, Precision::F32];
            all.iter().any(|it| it.round(exact) == exact && it.shorten(exact) == short)
        };
        let is_close = (one - other).abs() <= one.abs() * FLOAT_TOLERANCE;
        return (!is_close && !is_short(one, other) && !is_short(other, one)).then(String::new);
    }
    let [mut left, mut right] = [theirs, ours].map(|it| Vec::from_iter(it.members()));
    if left.is_empty() || left.len() != right.len() {
        return (theirs != ours).then(String::new);
    }
    [&mut left, &mut right].into_iter().for_each(|it| it.sort_by_key(|member| member.0));
    left.iter().zip(right).enumerate().find_map(|(index, (one, other))| {
        let rest = if one.0 == other.0 { difference(one.1, other.1)? } else { String::new() };
        Some(match one.0.text() {
            [] => format!("[{index}]{rest}"),
            name => format!("[{}]{rest}", String::from_utf8_lossy(name)),
        })
    })
}
