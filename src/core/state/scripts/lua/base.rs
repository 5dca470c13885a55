//! The basic functions, where scripts have others than Lua, and the table of globals.

use std::ffi::c_int;

use super::api::{Function, GLOBALS, Kind, LOOK_EVERY, Lua, REGISTRY, upvalue};
use super::built::Built;
use super::{BYTES_PER_STEP, GLOBALS_PLACE};

/// What a script must not have: it reaches outside, or shows what differs between nodes.
const REMOVED: &[&[u8]] = &[b"dofile", b"loadfile", b"print", b"getfenv", b"setfenv", b"newproxy"];

/// Scripts cannot add to them.
const LIBRARIES: &[&[u8]] = &[
    b"string",
    b"table",
    b"math",
    b"coroutine",
    b"redis",
    b"bit",
    b"struct",
    b"cjson",
    b"cmsgpack",
];

const FUNCTIONS: &[(&[u8], Function)] = &[
    (b"collectgarbage", collectgarbage),
    (b"gcinfo", gcinfo),
    (b"load", load),
    (b"loadstring", loadstring),
    (b"next", next),
    (b"pcall", pcall),
    (b"rawget", rawget),
    (b"rawset", rawset),
    (b"setmetatable", setmetatable),
    (b"tostring", tostring),
];

/// Puts functions into the table on top of the stack.
pub fn put_functions(lua: Lua, functions: &[(&[u8], Function)]) {
    for (name, function) in functions {
        lua.push_function(*function, 0);
        lua.set_name(-2, name);
    }
}

/// For functions of Lua whose time grows with their first argument: they are called through
/// `counted`, which has them as its first value.
pub fn count_by_length(lua: Lua, names: &[&[u8]]) {
    for name in names {
        lua.get_name(-1, name);
        lua.push_function(counted, 1);
        lua.set_name(-2, name);
    }
}

extern "C-unwind" fn counted(lua: Lua) -> c_int {
    match lua.kind(1) {
        Kind::String => lua.charge(lua.length(1) / BYTES_PER_STEP),
        Kind::Table => {
            lua.surcharge(lua.length(1));
            lua.charge(lua.length(1));
        }
        _ => {}
    }
    lua.become_function(upvalue(1))
}

/// A new thread may run so many instructions before its steps are counted.
pub fn open_coroutines(lua: Lua) {
    lua.get_name(GLOBALS, b"coroutine");
    for name in [&b"create"[..], b"wrap"] {
        lua.get_name(-1, name);
        lua.push_function(begin_thread, 1);
        lua.set_name(-2, name);
    }
    lua.pop(1);
}

extern "C-unwind" fn begin_thread(lua: Lua) -> c_int {
    lua.charge(LOOK_EVERY);
    lua.become_function(upvalue(1))
}

/// Puts the basic functions into the table of globals.
pub fn open(lua: Lua) {
    lua.push(GLOBALS);
    for name in REMOVED {
        lua.push_nil();
        lua.set_name(-2, name);
    }
    put_functions(lua, FUNCTIONS);
    lua.get_name(-1, b"next");
    lua.push_function(pairs, 1);
    lua.set_name(-2, b"pairs");
    count_by_length(lua, &[b"tonumber", b"unpack"]);
    lua.pop(1);
}

/// Gives scripts an empty table of globals in the place of the real one. They read through it, and
/// cannot write: a global that one forgot to make local is an error, as in Redis.
pub fn seal(lua: Lua) {
    lua.push(GLOBALS);
    lua.push_table(0, 1);
    lua.push_function(refuse_unknown, 0);
    lua.set_name(-2, b"__index");
    lua.set_metatable(-2);
    push_read_only(lua);
    lua.push(-1);
    lua.set_name(-3, b"_G");
    lua.replace(GLOBALS);
    for library in LIBRARIES {
        lua.get_name(-1, library);
        lua.push_table(0, 1);
        lua.push_function(refuse_change, 0);
        lua.set_name(-2, b"__newindex");
        lua.set_metatable(-2);
        lua.pop(1);
    }
    lua.set_at(REGISTRY, GLOBALS_PLACE);
}

/// Pushes an empty table through which the one on top of the stack is read, and never written.
fn push_read_only(lua: Lua) {
    lua.push_table(0, 0);
    lua.push_table(0, 2);
    lua.push(-3);
    lua.set_name(-2, b"__index");
    lua.push_function(refuse_change, 0);
    lua.set_name(-2, b"__newindex");
    lua.set_metatable(-2);
}

