//! Geospatial commands. A geospatial index is a sorted set whose scores encode positions.

mod area;
mod decimal;
mod position;
mod rows;
mod search;

use kvorum_protocol::resp::{Arguments, Reply};

use super::budget::SEARCH_VISITS;
use super::collection::{charge, check_elements, put_element, sorted_set};
use super::sorted_set::{AddOptions, add_members};
use crate::command_error::{Checked, CommandError};
use crate::keyspace::{Keyspace, KeyspaceMut};
use crate::words::is;
use position::Position;
pub(crate) use rows::ROWS;

fn geoadd(args: Arguments<'_>, keys: &mut dyn KeyspaceMut, reply: &mut Reply<'_>) -> Checked {
    let (mut options, mut first) = (AddOptions::default(), 2);
    for word in args.from(first) {
        match word {
            _ if is(word, "NX") => options.nx = true,
            _ if is(word, "XX") => options.xx = true,
            _ if is(word, "CH") => options.ch = true,
            _ => break,
        }
        first += 1;
    }
    let words = args.len() - first;
    if words == 0 || !words.is_multiple_of(3) || options.nx && options.xx {
        return Err(CommandError::Syntax);
    }
    let members = (first..args.len())
        .step_by(3)
        .map(|at| Ok((args.get(at + 2), Position::parse(args.get(at), args.get(at + 1))?.score())));
    let members: Vec<_> = members.collect::<Checked<_>>()?;
    check_elements(keys, members.iter().map(|(member, _)| *member))?;
    reply.unsigned(add_members(keys, args.get(1), options, members.into_iter())?);
    Ok(())
}

fn geodist(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let unit = match args.len() {
        4 => 1.0,
        5 => area::parse_unit(args.get(4))?,
        _ => return Err(CommandError::Syntax),
    };
    let set = sorted_set(keys, args.get(1))?;
    match [2, 3].map(|at| set.score(args.get(at)).map(Position::from_score)) {
        [Some(from), Some(to)] => put_distance(reply, from.distance(to) / unit)?,
        _ => reply.null(),
    }
    Ok(())
}

fn geohash(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    let put = |reply: &mut Reply<'_>, position: Position| put_element(reply, &position.geohash());
    put_each(args, keys, reply, put, |reply| reply.null())
}

fn geopos(args: Arguments<'_>, keys: &dyn Keyspace, reply: &mut Reply<'_>) -> Checked {
    put_each(args, keys, reply, put_position, |reply| reply.null_array())
}

/// Appends an array with one item for each member in `args`.
fn put_each(
    args: Arguments<'_>,
    keys: &dyn Keyspace,
    reply: &mut Reply<'_>,
    put: fn(&mut Reply<'_>, Position) -> Checked,
    put_absent: fn(&mut Reply<'_>),
) -> Checked {
    let set = sorted_set(keys, args.get(1))?;
    reply.array(args.len() - 2);
    for member in args.from(2) {
        match set.score(member) {
            Some(score) => put(reply, Position::from_score(score))?,
            None => put_absent(reply),
        }
    }
    Ok(())
}

fn put_distance(reply: &mut Reply<'_>, distance: f64) -> Checked {
    put_element(reply, decimal::fixed::<4>(distance).as_bytes())
}

/// Appends the longitude and the latitude as doubles with up to 17 decimals.
fn put_position(reply: &mut Reply<'_>, position: Position) -> Checked {
    charge(reply, SEARCH_VISITS, 0)?;
    reply.array(2);
    for degrees in [position.longitude, position.latitude] {
        let text = decimal::fixed::<17>(degrees);
        reply.out.push(b',');
        reply.out.extend_from_slice(text.trim_end_matches('0').trim_end_matches('.').as_bytes());
        reply.out.extend_from_slice(b"\r\n");
    }
    if reply.capacity_left() == 0 { Err(CommandError::ReplyTooLarge) } else { Ok(()) }
}
