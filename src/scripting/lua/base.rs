//! Replacements for Lua's base functions, and protection of the globals.

use std::ffi::c_int;

use super::api::{Function, GLOBALS, Kind, LOOK_EVERY, Lua, REGISTRY, upvalue};
use super::built::Built;
use super::{BYTES_PER_STEP, GLOBALS_PLACE};

/// Functions removed because they escape the sandbox or expose differences between nodes.
const REMOVED: &[&[u8]] = &[b"dofile", b"loadfile", b"print", b"getfenv", b"setfenv", b"newproxy"];

/// Library tables that scripts cannot extend.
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

/// Adds functions to the table on top of the stack.
pub fn put_functions(lua: Lua, functions: &[(&[u8], Function)]) {
    for (name, function) in functions {
        lua.push_function(*function, 0);
        lua.set_name(-2, name);
    }
}

/// Wraps Lua functions whose running time grows with their first argument in `counted`, which holds
/// the original as its upvalue.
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

/// Charges each new coroutine for the instructions that it can run before its first step check.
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

/// Installs the base functions in the globals.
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

/// Replaces the globals with an empty, read-only proxy table. Assigning to a global is then an
/// error, as in Redis.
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

/// Pushes an empty, read-only proxy for the table on top of the stack.
fn push_read_only(lua: Lua) {
    lua.push_table(0, 0);
    lua.push_table(0, 2);
    lua.push(-3);
    lua.set_name(-2, b"__index");
    lua.push_function(refuse_change, 0);
    lua.set_name(-2, b"__newindex");
    lua.set_metatable(-2);
}

/// Makes reading or assigning a missing key an error for the table on top of the stack.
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

/// Like `check_is_writable`, for `rawset` and `setmetatable`, which protect the globals under every
/// cluster version.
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

/// Replaces the first argument with the real globals table if it is the proxy.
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
    // A sequential traversal scans the table once in total. A call that starts or jumps may scan
    // all empty slots, so it is charged for the table's capacity.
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

/// Prints arena offsets instead of addresses, so that the result is the same on every node.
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

/// Returns a command's error as a string rather than a table, as in Redis.
extern "C-unwind" fn pcall(lua: Lua) -> c_int {
    lua.check_any(1);
    // Push the status before the results fill the stack.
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

/// Supports `collect`, `step` and `count`. Tuning options are ignored, because they could make the
/// collector slow.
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

/// Returns the compiled function to Lua, or nil and an error message.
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

/// The error handler. Converts an error to a table with `err`, `source` and `line`.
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
    // A C function has no source position, so use its caller's.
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
