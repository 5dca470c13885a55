//! A second interpreter, with next to no libraries: most locks and counters need no more.
//!
//! Nothing that a script can write here is reached by the next one, so memory is restored only now
//! and then, to be rid of the garbage. A script is only *tried* here. If it raises any error, as it
//! does when it looks for what is missing, its draft is dropped and the full interpreter runs it.
//!
//! Nodes differ in which one they take, so a script that ends here must end the same there. The two
//! differ in addresses, in when garbage is collected, and in steps. None of that can be seen:
//!
//! - no error is caught, for there is no `pcall`;
//! - nothing prints an address, counts memory, or makes a table weak;
//! - nothing shows how a table is laid out: there is no `next` or `unpack`, a source with `#` is
//!   not tried, and a reply that is a map or a set gives up;
//! - it has a thousandth of the steps, and no script of the same entry comes behind it.
//!
//! Whoever adds a function here keeps all of this true.

use std::ffi::c_int;

use super::api::{GLOBALS, Kind, Lua};
use super::{base, push_script, redis, values};

/// How many steps a script is tried for.
pub const STEPS_MAX: i64 = 5_000;

/// With more garbage memory is restored: it would push other things out of the first-level cache.
pub(super) const GARBAGE_BYTES_MAX: usize = 12 << 10;

/// Whether a source may be tried.
pub fn may_try(source: &[u8]) -> bool {
    memchr::memchr(b'#', source).is_none()
}

/// Opens what there is of libraries.
pub(super) extern "C-unwind" fn open(lua: Lua) -> c_int {
    lua.set_top(0);
    lua.push(GLOBALS);
    base::put_functions(lua, &[(b"tonumber", tonumber), (b"type", type_of)]);
    lua.push_table(0, redis::DAILY.len());
    base::put_functions(lua, redis::DAILY);
    base::refuse_others(lua);
    base::push_read_only(lua);
    lua.remove(-2);
    lua.set_name(-2, b"redis");
    // Their places are made once, and not for each script.
    for name in [b"KEYS", b"ARGV"] {
        lua.push_boolean(false);
        lua.set_name(-2, name);
    }
    base::seal(lua, &[]);
    lua.push_nil();
    lua.set_name(-2, b"_G");
    lua.count_steps();
    lua.collect();
    lua.stop_collecting();
    0
}

/// Runs the script that was compiled, and writes its reply. Any error ends the attempt.
pub(super) extern "C-unwind" fn begin(lua: Lua) -> c_int {
    push_script(lua, lua.script().0);
    lua.call(0, 1);
    values::put(lua);
    0
}

/// Leaves the script to the full interpreter, unless that runs it already.
pub(super) fn give_up(mut lua: Lua) {
    if lua.run(|run| run.is_lean) {
        lua.header().is_over = true;
        lua.end_if_over();
    }
}

/// That of Lua, without a base. Not of a table, whose length the full interpreter counts as steps.
extern "C-unwind" fn tonumber(lua: Lua) -> c_int {
    if lua.top() != 1 || lua.kind(1) == Kind::Table {
        give_up(lua);
    }
    match lua.number(1) {
        0.0 if !lua.is_number(1) => lua.push_nil(),
        number => lua.push_number(number),
    }
    1
}

extern "C-unwind" fn type_of(lua: Lua) -> c_int {
    lua.check_any(1);
    lua.push_text(lua.name_of_kind(1));
    1
}
