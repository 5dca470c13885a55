//! The `redis` library, through which scripts call commands, and a deterministic `math.random`.

use std::ffi::c_int;

use kvorum_commands::acl::check_command;
use kvorum_commands::{REDIS_VERSION, run_for_script};
use kvorum_protocol::resp::Tokenizer;
use sha1::{Digest, Sha1};

use super::BYTES_PER_STEP;
use super::api::{Function, GLOBALS, Kind, Lua};
use super::base::put_functions;
use super::libc::print_steps;
use super::values::push;
use crate::numbers::{digits_17, to_integer};

const FUNCTIONS: &[(&[u8], Function)] = &[
    (b"call", call),
    (b"pcall", pcall),
    (b"error_reply", error_reply),
    (b"status_reply", status_reply),
    (b"sha1hex", sha1hex),
    (b"log", log),
    (b"setresp", setresp),
    (b"replicate_commands", replicate_commands),
    (b"set_repl", set_repl),
    (b"breakpoint", breakpoint),
    (b"debug", debug),
    (b"acl_check_cmd", acl_check_cmd),
];

const NUMBERS: &[(&[u8], i64)] = &[
    (b"LOG_DEBUG", 0),
    (b"LOG_VERBOSE", 1),
    (b"LOG_NOTICE", 2),
    (b"LOG_WARNING", 3),
    (b"REPL_NONE", 0),
    (b"REPL_AOF", 1),
    (b"REPL_SLAVE", 2),
    (b"REPL_REPLICA", 2),
    (b"REPL_ALL", REPL_ALL),
];

const REPL_ALL: i64 = 3;

/// The release of Valkey whose names scripts see.
const VALKEY_VERSION: &str = "9.1.0";

/// The fixed cost of a command, in addition to its bytes.
const CALL_STEPS: usize = 40;

/// Registers the library as a global, and replaces the random functions of `math`.
pub fn open(mut lua: Lua) {
    lua.push_table(0, FUNCTIONS.len() + NUMBERS.len() + 2);
    put_functions(lua, FUNCTIONS);
    for (name, number) in NUMBERS {
        lua.push_integer(*number);
        lua.set_name(-2, name);
    }
    put_version(lua, REDIS_VERSION, b"REDIS_VERSION", b"REDIS_VERSION_NUM");
    if lua.header().has_valkey_names {
        put_version(lua, VALKEY_VERSION, b"VALKEY_VERSION", b"VALKEY_VERSION_NUM");
        lua.push_text(b"valkey");
        lua.set_name(-2, b"SERVER_NAME");
        lua.push(-1);
        lua.set_name(GLOBALS, b"server");
    }
    lua.set_name(GLOBALS, b"redis");
    lua.get_name(GLOBALS, b"math");
    put_functions(lua, &[(b"random", random), (b"randomseed", randomseed)]);
    lua.pop(1);
}

/// Adds a version to the table on top of the stack, as text and as a number.
fn put_version(lua: Lua, version: &str, text_name: &[u8], number_name: &[u8]) {
    lua.push_text(version.as_bytes());
    lua.set_name(-2, text_name);
    let parts = version.split('.').map(|part| part.parse::<i64>().expect("a number"));
    lua.push_integer(parts.fold(0, |number, part| number << 8 | part));
    lua.set_name(-2, number_name);
}

extern "C-unwind" fn call(lua: Lua) -> c_int {
    call_command(lua);
    if lua.reply().first() == Some(&b'-') {
        lua.raise();
    }
    1
}

extern "C-unwind" fn pcall(lua: Lua) -> c_int {
    call_command(lua);
    1
}

/// Calls the command in the arguments, and pushes its reply.
fn call_command(mut lua: Lua) {
    if !take_command(lua) {
        return;
    }
    let steps = usize::try_from(lua.header().steps).unwrap_or(0);
    let (bytes, is_resp3) = lua.run(|run| {
        run.reply.clear();
        run.effort.set(0);
        let keys = run.keys.as_mut().expect("a script that runs has keys");
        let (args, work_max) = (run.args.of(&[]), (steps + 1) * BYTES_PER_STEP);
        let work = run_for_script(run.script.user, keys, args, work_max, &mut run.reply);
        if let Some(chosen) = Tokenizer::new(&run.reply).alternative(run.is_resp3).map(Vec::from) {
            run.reply.clear();
            run.reply.extend(chosen);
        }
        run.trace.note_call(keys.database(), args, &run.reply);
        (work.saturating_add(run.reply.len() + run.effort.get()), run.is_resp3)
    });
    lua.charge(bytes / BYTES_PER_STEP);
    if lua.header().is_hardened {
        // Thousands of arguments would leave no stack space for the reply.
        lua.set_top(0);
    }
    push(lua, &mut Tokenizer::new(lua.reply()), is_resp3);
}

