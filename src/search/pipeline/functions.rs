//! The functions of expressions.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::fmt::strtime::{self, BrokenDownTime, Config, PosixCustom};
use jiff::tz::Offset;
use memchr::memmem;

use crate::Result;
use crate::geo::Point;
use crate::text::lower;
use crate::value::Value;

pub type Function = fn(&[Value<'_>]) -> Result<Value<'static>>;

const DAY_SECONDS: f64 = 86_400.0;

/// As in Redis, `split` returns at most this many parts.
const PARTS_MAX: usize = 1024;

/// The longest format of a time.
const TIME_FORMAT_BYTES_MAX: usize = 1024;

/// Returns the possible numbers of a function's arguments, and the function.
pub fn find(name: &str) -> Option<(RangeInclusive<usize>, Function)> {
    Some(match name {
        "exists" => (1..=1, |all| Ok(all[0].exists().into())),
        "abs" => (1..=1, |all| of_number(all, f64::abs)),
        "ceil" => (1..=1, |all| of_number(all, f64::ceil)),
        "floor" => (1..=1, |all| of_number(all, f64::floor)),
        "sqrt" => (1..=1, |all| of_number(all, f64::sqrt)),
        "exp" => (1..=1, |all| of_number(all, f64::exp)),
        "log" => (1..=1, |all| of_number(all, f64::ln)),
        "log2" => (1..=1, |all| of_number(all, f64::log2)),
        "minute" => (1..=1, |all| of_number(all, |it| it - it % 60.0)),
        "hour" => (1..=1, |all| of_number(all, |it| it - it % 3600.0)),
        "day" => (1..=1, |all| of_number(all, |it| it - it % DAY_SECONDS)),
        // The first day of 1970 was a Thursday.
        "dayofweek" => (1..=1, |all| of_number(all, |it| ((it / DAY_SECONDS).floor() + 4.0) % 7.0)),
        "dayofmonth" => (1..=1, |all| of_date(all, |it| it.day().into())),
        "dayofyear" => (1..=1, |all| of_date(all, |it| f64::from(it.day_of_year() - 1))),
        "monthofyear" => (1..=1, |all| of_date(all, |it| f64::from(it.month() - 1))),
        "year" => (1..=1, |all| of_date(all, |it| it.year().into())),
        "month" => (1..=1, |all| of_date(all, |it| seconds_of(it.first_of_month().into()))),
        "timefmt" => (1..=2, |all| Ok(format_time(all).map_or(Value::Null, Value::from))),
        "parsetime" => (2..=2, |all| Ok(parse_time(all).map_or(Value::Null, Value::from))),
        "to_number" => (1..=1, |all| numeric(&all[0]).map(Value::from)),
        "to_str" => (1..=1, |all| of_texts(all, |it, _| it.to_vec().into())),
        "lower" => (1..=1, |all| of_texts(all, |it, _| lower(it).into_owned().into())),
        "upper" => (1..=1, |all| {
            of_texts(all, |it, _| String::from_utf8_lossy(it).to_uppercase().into_bytes().into())
        }),
        "strlen" => (1..=1, |all| of_texts(all, |it, _| (it.len() as f64).into())),
        "startswith" => (2..=2, |all| of_texts(all, |it, start| it.starts_with(start).into())),
        "contains" => (2..=2, |all| {
            of_texts(all, |it, part| (memmem::find_iter(it, part).count() as f64).into())
        }),
        "substr" => (3..=3, substring),
        "format" => (1..=usize::MAX, format),
        "split" => (1..=3, split),
        "geodistance" => (2..=4, geodistance),
        _ => return None,
    })
}

pub fn numeric(value: &Value<'_>) -> Result<f64> {
    Ok(value.number().ok_or("Could not convert value to a number")?)
}

fn of_number(all: &[Value<'_>], compute: fn(f64) -> f64) -> Result<Value<'static>> {
    Ok(if all[0].exists() { all[0].number().map_or(f64::NAN, compute).into() } else { Value::Null })
}

#[allow(clippy::cast_possible_truncation, reason = "the cast saturates, and the range is checked")]
fn time_of(seconds: f64) -> Option<Timestamp> {
    Timestamp::from_second(seconds as i64).ok().filter(|_| !seconds.is_nan())
}

fn seconds_of(time: DateTime) -> f64 {
    time.duration_since(DateTime::constant(1970, 1, 1, 0, 0, 0, 0)).as_secs_f64()
}

/// As in Redis, a time before 1970 gives null.
fn of_date(all: &[Value<'_>], compute: fn(Date) -> f64) -> Result<Value<'static>> {
    let time = all[0].number().filter(|it| *it >= 0.0).and_then(time_of);
    Ok(time.map_or(Value::Null, |it| compute(Offset::UTC.to_datetime(it).date()).into()))
}

fn format_time(all: &[Value<'_>]) -> Option<Vec<u8>> {
    let format = all.get(1).map_or(Some(b"%FT%TZ".into()), Value::text)?;
    let (time, mut text) = (time_of(all[0].number()?)?, String::new());
    let config = Config::new().custom(PosixCustom::new());
    let format = format.get(..format.len().min(TIME_FORMAT_BYTES_MAX))?;
    BrokenDownTime::from(time).format_with_config(&config, format, &mut text).ok()?;
    Some(text.into_bytes())
}

/// A time without an offset is in UTC, and its missing parts are the first ones.
fn parse_time(all: &[Value<'_>]) -> Option<f64> {
    let time = strtime::parse(all[1].text()?, all[0].text()?).ok()?;
    if let Ok(timestamp) = time.to_timestamp() {
        return Some(timestamp.as_second() as f64);
    }
    let (year, month, day) = (time.year().unwrap_or(1900), time.month(), time.day());
    let date = time.to_date().or_else(|_| Date::new(year, month.unwrap_or(1), day.unwrap_or(1)));
    Some(seconds_of(date.ok()?.to_datetime(time.to_time().ok()?)))
}

/// Calls `compute` with the texts of the first and the last argument.
fn of_texts(
    all: &[Value<'_>],
    compute: fn(&[u8], &[u8]) -> Value<'static>,
) -> Result<Value<'static>> {
    let texts = all[0].text().zip(all[all.len() - 1].text());
    Ok(texts.map_or(Value::Null, |(first, last)| compute(&first, &last)))
}

#[allow(clippy::cast_possible_truncation, reason = "the casts saturate")]
fn substring(all: &[Value<'_>]) -> Result<Value<'static>> {
    let Some(text) = all[0].text() else { return Ok(Value::Null) };
    let index = |at: f64, len: usize| len.min(if at < 0.0 { len as f64 + at } else { at } as usize);
    let rest = &text[index(numeric(&all[1])?, text.len())..];
    Ok(rest[..index(numeric(&all[2])?, rest.len())].to_vec().into())
}

fn format(all: &[Value<'_>]) -> Result<Value<'static>> {
    let (template, mut values) = (all[0].text().unwrap_or_default(), all[1..].iter());
    let (mut bytes, mut out) = (template.iter(), Vec::new());
    while let Some(byte) = bytes.next() {
        match (*byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => out.push(*byte),
            Some(Some(b's')) => {
                let value = values.next().ok_or("Not enough arguments for format")?;
                out.extend_from_slice(value.text().as_deref().unwrap_or(b"(null)"));
            }
            Some(_) => fail!("Unknown format specifier passed"),
        }
    }
    Ok(out.into())
}

fn split(all: &[Value<'_>]) -> Result<Value<'static>> {
    let Some(text) = all[0].text() else { return Ok(Value::Null) };
    let [separates, is_stripped] = [(1, b","), (2, b" ")].map(|(at, default)| {
        let mut set = [false; 256];
        let bytes = all.get(at).and_then(Value::text).unwrap_or(default.into());
        bytes.iter().for_each(|byte| set[usize::from(*byte)] = true);
        move |byte: &u8| set[usize::from(*byte)]
    });
    let parts = text.split(separates).filter_map(|part| {
        let is_kept = |byte| !is_stripped(byte);
        Some(part[part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?].to_vec().into())
    });
    Ok(Value::List(parts.take(PARTS_MAX).collect()))
}

/// Each point is a string or two numbers.
fn geodistance(all: &[Value<'_>]) -> Result<Value<'static>> {
    let mut values = all.iter();
    let mut point = || match values.next().map(|first| (first, first.number()))? {
        (_, Some(longitude)) => Point::new(longitude, values.next()?.number()?),
        (text, None) => Point::parse(&text.text()?),
    };
    let meters = point().zip(point()).map_or(f64::NAN, |(one, other)| one.meters_to(other));
    Ok(((meters * 100.0).round() / 100.0).into())
}
