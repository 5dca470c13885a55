//! The Lua 5.1 interpreter, reset to the same state before every script.
//!
//! [`Interpreter::new`] opens the libraries and saves an image of the interpreter's memory. Every
//! script starts from that image, so it sees nothing of earlier scripts, and sees the same memory
//! on every node (see [`arena`] and [`images`]). A script's result therefore depends only on its
//! source, its arguments and the state.
//!
//! All unsafe scripting code is in this folder. [`api`] states the rules for functions that Lua
//! calls. The other files implement those functions, grouped by library.

mod api;
mod arena;
mod base;
mod bits;
mod built;
mod functions;
mod images;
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

use kvorum_commands::keyspace::{Function, Script};
use kvorum_commands::{ScriptKeys, ScriptTrace};
use kvorum_protocol::cluster_version::{NEWEST, Rules};
use kvorum_protocol::resp::Args;
use rustix::io::Errno;

use api::{GLOBALS, Lua, REGISTRY};
use arena::Arena;
pub(crate) use arena::BYTES_PER_STEP;
use images::{Cost, Images};

pub use values::put_error;

/// Buffers for the library functions, reused across scripts.
#[derive(Default)]
struct Buffers {
    /// The arguments of a command.
    args: Args,
    /// The command's reply.
    reply: Vec<u8>,
    /// A stack of strings under construction. Each function appends its own at the end.
    text: Vec<u8>,
}

/// The context of a running script.
pub struct Run<'a, 'k> {
    keys: Option<ScriptKeys<'k>>,
    /// Work done by commands beyond their arguments and replies, in bytes.
    effort: &'a Cell<usize>,
    trace: &'a mut ScriptTrace,
    script: &'a Script<'a>,
    /// The source without its shebang.
    source: &'a [u8],
    args: Args,
    reply: Vec<u8>,
    text: Vec<u8>,
    /// Whether the script is a library whose state becomes read-only once it is loaded.
    is_frozen: bool,
    /// Set by `redis.setresp(3)`.
    is_resp3: bool,
    /// Nesting depth of the reply being encoded.
    depth: u32,
    /// The functions that a library has registered.
    functions: Vec<Function>,
    /// Total length of their names and descriptions.
    function_bytes: usize,
    out: &'a mut Vec<u8>,
}

/// The inputs of a run other than the script and the state.
pub struct Start<'a> {
    /// The cluster version in force.
    pub cluster_version: u16,
    /// The step budget.
    pub steps: i64,
    /// The seed of `math.random`.
    pub random: u64,
    /// Receives the commands that the script calls.
    pub trace: &'a mut ScriptTrace,
}

/// The outcome of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The script produced a reply, which may be an error.
    Answered,
    /// The source did not compile. The reply has the error.
    NotCompiled,
    /// The script exceeded a limit, and its writes must be discarded.
    Over,
}

/// An interpreter and the memory image that each script starts from.
pub struct Interpreter {
    arena: Arena,
    /// The cluster version that `lua` and the images were made for.
    cluster_version: u16,
    lua: Lua,
    pub images: Images,
    room: Buffers,
    /// The functions registered by the last compiled library.
    pub functions: Vec<Function>,
    /// Whether the last script has used `math.random` or `math.randomseed`.
    pub has_drawn: bool,
}

// SAFETY: the pointers in `lua` are into the arena, which moves to another thread as a whole.
unsafe impl Send for Interpreter {}

impl Interpreter {
    /// Maps an arena, and creates an interpreter in it.
    pub fn new() -> Result<Interpreter, Errno> {
        let mut arena = Arena::map()?;
        let lua = create(&mut arena, NEWEST);
        Ok(Interpreter {
            images: Images::new(&mut arena),
            arena,
            cluster_version: NEWEST,
            lua,
            room: Buffers::default(),
            functions: Vec::new(),
            has_drawn: false,
        })
    }

    /// Runs a script and appends its reply. Returns the outcome and the remaining steps. Without
    /// `keys`, only compiles the script.
    pub fn run(
        &mut self,
        script: &Script<'_>,
        source: &[u8],
        keys: Option<ScriptKeys<'_>>,
        effort: &Cell<usize>,
        start: Start<'_>,
        out: &mut Vec<u8>,
    ) -> (Ended, i64) {
        if self.cluster_version != start.cluster_version {
            self.cluster_version = start.cluster_version;
            self.lua = create(&mut self.arena, start.cluster_version);
            self.images = Images::new(&mut self.arena);
        }
        let Buffers { args, reply, text } = std::mem::take(&mut self.room);
        let (before, has_keys, is_resp3, depth) = (out.len(), keys.is_some(), false, 0);
        let functions = Vec::new();
        let mut run = Run {
            keys,
            effort,
            trace: start.trace,
            script,
            source,
            args,
            reply,
            text,
            is_frozen: script.is_function && Rules::of(start.cluster_version).freezes_libraries,
            is_resp3,
            depth,
            functions,
            function_bytes: 0,
            out,
        };
        self.has_drawn = false;
        let mut ended = self.compile(&mut run, start.steps);
        if ended == Ended::Answered && has_keys {
            // A library may call `redis.setresp` while it loads, which a cached image skips.
            run.is_resp3 = false;
            let header = self.arena.header();
            header.random = start.random;
            header.run = (&raw mut run).cast();
            ended = self.call(begin, Ended::Answered);
            self.has_drawn = self.arena.header().random != start.random;
        }
        let Run { args, mut reply, mut text, functions, out, .. } = run;
        self.functions = functions;
        for buffer in [&mut reply, &mut text] {
            buffer.clear();
            buffer.shrink_to(ROOM_KEPT_BYTES);
        }
        self.room = Buffers { args, reply, text };
        self.room.args.trim();
        if ended == Ended::Over {
            out.truncate(before);
        }
        let steps_left = self.arena.header().steps.max(0);
        self.images.undo_writes(&mut self.arena);
        (ended, steps_left)
    }