/// Copies the Lua arguments into the command buffer. If they are invalid, pushes an error reply and
/// returns false.
fn take_command(lua: Lua) -> bool {
    let count = lua.top();
    let is_word = |at| matches!(lua.kind(at), Kind::String | Kind::Number);
    let words: &[u8] = match count {
        0 => b"-ERR Please specify at least one argument for this redis lib call\r\n",
        _ if !(1..=count).all(is_word) => {
            b"-ERR Lua redis lib command arguments must be strings or integers\r\n"
        }
        _ => b"",
    };
    if !words.is_empty() {
        lua.run(|run| {
            run.reply.clear();
            run.reply.extend_from_slice(words);
        });
        push(lua, &mut Tokenizer::new(lua.reply()), false);
        return false;
    }
    lua.run(|run| run.args.clear());
    lua.surcharge(4 * count.unsigned_abs() as usize);
    let mut bytes = 0;
    for at in 1..=count {
        if lua.kind(at) == Kind::Number {
            let number = lua.number(at);
            let whole = to_integer(number);
            let is_short = whole as f64 == number && number.abs() < 1e15;
            lua.surcharge(if is_short { 2 } else { print_steps(17) });
            // An integer would lose the sign of -0.
            lua.run(|run| match is_short && (whole < 0) == number.is_sign_negative() {
                true => run.args.add(itoa::Buffer::new().format(whole).as_bytes()),
                false => run.args.add(digits_17(number).as_bytes()),
            });
        } else {
            let word = lua.text(at);
            bytes += word.len();
            lua.check_buffer(bytes);
            lua.run(|run| run.args.add(word));
        }
    }
    lua.charge_with_loops(CALL_STEPS + bytes / BYTES_PER_STEP);
    true
}

/// Pushes a table with the single string argument in `field`, or an error reply if the arguments
/// are invalid.
fn reply_of_text(mut lua: Lua, field: &[u8]) -> c_int {
    if lua.top() != 1 || lua.kind(1) != Kind::String {
        lua.push_table(0, 1);
        lua.push_text(b"ERR wrong number or type of arguments");
        lua.set_name(-2, b"err");
        return 1;
    }
    lua.push_table(0, 1);
    let text = lua.text(1);
    match text.strip_prefix(b"-") {
        _ if field != b"err" => lua.push(1),
        words if lua.header().is_hardened => push_error_text(lua, words.unwrap_or(text)),
        Some(words) => lua.push_text(words),
        None if text.contains(&b' ') => lua.push(1),
        None => {
            lua.push_text(b"ERR ");
            lua.push(1);
            lua.concatenate(2);
        }
    }
    lua.set_name(-2, field);
    1
}

/// Pushes an error's code and its message, trimmed of line breaks. The code is the first of several
/// words, or else `ERR`.
fn push_error_text(lua: Lua, text: &[u8]) {
    let (code, mut message) = match memchr::memchr(b' ', text) {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => (&b"ERR"[..], text),
    };
    lua.charge(text.len() / BYTES_PER_STEP);
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    lua.push_text(code);
    lua.push_text(b" ");
    lua.push_text(message);
    lua.concatenate(3);
}

extern "C-unwind" fn error_reply(lua: Lua) -> c_int {
    reply_of_text(lua, b"err")
}

extern "C-unwind" fn status_reply(lua: Lua) -> c_int {
    reply_of_text(lua, b"ok")
}

/// Raises an error reply.
fn refuse(lua: Lua, words: &[u8]) -> ! {
    lua.push_table(0, 1);
    lua.push_text(words);
    lua.set_name(-2, b"err");
    lua.raise()
}

extern "C-unwind" fn sha1hex(lua: Lua) -> c_int {
    if lua.top() != 1 {
        refuse(lua, b"ERR wrong number of arguments");
    }
    let text = if lua.kind(1) == Kind::Table { &[] } else { lua.text(1) };
    lua.surcharge(8);
    lua.charge(1 + text.len() / 4);
    let mut digits = [0; 40];
    for (two, byte) in digits.as_chunks_mut::<2>().0.iter_mut().zip(Sha1::digest(text)) {
        two[0] = b"0123456789abcdef"[usize::from(byte >> 4)];
        two[1] = b"0123456789abcdef"[usize::from(byte & 15)];
    }
    lua.push_text(&digits);
    1
}

