//! The interpreter: Lua 5.1, each time as if it had just begun.
//!
//! [`Machine::new`] opens the libraries, and keeps an image of the memory that they take. Every
//! script begins with that image: it finds nothing of those before it, and on every node it finds
//! the same ([`arena`] says why). So how a script ends follows from its source, its arguments and
//! the state alone.
//!
//! Only this folder has unsafe code. [`api`] has the rules for the functions that Lua calls; they
//! stand by libraries in the other files.

mod api;
mod arena;
mod base;
mod bits;
mod built;
mod functions;
mod json;
mod libc;
mod msgpack;
mod places;
mod poison;
mod redis;
mod strings;
mod structs;
mod tables;
mod values;

use std::cell::Cell;
use std::ffi::c_int;

use kvorum_protocol::cluster_version::{COUNTED_LOOPS, HARDENED, NEWEST};
use kvorum_protocol::keyspace::{Function, Script};
use kvorum_protocol::resp::{Args, ScriptKeys};
use rustix::io::Errno;

use api::{GLOBALS, Lua, REGISTRY};
use arena::{Arena, BYTES_PER_STEP};
pub use values::put_error;

/// Buffers of the functions that Lua calls, kept from script to script.
#[derive(Default)]
struct Room {
    /// The arguments of a command.
    args: Args,
    /// Its reply.
    reply: Vec<u8>,
    /// Texts that are put together; each function has a part of its own at the end.
    text: Vec<u8>,
}

/// A script on its way.
pub struct Run<'a, 'k> {
    keys: Option<ScriptKeys<'k>>,
    /// What commands have done beyond their arguments and replies, in bytes.
    effort: &'a Cell<usize>,
    script: &'a Script<'a>,
    /// The source without its first line, if that says how to run it.
    source: &'a [u8],
    args: Args,
    reply: Vec<u8>,
    text: Vec<u8>,
    /// `redis.setresp(3)`.
    is_resp3: bool,
    /// How deep the value is that is being written.
    depth: u32,
    /// What a library has registered.
    functions: Vec<Function>,
    /// The length of their names and descriptions.
    function_bytes: usize,
    out: &'a mut Vec<u8>,
}

/// What differs between two runs of a script on the same state.
pub struct Start {
    /// The cluster version in force.
    pub cluster_version: u16,
    /// How many steps it may take.
    pub steps: i64,
    /// Where `math.random` begins.
    pub random: u64,
}

/// How a script has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// Its reply is written; that may be an error.
    Answered,
    /// Its source is no Lua, as the reply says.
    NotCompiled,
    /// It wanted more than it may have: what it did must not count.
    Over,
}

/// An interpreter, and its memory as it is before a script.
pub struct Machine {
    arena: Arena,
    /// The cluster version that `lua` and the images were made for.
    cluster_version: u16,
    lua: Lua,
    image: Box<[u8]>,
    /// Scripts that ran lately, the last one first.
    compiled: Vec<Compiled>,
    room: Room,
    /// What the library that was compiled last has registered.
    pub functions: Vec<Function>,
}

/// The memory of an interpreter that has just compiled a script: whoever begins with it need not
/// compile it again, and finds the same.
struct Compiled {
    /// The name of a script, or the code of a library.
    key: Box<[u8]>,
    image: Box<[u8]>,
    /// How many steps that has taken.
    steps: i64,
}

/// How many are kept, and how large each may be.
const COMPILED_MAX: usize = 64;
const COMPILED_BYTES_MAX: usize = 256 << 10;

// SAFETY: the pointers in `lua` are into the arena, which moves to another thread as a whole.
unsafe impl Send for Machine {}

impl Machine {
    /// Maps an arena, and creates an interpreter in it.
    pub fn new() -> Result<Machine, Errno> {
        let mut arena = Arena::map()?;
        let lua = create(&mut arena, NEWEST);
        Ok(Machine {
            image: arena.image(),
            arena,
            cluster_version: NEWEST,
            lua,
            compiled: Vec::new(),
            room: Room::default(),
            functions: Vec::new(),
        })
    }