    /// Compiles the script or restores its cached image. Writes an error reply on failure.
    fn compile(&mut self, run: &mut Run<'_, '_>, steps: i64) -> Ended {
        let Script { name, is_function, .. } = *run.script;
        let key = if is_function { run.source } else { name };
        if !name.is_empty()
            && let Some(cost) = self.images.restore(&mut self.arena, self.lua, key)
        {
            run.function_bytes = cost.function_bytes;
            let header = self.arena.header();
            header.steps = steps;
            header.is_over = false;
            header.charge(cost.steps);
            return if self.arena.header().is_over { Ended::Over } else { Ended::Answered };
        }
        self.images.restore_base(&mut self.arena);
        let header = self.arena.header();
        header.steps = steps;
        header.run = std::ptr::from_mut(run).cast();
        let ended = self.call(prepare, Ended::NotCompiled);
        if ended == Ended::Answered && !name.is_empty() {
            let steps = steps - self.arena.header().steps;
            let cost = Cost { steps, function_bytes: run.function_bytes };
            self.images.add(&mut self.arena, self.lua, key, cost);
        }
        ended
    }

    /// Calls `function` in protected mode. Returns `failed` if it raises an error.
    fn call(&mut self, function: api::Function, failed: Ended) -> Ended {
        let status = self.lua.protect(function);
        let header = self.arena.header();
        header.charge_loops();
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
    let rules = Rules::of(cluster_version);
    let is_hardened = rules.hardens_scripts;
    let header = arena.header();
    header.counts_loops = rules.counts_loops;
    header.is_hardened = is_hardened;
    header.has_valkey_names = rules.has_valkey_names;
    header.is_sealed = rules.seals_script_images;
    let lua = Lua::begin(arena.as_ptr(), is_hardened);
    assert_eq!(lua.protect(open), 0, "the libraries of scripts can be opened");
    lua
}

/// Buffers shrink to this capacity after each script.
const ROOM_KEPT_BYTES: usize = 64 << 10;

/// Registry index of the real globals table. Scripts read it through an empty proxy table.
const GLOBALS_PLACE: c_int = 1;

/// Registry index of the compiled script.
const SCRIPT_PLACE: c_int = 2;

/// Registry indexes of the globals that a library sees while it loads, and of the functions that it
/// registered.
const LOADING_PLACE: c_int = 3;
const FUNCTIONS_PLACE: c_int = 4;

/// Registry indexes of the values that a sealed image has ready for each run: the error handler,
/// and the names of the argument tables.
const HANDLER_PLACE: c_int = 5;
const ARGUMENT_NAMES: [(c_int, &[u8]); 2] = [(6, b"KEYS"), (7, b"ARGV")];

/// Opens all libraries and leaves nothing on the stack. The resulting memory must be identical on
/// all members, so any change here needs a new cluster version.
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
    if lua.header().is_sealed {
        lua.push_function(base::explain, 0);
        lua.set_at(REGISTRY, HANDLER_PLACE);
        for (place, name) in ARGUMENT_NAMES {
            lua.push_text(name);
            lua.set_at(REGISTRY, place);
        }
        lua.seal_image();
    }
    0
}

/// Compiles the current script into the registry, or writes an error reply and raises an error.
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
    if lua.run(|run| run.is_frozen) {
        lua.freeze_library();
    }
    if lua.header().is_sealed {
        for (_, name) in ARGUMENT_NAMES.iter().filter(|_| !script.is_function) {
            // Each run then replaces a value, which is cheaper than adding a key.
            lua.push_boolean(false);
            lua.set_name(GLOBALS, name);
        }
        lua.seal_image();
    }
    0
}

/// Writes an error reply for the error on top of the stack, then raises that error.
fn refuse(lua: Lua, words: &[u8]) -> ! {
    let why = if lua.kind(-1) == api::Kind::String { lua.text(-1) } else { b"unknown error" };
    lua.run(|run| values::put_error(run.out, &[words, why]));
    lua.raise()
}

/// Runs the script that was compiled, and writes its reply.
extern "C-unwind" fn begin(mut lua: Lua) -> c_int {
    lua.set_top(0);
    let (script, _) = lua.script();
    match lua.header().is_sealed {
        true => lua.get_at(REGISTRY, HANDLER_PLACE),
        false => lua.push_function(base::explain, 0),
    }
    let has_failed = if script.is_function {
        functions::push(lua, script.name);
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
fn push_script(mut lua: Lua, script: &Script<'_>) {
    lua.get_at(REGISTRY, GLOBALS_PLACE);
    let ranges = [0..script.keys, script.keys..script.arguments.len()];
    for ((place, name), range) in ARGUMENT_NAMES.into_iter().zip(ranges) {
        if lua.header().is_sealed {
            lua.get_at(REGISTRY, place);
            push_arguments(lua, script, range);
            lua.set(-3);
        } else {
            push_arguments(lua, script, range);
            lua.set_name(-2, name);
        }
    }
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
