//! A Rust wrapper of Lua's C API, for the functions that scripts call.
//!
//! # Rules
//! The type system does not enforce these rules. Every function that Lua calls must follow them.
//!
//! 1. A [`Lua`] exists only inside a function that Lua has called, within a protected call.
//! 2. A Lua error jumps to the protected call without dropping the frames in between. So no value
//!    with a destructor may be live during a call to any method except [`run`](Lua::run). Buffers
//!    belong in [`Run`], and code that needs other such values runs in the closure of `run`, which
//!    cannot access Lua.
//! 3. A slice returned by [`text`](Lua::text) is valid while its string is on the stack.

use std::ffi::{CStr, c_char, c_int, c_void};

use kvorum_commands::keyspace::Script;
use kvorum_protocol::limits::SCRIPT_MEMORY_BYTES_MAX;
use mlua_sys as sys;

use super::Run;
use super::arena::{Header, Span, allocate, header_of, offset_of};

pub use sys::{LUA_GLOBALSINDEX as GLOBALS, LUA_REGISTRYINDEX as REGISTRY};

/// A Lua thread: a pointer to a `lua_State`.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub struct Lua(*mut sys::lua_State);

/// A function that Lua can call. It returns the number of results on the stack.
pub type Function = extern "C-unwind" fn(Lua) -> c_int;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An absent argument, which is distinct from nil.
    None,
    Nil,
    Boolean,
    Number,
    String,
    Table,
    Function,
    /// Userdata and threads.
    Other,
}

/// Maximum number of instructions between two checks of the step limit.
pub const LOOK_EVERY: usize = 1000;

/// The check interval when loops are counted, and the steps charged per interval. The interpreter
/// loop itself adds a third of a step per instruction.
const LOOK_OFTEN: (usize, usize) = (100, 67);

/// Calls a function of the C API.
macro_rules! call {
    ($function:ident($($argument:expr),*)) => {
        // SAFETY: rules 1 and 2. The arguments are stack indexes within the space that Lua has
        // reserved, or pointers to data that outlives the call.
        unsafe { sys::$function($($argument),*) }
    };
}

// In `runtime.c`.
unsafe extern "C-unwind" {
    fn kvorum_lua_new(allocate: sys::lua_Alloc, arena: *mut c_void, hashes_all_bytes: bool) -> Lua;
    fn kvorum_lua_protect(lua: Lua, function: Function) -> c_int;
    fn kvorum_lua_abort() -> !;
    fn kvorum_lua_pause(lua: Lua);
    fn kvorum_lua_freeze(lua: Lua);
    fn kvorum_lua_track(lua: Lua, bytes: u32);
    fn kvorum_lua_take_writes(count: &mut usize) -> *const Span;
}

impl Lua {
    /// Creates an interpreter in an empty arena.
    pub fn begin(arena: *mut c_void, hashes_all_bytes: bool) -> Lua {
        // SAFETY: the allocator is given its arena, which is much larger than a new interpreter.
        unsafe { kvorum_lua_new(allocate, arena, hashes_all_bytes) }
    }

    /// Calls a function without arguments, and returns 0 or the kind of the error. Only this method
    /// and the next two may be called from outside the interpreter.
    pub fn protect(self, function: Function) -> c_int {
        // SAFETY: the interpreter is new, or was restored after the last abort.
        unsafe { kvorum_lua_protect(self, function) }
    }

    /// Starts recording this thread's writes to the first `bytes` of the arena.
    pub fn track_writes(self, bytes: usize) {
        // SAFETY: the interpreter was restored after the last abort.
        unsafe { kvorum_lua_track(self, u32::try_from(bytes).expect("within the arena")) }
    }

    /// Ends the recording. Calls `inspect`, which must not run Lua, if all writes were recorded.
    pub fn take_writes<R>(inspect: impl FnOnce(&[Span]) -> R) -> Option<R> {
        let mut count = 0;
        // SAFETY: the list belongs to this thread, and is constant until the next recording.
        unsafe {
            let first = kvorum_lua_take_writes(&mut count);
            (!first.is_null()).then(|| inspect(std::slice::from_raw_parts(first, count)))
        }
    }

    /// Returns the arena's header.
    pub fn header(&mut self) -> &mut Header {
        // SAFETY: every Lua thread is allocated in its interpreter's arena, and the reference ends
        // before the next method call.
        unsafe { header_of(self.0) }
    }