    /// Runs a script, and appends its reply. Answers how it has ended, and how many steps are left.
    /// Without keys it is only compiled.
    pub fn run(
        &mut self,
        script: &Script<'_>,
        source: &[u8],
        keys: Option<ScriptKeys<'_>>,
        effort: &Cell<usize>,
        start: Start,
        out: &mut Vec<u8>,
    ) -> (Ended, i64) {
        if self.cluster_version != start.cluster_version {
            self.cluster_version = start.cluster_version;
            self.lua = create(&mut self.arena, start.cluster_version);
            self.image = self.arena.image();
            self.compiled.clear();
        }
        let Room { args, reply, text } = std::mem::take(&mut self.room);
        let (before, has_keys, is_resp3, depth) = (out.len(), keys.is_some(), false, 0);
        let functions = Vec::new();
        let mut run = Run {
            keys,
            effort,
            script,
            source,
            args,
            reply,
            text,
            is_resp3,
            depth,
            functions,
            function_bytes: 0,
            out,
        };
        let mut ended = self.compile(&mut run, start.steps);
        if ended == Ended::Answered && has_keys {
            // A library may call `redis.setresp` while it loads, which a cached image skips.
            run.is_resp3 = false;
            let header = self.arena.header();
            header.random = start.random;
            header.run = (&raw mut run).cast();
            ended = self.call(begin, Ended::Answered);
        }
        let Run { args, mut reply, mut text, functions, out, .. } = run;
        self.functions = functions;
        for buffer in [&mut reply, &mut text] {
            buffer.clear();
            buffer.shrink_to(ROOM_KEPT_BYTES);
        }
        self.room = Room { args, reply, text };
        self.room.args.trim();
        if ended == Ended::Over {
            out.truncate(before);
        }
        (ended, self.arena.header().steps.max(0))
    }

    /// Brings the memory to where the script is compiled, or writes why it cannot be.
    fn compile(&mut self, run: &mut Run<'_, '_>, steps: i64) -> Ended {
        let Script { name, is_function, .. } = *run.script;
        let key = if is_function { run.source } else { name.as_bytes() };
        let is_known = |compiled: &Compiled| *compiled.key == *key && !name.is_empty();
        if let Some(at) = self.compiled.iter().position(is_known) {
            self.compiled[..=at].rotate_right(1);
            let compiled = &self.compiled[0];
            self.arena.restore(&compiled.image);
            let header = self.arena.header();
            (header.steps, header.is_over) = (steps, false);
            libc::kvorum_lua_forget_rounds();
            header.charge(compiled.steps);
            return if self.arena.header().is_over { Ended::Over } else { Ended::Answered };
        }
        self.arena.restore(&self.image);
        let header = self.arena.header();
        header.steps = steps;
        header.run = std::ptr::from_mut(run).cast();
        let ended = self.call(prepare, Ended::NotCompiled);
        let is_small = self.arena.used_bytes() <= COMPILED_BYTES_MAX;
        if ended == Ended::Answered && !name.is_empty() && is_small {
            let (image, steps) = (self.arena.image(), steps - self.arena.header().steps);
            self.compiled.truncate(COMPILED_MAX - 1);
            self.compiled.insert(0, Compiled { key: key.into(), image, steps });
        }
        ended
    }

    /// Calls a function that answers nothing, or fails with `failed`.
    fn call(&mut self, function: api::Function, failed: Ended) -> Ended {
        let status = self.lua.protect(function);
        let header = self.arena.header();
        header.charge(0);
        header.run = std::ptr::null_mut();
        match status {
            _ if header.is_over => Ended::Over,
            0 => Ended::Answered,
            _ => failed,
        }
    }
}

/// Replaces the contents of an arena with a new interpreter and its libraries.
fn create(arena: &mut Arena, cluster_version: u16) -> Lua {
    arena.clear();
    let is_hardened = cluster_version >= HARDENED;
    let header = arena.header();
    (header.counts_loops, header.is_hardened) = (cluster_version >= COUNTED_LOOPS, is_hardened);
    let lua = Lua::begin(arena.as_ptr(), is_hardened);
    assert_eq!(lua.protect(open), 0, "the libraries of scripts can be opened");
    lua
}

/// A buffer that was larger gives the rest back.
const ROOM_KEPT_BYTES: usize = 64 << 10;