/// What the table on top of the stack does not have is an error.
pub fn refuse_others(lua: Lua) {
    lua.push_table(0, 2);
    lua.push_function(refuse_unknown, 0);
    lua.set_name(-2, b"__index");
    lua.push_function(refuse_change, 0);
    lua.set_name(-2, b"__newindex");
    lua.set_metatable(-2);
}

extern "C-unwind" fn refuse_unknown(lua: Lua) -> c_int {
    lua.push_position(1);
    lua.push_text(b"Script attempted to access nonexistent global variable '");
    lua.push(2);
    if !matches!(lua.kind(-1), Kind::String | Kind::Number) {
        lua.push_text(lua.name_of_kind(-1));
        lua.replace(-2);
    }
    lua.push_text(b"'");
    lua.concatenate(4);
    lua.raise()
}

const READ_ONLY: &[u8] = b"Attempt to modify a readonly table";

extern "C-unwind" fn refuse_change(lua: Lua) -> c_int {
    lua.fail(READ_ONLY)
}

/// Pops a value. If it is a table, it becomes read-only, and so do its metatable and all tables
/// that they contain.
pub fn freeze(lua: Lua) {
    lua.make_room(3);
    if lua.kind(-1) == Kind::Table && !lua.is_read_only(-1) {
        lua.set_read_only(-1);
        lua.push_nil();
        while lua.next(-2) {
            freeze(lua);
        }
        if lua.push_metatable(-1) {
            freeze(lua);
        }
    }
    lua.pop(1);
}

/// Raises an error if the first argument is a read-only table.
pub fn check_is_writable(lua: Lua) {
    if lua.is_read_only(1) {
        refuse_raw_change(lua);
    }
}

/// The same for `rawset` and `setmetatable`, which protect the globals under every cluster version.
fn check_is_open(lua: Lua) {
    if lua.is_globals(1) {
        refuse_raw_change(lua);
    }
    check_is_writable(lua);
}

fn refuse_raw_change(lua: Lua) -> ! {
    lua.push_text(READ_ONLY);
    lua.raise()
}

/// Puts the real table of globals in the place of the first argument, if it is the other.
fn see_through(lua: Lua) {
    if lua.is_globals(1) {
        lua.get_at(REGISTRY, GLOBALS_PLACE);
        lua.replace(1);
    }
}

extern "C-unwind" fn next(lua: Lua) -> c_int {
    lua.check_table(1);
    lua.set_top(2);
    see_through(lua);
    // Whoever goes on from one key to the next passes over the table once. Whoever begins, or jumps
    // into it, may pass over as many empty places each time.
    if lua.kind(2) == Kind::Nil || !lua.is_next_key() {
        lua.surcharge(lua.places(1) / 8);
        lua.charge(lua.places(1) / 8);
    }
    if lua.next(1) {
        lua.note_next_key();
        return 2;
    }
    lua.push_nil();
    1
}

extern "C-unwind" fn pairs(lua: Lua) -> c_int {
    lua.check_table(1);
    lua.push(upvalue(1));
    lua.push(1);
    lua.push_nil();
    3
}

extern "C-unwind" fn rawget(lua: Lua) -> c_int {
    lua.check_table(1);
    lua.check_any(2);
    lua.set_top(2);
    see_through(lua);
    lua.get(1);
    1
}

extern "C-unwind" fn rawset(lua: Lua) -> c_int {
    lua.check_table(1);
    lua.check_any(2);
    lua.check_any(3);
    lua.set_top(3);
    check_is_open(lua);
    lua.set(1);
    1
}

extern "C-unwind" fn setmetatable(lua: Lua) -> c_int {
    lua.check_table(1);
    if !matches!(lua.kind(2), Kind::Nil | Kind::Table) {
        lua.refuse_argument(2, c"nil or table expected");
    }
    check_is_open(lua);
    if lua.push_metafield(1, c"__metatable") {
        lua.fail(b"cannot change a protected metatable");
    }
    lua.set_top(2);
    lua.set_metatable(1);
    1
}

/// No address is shown: it would be the same on every node, but of no use either.
extern "C-unwind" fn tostring(lua: Lua) -> c_int {
    lua.check_any(1);
    if lua.push_metafield(1, c"__tostring") {
        lua.push(1);
        lua.call(1, 1);
        return 1;
    }
    match lua.kind(1) {
        Kind::Number => lua.push_text(lua.text(1)),
        Kind::String => lua.push(1),
        Kind::Boolean => lua.push_text(if lua.boolean(1) { b"true" } else { b"false" }),
        Kind::Nil => lua.push_text(b"nil"),
        _ if lua.is_null(1) => lua.push_text(b"userdata: (nil)"),
        _ => {
            lua.push_text(lua.name_of_kind(1));
            let mut digits = [0; 12];
            write_hexadecimal(lua.place(1), &mut digits);
            lua.push_text(b": 0x");
            lua.push_text(&digits);
            lua.concatenate(3);
        }
    }
    1
}

