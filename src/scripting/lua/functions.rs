//! Function libraries. Before each call, the library's code runs again or its cached image is
//! restored, so no state persists between calls. A call that tries to keep some fails.

use std::ffi::c_int;

use kvorum_commands::keyspace::Function;

use super::api::{GLOBALS, Kind, Lua, REGISTRY};
use super::base::refuse_others;
use super::{FUNCTIONS_PLACE, GLOBALS_PLACE, LOADING_PLACE};

const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The fields of `redis` that a library can read while it loads.
const LOADING_NAMES: [&str; 6] =
    ["log", "LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING", "setresp"];
const VERSION_NAMES: [&str; 5] =
    ["REDIS_VERSION", "REDIS_VERSION_NUM", "VALKEY_VERSION", "VALKEY_VERSION_NUM", "SERVER_NAME"];

/// Stores the globals that a library sees while it loads in the registry. They have little more
/// than `redis.register_function`.
pub fn open(mut lua: Lua) {
    let has_valkey_names = lua.header().has_valkey_names;
    lua.push_table(0, 1);
    lua.push_table(0, 8);
    lua.push_function(register, 0);
    lua.set_name(-2, b"register_function");
    lua.get_name(GLOBALS, b"redis");
    for name in LOADING_NAMES.iter().chain(VERSION_NAMES.iter().filter(|_| has_valkey_names)) {
        lua.get_name(-1, name.as_bytes());
        lua.set_name(-3, name.as_bytes());
    }
    lua.pop(1);
    refuse_others(lua);
    if has_valkey_names {
        lua.push(-1);
        lua.set_name(-3, b"server");
    }
    lua.set_name(-2, b"redis");
    refuse_others(lua);
    lua.set_at(REGISTRY, LOADING_PLACE);
}

/// Runs the library code on top of the stack. Returns true if it failed, and leaves the error
/// there.
pub fn load(lua: Lua) -> bool {
    lua.push_table(0, 0);
    lua.set_at(REGISTRY, FUNCTIONS_PLACE);
    see(lua, LOADING_PLACE);
    let has_failed = lua.fails(0, 0, 0);
    see(lua, GLOBALS_PLACE);
    has_failed
}

/// Points the proxy for the globals at another table in the registry.
fn see(lua: Lua, place: c_int) {
    lua.push(GLOBALS);
    lua.push_metatable(-1);
    lua.get_at(REGISTRY, place);
    lua.set_name(-2, b"__index");
    lua.pop(2);
}

/// Pushes the registered function `name`.
pub fn push(lua: Lua, name: &[u8]) {
    lua.get_at(REGISTRY, FUNCTIONS_PLACE);
    lua.get_name(-1, name);
    lua.insert(-2);
    lua.pop(1);
}

fn refuse(lua: Lua, words: &[u8]) -> ! {
    lua.push_text(words);
    lua.raise()
}

const NOT_NAMED: &[u8] = b"calling redis.register_function with a single argument is only \
    applicable to Lua table (representing named arguments).";

/// `redis.register_function(name, callback)`, or a table of named arguments.
extern "C-unwind" fn register(lua: Lua) -> c_int {
    match lua.top() {
        1 if lua.kind(1) != Kind::Table => refuse(lua, NOT_NAMED),
        1 => read_arguments(lua),
        2 => {
            if !matches!(lua.kind(1), Kind::String | Kind::Number) {
                // Redis checks the second argument first.
                check_callback(
                    lua,
                    b"second argument to redis.register_function must be a function",
                );
                refuse(lua, b"first argument to redis.register_function must be a string");
            }
            check_callback(lua, b"second argument to redis.register_function must be a function");
            lua.push_nil();
            lua.push_nil();
        }
        _ => refuse(lua, b"wrong number of arguments to redis.register_function"),
    }
    // Now the stack has: name, callback, description, flags.
    let name = lua.text(1);
    if name.is_empty() || !name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_') {
        refuse(
            lua,
            b"Library names can only contain letters, numbers, or underscores(_) and must be at \
              least one character long",
        );
    }
    let mut flags = [false; FLAGS.len()];
    if lua.kind(4) == Kind::Table {
        read_flags(lua, &mut flags);
    }
    lua.get_at(REGISTRY, FUNCTIONS_PLACE);
    lua.get_name(-1, name);
    if lua.kind(-1) != Kind::Nil {
        refuse(lua, b"Function already exists in the library");
    }
    lua.pop(1);
    lua.push(2);
    lua.set_name(-2, name);
    let description = is_text(lua.kind(3)).then(|| lua.text(3));
    // Many functions can share one long description in Lua, but each gets a copy here.
    lua.check_buffer(lua.run(|run| {
        run.function_bytes += name.len() + description.map_or(0, <[u8]>::len);
        run.function_bytes
    }));
    lua.run(|run| {
        let flags = FLAGS.into_iter().zip(flags).filter(|(_, is_set)| *is_set);
        let flags: Vec<&'static str> = flags.map(|(flag, _)| flag).collect();
        run.functions.push(Function {
            name: String::from_utf8_lossy(name).into_owned(),
            description: description.map(<[u8]>::to_vec),
            may_write: !flags.contains(&"no-writes"),
            flags,
        });
    });
    0
}

fn check_callback(lua: Lua, words: &[u8]) {
    if lua.kind(2) != Kind::Function {
        refuse(lua, words);
    }
}

/// Replaces the table of named arguments by name, callback, description and flags.
fn read_arguments(lua: Lua) {
    lua.make_room(8);
    (0..4).for_each(|_| lua.push_nil());
    lua.push_nil();
    while lua.next(1) {
        let name = if lua.kind(-2) == Kind::String { lua.text(-2) } else { b"" };
        let kind = lua.kind(-1);
        let place = match name {
            b"" => {
                refuse(lua, b"named argument key given to redis.register_function is not a string")
            }
            b"function_name" if !is_text(kind) => refuse(
                lua,
                b"function_name argument given to redis.register_function must be a string",
            ),
            b"function_name" => 2,
            b"callback" if kind != Kind::Function => refuse(
                lua,
                b"callback argument given to redis.register_function must be a function",
            ),
            b"callback" => 3,
            b"description" if !is_text(kind) => refuse(
                lua,
                b"description argument given to redis.register_function must be a string",
            ),
            b"description" => 4,
            b"flags" if kind != Kind::Table => refuse(
                lua,
                b"flags argument to redis.register_function must be a table representing function \
                  flags",
            ),
            b"flags" => 5,
            _ => refuse(lua, b"unknown argument given to redis.register_function"),
        };
        lua.replace(place);
    }
    if lua.kind(2) == Kind::Nil {
        refuse(lua, b"redis.register_function must get a function name argument");
    }
    if lua.kind(3) == Kind::Nil {
        refuse(lua, b"redis.register_function must get a callback argument");
    }
    lua.remove(1);
}

fn is_text(kind: Kind) -> bool {
    matches!(kind, Kind::String | Kind::Number)
}

fn read_flags(lua: Lua, flags: &mut [bool; FLAGS.len()]) {
    for number in 1.. {
        lua.get_at(4, number);
        let flag = match lua.kind(-1) {
            Kind::Nil => break,
            Kind::String => lua.text(-1),
            _ => refuse(lua, b"unknown flag given"),
        };
        match FLAGS.iter().position(|known| known.as_bytes() == flag) {
            Some(at) => flags[at] = true,
            None => refuse(lua, b"unknown flag given"),
        }
        lua.pop(1);
    }
    lua.pop(1);
}