/// Only validates the arguments. Logging would repeat on every node and on every log replay.
extern "C-unwind" fn log(lua: Lua) -> c_int {
    if lua.top() < 2 {
        refuse(lua, b"ERR redis.log() requires two arguments or more.");
    }
    if lua.kind(1) != Kind::Number {
        refuse(lua, b"ERR First argument must be a number (log level).");
    }
    if !(0.0..4.0).contains(&lua.number(1)) {
        refuse(lua, b"ERR Invalid debug level.");
    }
    0
}

extern "C-unwind" fn setresp(lua: Lua) -> c_int {
    if lua.top() != 1 {
        refuse(lua, b"ERR redis.setresp() requires one argument.");
    }
    let version = lua.check_integer(1);
    if !(2..=3).contains(&version) {
        refuse(lua, b"ERR RESP version must be 2 or 3.");
    }
    lua.run(|run| run.is_resp3 = version == 3);
    0
}

/// Does nothing, because a script is always replicated atomically.
extern "C-unwind" fn replicate_commands(lua: Lua) -> c_int {
    lua.push_boolean(true);
    1
}

extern "C-unwind" fn set_repl(lua: Lua) -> c_int {
    if lua.top() != 1 {
        refuse(lua, b"ERR redis.set_repl() requires one argument.");
    }
    match lua.check_integer(1) {
        REPL_ALL => 0,
        0..REPL_ALL => refuse(lua, b"ERR what a script does is done on all nodes: use REPL_ALL"),
        _ => refuse(
            lua,
            b"ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ),
    }
}

extern "C-unwind" fn breakpoint(lua: Lua) -> c_int {
    lua.push_boolean(false);
    1
}

extern "C-unwind" fn debug(_: Lua) -> c_int {
    0
}

/// Returns whether the user may call a command. Always true before cluster version 3.
extern "C-unwind" fn acl_check_cmd(mut lua: Lua) -> c_int {
    if !lua.header().counts_loops {
        if lua.top() == 0 {
            refuse(
                lua,
                b"ERR Please specify at least one argument for this redis.acl_check_cmd() call",
            );
        }
        lua.push_boolean(true);
        return 1;
    }
    if !take_command(lua) {
        lua.raise();
    }
    let is_permitted = lua.run(|run| {
        let keys = run.keys.as_ref().expect("a script that runs has keys");
        check_command(run.script.user, run.args.of(&[]), keys.database(), keys.cluster_version())
    });
    match is_permitted {
        Some(is_permitted) => lua.push_boolean(is_permitted),
        None => refuse(lua, b"ERR Invalid command passed to redis.acl_check_cmd()"),
    }
    1
}

/// The `lrand48` generator, which Redis uses for scripts.
fn next_random(mut lua: Lua) -> f64 {
    const MASK: u64 = (1 << 48) - 1;
    let header = lua.header();
    header.random = header.random.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & MASK;
    let number = u32::try_from(header.random >> 17).expect("31 bits");
    f64::from(number % I32_MAX) / f64::from(I32_MAX)
}

const I32_MAX: u32 = i32::MAX.unsigned_abs();

/// Returns the generator state that `srand48` derives from a seed.
fn seeded(seed: u32) -> u64 {
    u64::from(seed) << 16 | 0x330e
}

extern "C-unwind" fn random(lua: Lua) -> c_int {
    let random = next_random(lua);
    let number = |at| lua.check_integer(at) as f64;
    let (low, high) = match lua.top() {
        0 => {
            lua.push_number(random);
            return 1;
        }
        1 => (1.0, number(1)),
        2 => (number(1), number(2)),
        _ => lua.fail(b"wrong number of arguments"),
    };
    if low > high {
        lua.refuse_argument(lua.top(), c"interval is empty");
    }
    lua.push_number((random * (high - low + 1.0)).floor() + low);
    1
}

extern "C-unwind" fn randomseed(mut lua: Lua) -> c_int {
    let seed = lua.check_integer(1);
    #[expect(clippy::cast_possible_truncation, reason = "Redis takes as many bits")]
    let seed = seed as u32;
    lua.header().random = seeded(seed);
    0
}