fn write_hexadecimal(mut number: u32, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(number & 15) as usize];
        number >>= 4;
    }
}

/// As in Redis: who catches the error of a command gets its text.
extern "C-unwind" fn pcall(lua: Lua) -> c_int {
    lua.check_any(1);
    // Its place is taken before the results fill the stack.
    lua.push_boolean(true);
    lua.insert(1);
    let built = lua.run(|run| run.text.len());
    if !lua.fails(lua.top() - 2, -1, 0) {
        return lua.top();
    }
    // The function that failed may have left an unfinished string.
    lua.run(|run| run.text.truncate(built));
    lua.end_if_over();
    if lua.kind(-1) == Kind::Table {
        lua.get_name(-1, b"err");
        match lua.kind(-1) {
            Kind::String | Kind::Number => lua.replace(-2),
            _ => lua.pop(1),
        }
    }
    lua.push_boolean(false);
    lua.replace(1);
    2
}

/// What a script can say of the collector has no effect, but for `collect` and `count`: it would
/// make it slow.
extern "C-unwind" fn collectgarbage(lua: Lua) -> c_int {
    let what: &[u8] = if lua.top() == 0 { b"collect" } else { lua.check_text(1) };
    match what {
        b"count" => lua.push_number(kilobytes(lua)),
        b"collect" | b"step" => {
            lua.charge(lua.bytes() / BYTES_PER_STEP);
            lua.collect();
            match what {
                b"step" => lua.push_boolean(true),
                _ => lua.push_number(0.0),
            }
        }
        b"stop" | b"restart" => lua.push_number(0.0),
        b"setpause" | b"setstepmul" => lua.push_number(200.0),
        _ => lua.refuse_argument(1, c"invalid option"),
    }
    1
}

extern "C-unwind" fn gcinfo(lua: Lua) -> c_int {
    lua.push_number(kilobytes(lua).floor());
    1
}

fn kilobytes(lua: Lua) -> f64 {
    f64::from(u32::try_from(lua.bytes()).expect("smaller than the arena")) / 1024.0
}

extern "C-unwind" fn loadstring(lua: Lua) -> c_int {
    let source = lua.check_text(1);
    let name =
        if matches!(lua.kind(2), Kind::None | Kind::Nil) { source } else { lua.check_text(2) };
    compile(lua, source, name)
}

/// Answers a function, or nil and why there is none.
fn compile(lua: Lua, source: &[u8], name: &[u8]) -> c_int {
    lua.push_text(name);
    if lua.compile(source) {
        return 1;
    }
    lua.push_nil();
    lua.insert(-2);
    2
}

extern "C-unwind" fn load(lua: Lua) -> c_int {
    lua.check_function(1);
    let has_name = !matches!(lua.kind(2), Kind::None | Kind::Nil);
    let name: &[u8] = if has_name { lua.check_text(2) } else { b"=(load)" };
    let mut built = Built::begin(lua);
    loop {
        lua.surcharge(4);
        lua.push(1);
        lua.call(0, 1);
        let part: &[u8] = match lua.kind(-1) {
            Kind::Nil => &[],
            Kind::String | Kind::Number => lua.text(-1),
            _ => lua.fail(b"reader function must return a string"),
        };
        if part.is_empty() {
            break;
        }
        built.add(lua, part);
        lua.pop(1);
    }
    built.push(lua);
    compile(lua, lua.text(-1), name)
}

/// Looks at an error before it is thrown, and notes where: it becomes a table with `err`, `source`
/// and `line`.
pub extern "C-unwind" fn explain(lua: Lua) -> c_int {
    if lua.kind(1) != Kind::Table {
        lua.push_function(tostring, 0);
        lua.insert(1);
        lua.call(1, 1);
        lua.push_text(b"ERR ");
        lua.insert(1);
        lua.concatenate(2);
        lua.push_table(0, 3);
        lua.insert(1);
        lua.set_name(1, b"err");
    }
    // A C function stands nowhere: who has called it does.
    let position = lua.position(1).filter(|position| !position.is_c).or_else(|| lua.position(2));
    if let Some(position) = position {
        lua.push_text(position.source);
        lua.set_name(1, b"source");
        lua.push_integer(position.line.into());
        lua.set_name(1, b"line");
    }
    lua.set_top(1);
    1
}