/// The globals of a script are an empty table. What it reads comes from another one, which the
/// registry has here.
const GLOBALS_PLACE: c_int = 1;

/// And here the script.
const SCRIPT_PLACE: c_int = 2;

/// And here what libraries find in the place of the globals while they are loaded, and the
/// functions of the one that was.
const LOADING_PLACE: c_int = 3;
const FUNCTIONS_PLACE: c_int = 4;

/// Opens all libraries, and leaves nothing on the stack. All members of a cluster must find the
/// same memory behind it: whatever changes here belongs to a new cluster version.
extern "C-unwind" fn open(mut lua: Lua) -> c_int {
    lua.set_top(0);
    lua.open_libraries();
    base::open(lua);
    base::open_coroutines(lua);
    strings::open(lua);
    tables::open(lua);
    redis::open(lua);
    bits::open(lua);
    structs::open(lua);
    json::open(lua);
    functions::open(lua);
    msgpack::open(lua);
    base::seal(lua);
    lua.header().globals = lua.pointer(GLOBALS);
    if lua.header().is_hardened {
        lua.push_text(b"");
        lua.push_metatable(-1);
        lua.get_at(REGISTRY, LOADING_PLACE);
        lua.push(GLOBALS);
        (0..4).for_each(|_| base::freeze(lua));
    }
    lua.count_steps();
    lua.collect();
    0
}

/// Compiles the script that goes on, and puts it into the registry; or writes why it cannot, and
/// fails.
extern "C-unwind" fn prepare(mut lua: Lua) -> c_int {
    lua.set_top(0);
    let (script, source) = lua.script();
    let (name, words): (&[u8], &[u8]) = match script.is_function {
        true => (b"@user_function", b"ERR Error compiling function: "),
        false => (b"@user_script", b"ERR Error compiling script (new function): "),
    };
    if lua.header().is_hardened && !script.is_function {
        // The real table of globals is read-only, so the script can use it without the proxy.
        lua.get_at(REGISTRY, GLOBALS_PLACE);
        lua.replace(GLOBALS);
    }
    lua.push_text(name);
    if !lua.compile(source) {
        refuse(lua, words);
    }
    if !script.is_function {
        lua.set_at(REGISTRY, SCRIPT_PLACE);
    } else if functions::load(lua) {
        refuse(lua, b"ERR Error registering functions: ERR ");
    }
    0
}

/// Writes an error reply for the error on top of the stack, and raises that.
fn refuse(lua: Lua, words: &[u8]) -> ! {
    let why = if lua.kind(-1) == api::Kind::String { lua.text(-1) } else { b"unknown error" };
    lua.run(|run| values::put_error(run.out, &[words, why]));
    lua.raise()
}

/// Runs the script that was compiled, and writes its reply.
extern "C-unwind" fn begin(lua: Lua) -> c_int {
    lua.set_top(0);
    let (script, _) = lua.script();
    lua.push_function(base::explain, 0);
    let has_failed = if script.is_function {
        functions::push(lua, script.name.as_bytes());
        push_arguments(lua, script, 0..script.keys);
        push_arguments(lua, script, script.keys..script.arguments.len());
        lua.fails(2, 1, 1)
    } else {
        push_script(lua, script);
        lua.fails(0, 1, 1)
    };
    lua.end_if_over();
    if has_failed {
        values::put_failure(lua, script.name);
    } else {
        values::put(lua);
    }
    lua.end_if_over();
    0
}

/// Sets `KEYS` and `ARGV`, and pushes the compiled script.
fn push_script(lua: Lua, script: &Script<'_>) {
    lua.get_at(REGISTRY, GLOBALS_PLACE);
    push_arguments(lua, script, 0..script.keys);
    lua.set_name(-2, b"KEYS");
    push_arguments(lua, script, script.keys..script.arguments.len());
    lua.set_name(-2, b"ARGV");
    lua.pop(1);
    lua.get_at(REGISTRY, SCRIPT_PLACE);
}

fn push_arguments(lua: Lua, script: &Script<'_>, range: std::ops::Range<usize>) {
    lua.push_table(range.len(), 0);
    for (at, number) in range.zip(1..) {
        lua.push_text(script.arguments.get(at));
        lua.set_at(-2, number);
    }
}