    /// Calls `work` with the context of the running script.
    pub fn run<R>(mut self, work: impl FnOnce(&mut Run<'_, '_>) -> R) -> R {
        // SAFETY: `Machine::run` keeps the context alive and does not use it while the interpreter
        // runs. `work` cannot access Lua, so it cannot re-enter this method.
        work(unsafe { &mut *self.header().run.cast::<Run<'_, '_>>() })
    }

    /// Returns the last command's reply, which is valid until the next command.
    pub fn reply<'a>(self) -> &'a [u8] {
        // SAFETY: only `redis.call` changes the buffer, and readers call no function that could
        // reach it.
        self.run(|run| unsafe { &*std::ptr::from_ref(run.reply.as_slice()) })
    }

    /// Returns the running script and its source.
    pub fn script<'a>(self) -> (&'a Script<'a>, &'a [u8]) {
        self.run(|run| {
            let script = std::ptr::from_ref(run.script).cast::<Script<'a>>();
            // SAFETY: both are immutable, and outlive the run and thus every function that Lua
            // calls.
            unsafe { (&*script, &*std::ptr::from_ref(run.source)) }
        })
    }

    /// Pushes a range of the shared string buffer, then truncates the buffer to `start`.
    pub fn push_built(self, start: usize, end: usize) {
        // SAFETY: the buffer does not change before the string is pushed.
        self.push_text(self.run(|run| unsafe { &*std::ptr::from_ref(&run.text[start..end]) }));
        self.run(|run| run.text.truncate(start));
    }

    /// Charges steps, and aborts the script if none remain.
    pub fn charge(mut self, steps: usize) {
        self.header().charge(i64::try_from(steps).unwrap_or(i64::MAX / 2));
        self.end_if_over();
    }

    /// Like `charge`, and also charges Lua's loop iterations since the last call.
    pub fn charge_with_loops(mut self, steps: usize) {
        self.header().charge_loops();
        self.charge(steps);
    }

    /// Like `charge`, for steps that cluster version 2 does not count.
    pub fn surcharge(mut self, steps: usize) {
        self.header().surcharge(steps);
        self.end_if_over();
    }

    /// Aborts a script that has exceeded its limits. No `pcall` catches that.
    pub fn end_if_over(mut self) {
        if self.header().is_over {
            // SAFETY: rules 1 and 2.
            unsafe { kvorum_lua_abort() }
        }
    }

    /// Aborts the script if `bytes` are too many for a buffer outside the arena.
    pub fn check_buffer(mut self, bytes: usize) {
        self.header().is_over |= bytes > SCRIPT_MEMORY_BYTES_MAX;
        self.end_if_over();
    }

    /// Starts counting steps for this thread and the threads that it creates.
    pub fn count_steps(self) {
        let every = c_int::try_from(self.looks().0).expect("it is small");
        call!(lua_sethook(self.0, Some(look_at_steps), sys::LUA_MASKCOUNT, every));
    }

    /// Returns the number of instructions between two checks, and the steps charged for them.
    fn looks(mut self) -> (usize, usize) {
        if self.header().counts_loops { LOOK_OFTEN } else { (LOOK_EVERY, LOOK_EVERY) }
    }

    // The stack

    pub fn top(self) -> c_int {
        call!(lua_gettop(self.0))
    }

    pub fn set_top(self, top: c_int) {
        call!(lua_settop(self.0, top));
    }

    pub fn pop(self, count: c_int) {
        self.set_top(-count - 1);
    }

    /// Reserves stack space for `count` more values, or raises an error. A function starts with 20
    /// slots beyond its arguments.
    pub fn make_room(self, count: c_int) {
        call!(luaL_checkstack_(self.0, count, c"too many values".as_ptr()));
    }

    /// Like `make_room`, but returns false on failure.
    pub fn has_room(self, count: c_int) -> bool {
        call!(lua_checkstack(self.0, count)) != 0
    }

    pub fn insert(self, at: c_int) {
        call!(lua_insert(self.0, at));
    }

    pub fn remove(self, at: c_int) {
        call!(lua_remove(self.0, at));
    }

    pub fn replace(self, at: c_int) {
        call!(lua_replace(self.0, at));
    }

    // Reading values

    pub fn kind(self, at: c_int) -> Kind {
        match call!(lua_type(self.0, at)) {
            sys::LUA_TNONE => Kind::None,
            sys::LUA_TNIL => Kind::Nil,
            sys::LUA_TBOOLEAN => Kind::Boolean,
            sys::LUA_TNUMBER => Kind::Number,
            sys::LUA_TSTRING => Kind::String,
            sys::LUA_TTABLE => Kind::Table,
            sys::LUA_TFUNCTION => Kind::Function,
            _ => Kind::Other,
        }
    }

    /// Returns the name of a value's type, like Lua's `type`.
    pub fn name_of_kind<'a>(self, at: c_int) -> &'a [u8] {
        let kind = call!(lua_type(self.0, at));
        let name = call!(lua_typename(self.0, kind));
        // SAFETY: the name is a static string in Lua.
        unsafe { CStr::from_ptr(name) }.to_bytes()
    }

    pub fn number(self, at: c_int) -> f64 {
        call!(lua_tonumber(self.0, at))
    }

    pub fn boolean(self, at: c_int) -> bool {
        call!(lua_toboolean(self.0, at)) != 0
    }

    /// Returns the bytes of a string. A number is converted to a string in place.
    pub fn text<'a>(self, at: c_int) -> &'a [u8] {
        let mut length = 0;
        let start = call!(lua_tolstring(self.0, at, &raw mut length));
        text(start, length)
    }

    /// Returns the length of a string, or of a table as `#` defines it.
    pub fn length(self, at: c_int) -> usize {
        call!(lua_objlen(self.0, at))
    }

    /// Returns the arena offset of a table, function or thread, which is the same on every node.
    pub fn place(self, at: c_int) -> u32 {
        offset_of(self.pointer(at))
    }

    /// Returns whether a value is the proxy table for the globals.
    pub fn is_globals(mut self, at: c_int) -> bool {
        std::ptr::eq(call!(lua_topointer(self.0, at)), self.header().globals)
    }

    /// Returns whether a value is `cjson.null`, a null light userdata.
    pub fn is_null(self, at: c_int) -> bool {
        self.kind(at) == Kind::Other && self.pointer(at).is_null()
    }

    pub fn pointer(self, at: c_int) -> *const c_void {
        call!(lua_topointer(self.0, at))
    }

    /// Evaluates `one < other` with Lua's semantics.
    pub fn is_less(self, one: c_int, other: c_int) -> bool {
        call!(lua_lessthan(self.0, one, other)) != 0
    }

    // Pushing values

    pub fn push(self, at: c_int) {
        call!(lua_pushvalue(self.0, at));
    }

    pub fn push_nil(self) {
        call!(lua_pushnil(self.0));
    }

    pub fn push_number(self, number: f64) {
        call!(lua_pushnumber(self.0, number));
    }

    /// Pushes an integer as a double. Large integers lose precision, as in Redis.
    pub fn push_integer(self, number: i64) {
        self.push_number(number as f64);
    }

    pub fn push_count(self, count: usize) {
        self.push_integer(i64::try_from(count).expect("below the size of an arena"));
    }

    pub fn push_null(self) {
        call!(lua_pushlightuserdata(self.0, std::ptr::null_mut()));
    }

    pub fn push_boolean(self, boolean: bool) {
        call!(lua_pushboolean(self.0, c_int::from(boolean)));
    }

    pub fn push_text(self, text: &[u8]) {
        call!(lua_pushlstring_(self.0, text.as_ptr().cast(), text.len()));
    }

    /// Pops `values` values and pushes a closure, which accesses them through [`upvalue`].
    pub fn push_function(self, function: Function, values: c_int) {
        call!(lua_pushcclosure(self.0, as_c(function), values));
    }

    /// Pushes a table with the given capacities for its array part and its hash part.
    pub fn push_table(self, list: usize, others: usize) {
        let size = |count: usize| c_int::try_from(count).unwrap_or(c_int::MAX);
        call!(lua_createtable(self.0, size(list), size(others)));
    }

    // Raw table access, which bypasses metatables

    /// Replaces the key on top of the stack by its value.
    pub fn get(self, table: c_int) {
        call!(lua_rawget_(self.0, table));
    }

    /// Pushes `table[name]`.
    pub fn get_name(self, table: c_int, name: &[u8]) {
        self.push_text(name);
        self.get(if table < 0 && table > REGISTRY { table - 1 } else { table });
    }

    /// Pushes `table[number]`.
    pub fn get_at(self, table: c_int, number: c_int) {
        call!(lua_rawgeti_(self.0, table, number));
    }

    /// Pops a key and a value, and stores them in a table.
    pub fn set(self, table: c_int) {
        call!(lua_rawset(self.0, table));
    }

    /// Pops a value into `table[name]`.
    pub fn set_name(self, table: c_int, name: &[u8]) {
        self.push_text(name);
        self.insert(-2);
        self.set(if table < 0 && table > REGISTRY { table - 1 } else { table });
    }

    /// Pops a value into `table[number]`.
    pub fn set_at(self, table: c_int, number: c_int) {
        call!(lua_rawseti_(self.0, table, number));
    }

    /// Pops a key, and pushes the next key and its value. At the end of the table, pushes nothing
    /// and returns false.
    pub fn next(self, table: c_int) -> bool {
        call!(lua_next(self.0, table)) != 0
    }

    /// Pops a table and sets it as the metatable of a value.
    pub fn set_metatable(self, at: c_int) {
        call!(lua_setmetatable(self.0, at));
    }

    /// Pushes the metatable of a value, or returns false if it has none.
    pub fn push_metatable(self, at: c_int) -> bool {
        call!(lua_getmetatable(self.0, at)) != 0
    }

    /// Pushes a field of a value's metatable, or returns false if there is no such field.
    pub fn push_metafield(self, at: c_int, name: &CStr) -> bool {
        call!(luaL_getmetafield_(self.0, at, name.as_ptr())) != 0
    }

    /// Replaces the key on top of the stack by its value, as `table[key]` does.
    pub fn index(self, table: c_int) {
        call!(lua_gettable_(self.0, table));
    }

    // Calls and errors

    /// Calls the function below its `arguments` on the stack. If `results` is -1, keeps all
    /// results.
    pub fn call(self, arguments: c_int, results: c_int) {
        call!(lua_call(self.0, arguments, results));
    }

    /// Like `call`, in protected mode. On an error, returns true and leaves the error on top of the
    /// stack. `handler` is the stack index of an error handler, or 0.
    pub fn fails(self, arguments: c_int, results: c_int, handler: c_int) -> bool {
        call!(lua_pcall(self.0, arguments, results, handler)) != 0
    }

    /// Calls the C function at `at` in the current stack frame, with the same arguments.
    pub fn become_function(self, at: c_int) -> c_int {
        let function = call!(lua_tocfunction(self.0, at)).expect("a function of Lua's libraries");
        // SAFETY: rules 1 and 2.
        unsafe { function(self.0) }
    }

    /// Compiles `source`, whose chunk name is on top of the stack. Replaces the name with the
    /// function and returns true, or with an error and returns false. Bytecode is parsed as text,
    /// and fails. The parser alone would ensure that, but released cluster versions count the copy
    /// made here.
    pub fn compile(self, source: &[u8]) -> bool {
        self.charge(source.len());
        // Lua strings are NUL-terminated.
        let name = self.text(-1).as_ptr().cast::<c_char>();
        let mut source = source;
        if source.first() == Some(&MARK_OF_COMPILED) {
            self.push_text(b" ");
            self.push_text(source);
            self.concatenate(2);
            source = self.text(-1);
            self.insert(-2);
        }
        let start = source.as_ptr().cast();
        let is_compiled = call!(luaL_loadbuffer(self.0, start, source.len(), name)) == 0;
        self.replace(-2);
        is_compiled
    }

    /// Pushes a source position as an error prefix, such as `user_script:1: `. Level 1 is the
    /// caller of the running function.
    pub fn push_position(self, level: c_int) {
        // Reserve space for the error message too, because the stack may be nearly full.
        self.make_room(10);
        call!(luaL_where(self.0, level));
    }

    /// Returns the source position of the function at `level` of the call stack, where 0 is the
    /// running function. Returns `None` if the stack is not that deep.
    pub fn position<'a>(self, level: c_int) -> Option<Position<'a>> {
        // SAFETY: the structure has only integers and raw pointers, and Lua fills it.
        let mut about: sys::lua_Debug = unsafe { std::mem::zeroed() };
        let about = &raw mut about;
        if call!(lua_getstack(self.0, level, about)) == 0 {
            return None;
        }
        call!(lua_getinfo(self.0, c"Sl".as_ptr(), about));
        // SAFETY: `getinfo` has set these to static strings or to a string that the function owns.
        let (what, source, line) = unsafe {
            let about = &*about;
            (CStr::from_ptr(about.what), CStr::from_ptr(about.source), about.currentline)
        };
        Some(Position { is_c: what == c"C", source: source.to_bytes(), line })
    }

    /// Raises the value on top of the stack.
    pub fn raise(self) -> ! {
        call!(lua_error(self.0))
    }

    /// Raises an error message, prefixed with the caller's position.
    pub fn fail(self, words: &[u8]) -> ! {
        self.push_position(1);
        self.push_text(words);
        call!(lua_concat(self.0, 2));
        self.raise()
    }

    /// Raises `bad argument #1 to 'name' (why)`.
    pub fn refuse_argument(self, number: c_int, why: &CStr) -> ! {
        call!(luaL_argerror(self.0, number, why.as_ptr()));
        unreachable!("it does not return")
    }

    /// Like `refuse_argument`, with the string on top of the stack as the reason.
    pub fn refuse_argument_as_on_top(self, number: c_int) -> ! {
        // SAFETY: the string is NUL-terminated, and stays on the stack until it is copied.
        self.refuse_argument(number, unsafe { CStr::from_ptr(self.text(-1).as_ptr().cast()) })
    }

    /// Concatenates the top `count` values, which must be strings or numbers.
    pub fn concatenate(self, count: c_int) {
        call!(lua_concat(self.0, count));
    }

    // Argument checks, which raise an error on a type mismatch

    pub fn check_text<'a>(self, number: c_int) -> &'a [u8] {
        let mut length = 0;
        let start = call!(luaL_checklstring(self.0, number, &raw mut length));
        text(start, length)
    }

    pub fn check_number(self, number: c_int) -> f64 {
        call!(luaL_checknumber(self.0, number))
    }

    pub fn check_integer(self, number: c_int) -> i64 {
        call!(luaL_checkinteger(self.0, number))
    }

    pub fn optional_integer(self, number: c_int, otherwise: i64) -> i64 {
        call!(luaL_optinteger(self.0, number, otherwise))
    }

    pub fn check_table(self, number: c_int) {
        call!(luaL_checktype(self.0, number, sys::LUA_TTABLE));
    }

    pub fn check_function(self, number: c_int) {
        call!(luaL_checktype(self.0, number, sys::LUA_TFUNCTION));
    }

    pub fn check_any(self, number: c_int) {
        call!(luaL_checkany(self.0, number));
    }

    // Memory and libraries

    /// Runs a full garbage collection.
    pub fn collect(self) {
        call!(lua_gc(self.0, sys::LUA_GCCOLLECT, 0));
    }

    /// Prepares the interpreter for a [sealed](super::images) image.
    pub fn seal_image(mut self) {
        // SAFETY: rules 1 and 2.
        unsafe { kvorum_lua_pause(self) };
        self.header().abandon_free_blocks();
    }

    /// Makes all existing tables and upvalues read-only for Lua code.
    pub fn freeze_library(self) {
        // SAFETY: rules 1 and 2.
        unsafe { kvorum_lua_freeze(self) };
    }

    /// Returns the number of bytes in use.
    pub fn bytes(self) -> usize {
        let count = |what| usize::try_from(call!(lua_gc(self.0, what, 0))).unwrap_or(0);
        (count(sys::LUA_GCCOUNT) << 10) + count(sys::LUA_GCCOUNTB)
    }

    /// Opens the standard libraries that the sandbox builds on: base, table, string and math.
    pub fn open_libraries(self) {
        let open = [sys::luaopen_base, sys::luaopen_table, sys::luaopen_string, sys::luaopen_math];
        for library in open {
            call!(lua_pushcclosure(self.0, library, 0));
            self.call(0, 0);
        }
    }
}

/// The first byte of Lua bytecode.
const MARK_OF_COMPILED: u8 = 0x1b;

/// The source position of a running function.
pub struct Position<'a> {
    pub is_c: bool,
    /// The chunk name, such as `@user_script`.
    pub source: &'a [u8],
    pub line: c_int,
}

/// Returns the pseudo-index of an upvalue, counted from 1.
pub fn upvalue(number: c_int) -> c_int {
    sys::lua_upvalueindex(number)
}

fn text<'a>(start: *const c_char, length: usize) -> &'a [u8] {
    if start.is_null() {
        return &[];
    }
    // SAFETY: Lua returned this pointer and length, and its strings never change or move. Rule 3.
    unsafe { std::slice::from_raw_parts(start.cast(), length) }
}

fn as_c(function: Function) -> sys::lua_CFunction {
    // SAFETY: `Lua` is a transparent wrapper of the state pointer. Only Lua calls the result, and
    // passes the running thread.
    unsafe { std::mem::transmute::<Function, sys::lua_CFunction>(function) }
}

extern "C-unwind" fn look_at_steps(state: *mut sys::lua_State, _: *mut sys::lua_Debug) {
    let lua = Lua(state);
    lua.charge_with_loops(lua.looks().1);
}
