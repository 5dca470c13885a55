//! Step-counting versions of the `table` functions that can run long within one Lua instruction.

use std::cmp::Ordering;
use std::ffi::c_int;

use super::api::{Function, GLOBALS, Kind, Lua, upvalue};
use super::base::{check_is_writable, count_by_length, put_functions};

/// Installs the functions in `table`.
pub fn open(lua: Lua) {
    lua.get_name(GLOBALS, b"table");
    count_by_length(lua, &[b"concat", b"foreach", b"foreachi", b"maxn"]);
    for (name, function) in [(b"insert", insert as Function), (b"remove", remove)] {
        lua.get_name(-1, name);
        lua.push_function(function, 1);
        lua.set_name(-2, name);
    }
    put_functions(lua, &[(b"sort", sort)]);
    lua.pop(1);
}

extern "C-unwind" fn insert(lua: Lua) -> c_int {
    shift(lua, lua.top() == 3)
}

extern "C-unwind" fn remove(lua: Lua) -> c_int {
    shift(lua, lua.top() >= 2 && lua.kind(2) != Kind::Nil)
}

/// Charges `insert` or `remove` for shifting the elements after the given position, then calls it.
fn shift(mut lua: Lua, has_place: bool) -> c_int {
    check_is_writable(lua);
    if lua.header().counts_loops {
        if has_place && lua.kind(1) == Kind::Table {
            #[expect(clippy::cast_possible_truncation, reason = "Lua takes as many bits")]
            let place = lua.check_integer(2) as c_int;
            lua.charge(lua.length(1).saturating_sub_signed(place as isize));
        }
    } else if lua.kind(1) == Kind::Table && lua.kind(2) == Kind::Number {
        let place = usize::try_from(lua.check_integer(2)).unwrap_or(0);
        lua.charge(lua.length(1).saturating_sub(place));
    }
    lua.become_function(upvalue(1))
}

/// Sorts an array in place with the same algorithm as Lua's `sort`, so that equal elements end up
/// in the same order.
extern "C-unwind" fn sort(lua: Lua) -> c_int {
    lua.check_table(1);
    check_is_writable(lua);
    let count = c_int::try_from(lua.length(1)).expect("below the arena");
    lua.make_room(40);
    if !matches!(lua.kind(2), Kind::None | Kind::Nil) {
        lua.check_function(2);
    }
    lua.set_top(2);
    sort_part(lua, 1, count);
    0
}

/// Returns whether the value at `one` sorts before the value at `other`. Both indexes are negative.
fn is_before(lua: Lua, one: c_int, other: c_int) -> bool {
    lua.charge(3);
    if lua.kind(2) == Kind::Nil {
        return lua.is_less(one, other);
    }
    lua.push(2);
    lua.push(one - 1);
    lua.push(other - 2);
    lua.call(2, 1);
    let is_before = lua.boolean(-1);
    lua.pop(1);
    is_before
}

/// Pops the top value into element `one`, and the next into element `other`.
fn put_both(lua: Lua, one: c_int, other: c_int) {
    lua.set_at(1, one);
    lua.set_at(1, other);
}

fn sort_part(lua: Lua, mut low: c_int, mut high: c_int) {
    while low < high {
        lua.get_at(1, low);
        lua.get_at(1, high);
        order_two(lua, -1, -2, low, high);
        if high - low == 1 {
            return;
        }
        let middle = low + (high - low) / 2;
        lua.get_at(1, middle);
        lua.get_at(1, low);
        if is_before(lua, -2, -1) {
            put_both(lua, middle, low);
        } else {
            lua.pop(1);
            lua.get_at(1, high);
            order_two(lua, -1, -2, middle, high);
        }
        if high - low == 2 {
            return;
        }
        // The median is the pivot. Move it to the second-to-last position.
        lua.get_at(1, middle);
        lua.push(-1);
        lua.get_at(1, high - 1);
        put_both(lua, middle, high - 1);
        let border = part(lua, low, high);
        lua.get_at(1, high - 1);
        lua.get_at(1, border);
        put_both(lua, high - 1, border);
        // Recurse into the smaller partition only, to bound the depth.
        match (border - low).cmp(&(high - border)) {
            Ordering::Less => {
                sort_part(lua, low, border - 1);
                low = border + 1;
            }
            Ordering::Equal | Ordering::Greater => {
                sort_part(lua, border + 1, high);
                high = border - 1;
            }
        }
    }
}

/// Pops the values of two elements, and swaps the elements if `upper` sorts before `lower`.
fn order_two(lua: Lua, upper: c_int, lower: c_int, one: c_int, other: c_int) {
    if is_before(lua, upper, lower) {
        put_both(lua, one, other);
    } else {
        lua.pop(2);
    }
}

/// Partitions around the pivot on top of the stack, and pops it. Returns the start of the right
/// partition.
fn part(lua: Lua, low: c_int, high: c_int) -> c_int {
    let (mut left, mut right) = (low, high - 1);
    loop {
        left += 1;
        lua.get_at(1, left);
        while is_before(lua, -1, -2) {
            if left > high {
                lua.fail(b"invalid order function for sorting");
            }
            lua.pop(1);
            left += 1;
            lua.get_at(1, left);
        }
        right -= 1;
        lua.get_at(1, right);
        while is_before(lua, -3, -1) {
            if right < low {
                lua.fail(b"invalid order function for sorting");
            }
            lua.pop(1);
            right -= 1;
            lua.get_at(1, right);
        }
        if right < left {
            lua.pop(3);
            return left;
        }
        put_both(lua, left, right);
    }
}
