//! What the functions that scripts call may do with the interpreter: its C interface, in Rust.
//!
//! # Rules
//! The type system does not know them; whoever writes a function for Lua keeps them.
//!
//! 1. A [`Lua`] exists only inside of a function that Lua has called, below a protected call.
//! 2. An error of Lua jumps over the frames between where it is raised and the protected call.
//!    Nothing in them is dropped. So while any method but [`run`](Lua::run) is called, no value
//!    with a destructor may live in the frame: buffers stand in [`Run`], and what needs others does
//!    its work inside the closure of `run`, which cannot reach Lua.
//! 3. A slice of [`text`](Lua::text) is valid while its string stands on the stack.

use std::ffi::{CStr, c_char, c_int, c_void};

use kvorum_protocol::keyspace::Script;
use kvorum_protocol::limits::SCRIPT_MEMORY_BYTES_MAX;
use mlua_sys as sys;

use super::Run;
use super::arena::{Header, allocate, header_of, offset_of};

pub use sys::{LUA_GLOBALSINDEX as GLOBALS, LUA_REGISTRYINDEX as REGISTRY};

/// A thread of the interpreter, as C has it.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub struct Lua(*mut sys::lua_State);

/// A function that Lua can call: it answers how many values it leaves on the stack.
pub type Function = extern "C-unwind" fn(Lua) -> c_int;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Nothing, not even nil: there is no such argument.
    None,
    Nil,
    Boolean,
    Number,
    String,
    Table,
    Function,
    /// What scripts cannot make: userdata and threads.
    Other,
}

/// How many instructions a script runs between two looks at its steps, at most.
pub const LOOK_EVERY: usize = 1000;

/// The same where loops are counted, and the steps of these instructions: the loop that runs them
/// adds a third of a step to each.
const LOOK_OFTEN: (usize, usize) = (100, 67);

/// `f` of the C interface, with the pointer and what else it is given.
macro_rules! call {
    ($function:ident($($argument:expr),*)) => {
        // SAFETY: rules 1 and 2. The arguments are of the right kind: indices of the stack, which
        // Lua has made large enough, or pointers to what outlives the call.
        unsafe { sys::$function($($argument),*) }
    };
}

// In `runtime.c`.
unsafe extern "C-unwind" {
    fn kvorum_lua_new(allocate: sys::lua_Alloc, arena: *mut c_void, hashes_all_bytes: bool) -> Lua;
    fn kvorum_lua_protect(lua: Lua, function: Function) -> c_int;
    fn kvorum_lua_abort() -> !;
}

impl Lua {
    /// Creates an interpreter in an empty arena.
    pub fn begin(arena: *mut c_void, hashes_all_bytes: bool) -> Lua {
        // SAFETY: the allocator is given its arena, which is much larger than a new interpreter.
        unsafe { kvorum_lua_new(allocate, arena, hashes_all_bytes) }
    }

    /// Calls a function without arguments, and returns 0 or the kind of the error. This is the only
    /// method that may be called from outside the interpreter.
    pub fn protect(self, function: Function) -> c_int {
        // SAFETY: the interpreter is new, or was restored after the last abort.
        unsafe { kvorum_lua_protect(self, function) }
    }

    /// What stands at the start of the arena.
    pub fn header(&mut self) -> &mut Header {
        // SAFETY: every thread of an interpreter stands in its arena, and the reference lives no
        // longer than the next call of a method.
        unsafe { header_of(self.0) }
    }

    /// Gives `work` the script that goes on.
    pub fn run<R>(mut self, work: impl FnOnce(&mut Run<'_, '_>) -> R) -> R {
        // SAFETY: `Machine::run` keeps it there while it waits for the interpreter, and does not
        // use it. `work` cannot reach Lua, so it is not called within itself.
        work(unsafe { &mut *self.header().run.cast::<Run<'_, '_>>() })
    }

    /// The reply of the last command: it stays until the next one is called.
    pub fn reply<'a>(self) -> &'a [u8] {
        // SAFETY: only `redis.call` changes the buffer, and whoever reads it calls no function that
        // could.
        self.run(|run| unsafe { &*std::ptr::from_ref(run.reply.as_slice()) })
    }

    /// The script that goes on, and its source.
    pub fn script<'a>(self) -> (&'a Script<'a>, &'a [u8]) {
        self.run(|run| {
            let script = std::ptr::from_ref(run.script).cast::<Script<'a>>();
            // SAFETY: both outlive the run, and so every function that Lua calls; nobody changes
            // them.
            unsafe { (&*script, &*std::ptr::from_ref(run.source)) }
        })
    }

    /// Pushes a part of the text that functions put together, and forgets it with all behind it.
    pub fn push_built(self, start: usize, end: usize) {
        // SAFETY: nobody changes the text before it is pushed.
        self.push_text(self.run(|run| unsafe { &*std::ptr::from_ref(&run.text[start..end]) }));
        self.run(|run| run.text.truncate(start));
    }

    /// Counts steps, and ends the script when it has none left.
    pub fn charge(mut self, steps: usize) {
        self.header().charge(i64::try_from(steps).unwrap_or(i64::MAX / 2));
        self.end_if_over();
    }

    /// The same for steps that cluster version 2 leaves out.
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

    /// From now on the steps of this thread, and of those that it makes, are counted.
    pub fn count_steps(self) {
        let every = c_int::try_from(self.looks().0).expect("it is small");
        call!(lua_sethook(self.0, Some(look_at_steps), sys::LUA_MASKCOUNT, every));
    }

    /// Instructions between two looks at the steps, and what they count.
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

    /// Makes room for `count` more values, or raises an error. A function has it for 20 beside its
    /// arguments.
    pub fn make_room(self, count: c_int) {
        call!(luaL_checkstack_(self.0, count, c"too many values".as_ptr()));
    }

    /// The same, or answers false.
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

    // Looking at values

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

    /// The name of the type of a value, as `type` has it.
    pub fn name_of_kind<'a>(self, at: c_int) -> &'a [u8] {
        let kind = call!(lua_type(self.0, at));
        let name = call!(lua_typename(self.0, kind));
        // SAFETY: it is a constant of Lua.
        unsafe { CStr::from_ptr(name) }.to_bytes()
    }

    pub fn number(self, at: c_int) -> f64 {
        call!(lua_tonumber(self.0, at))
    }

    pub fn boolean(self, at: c_int) -> bool {
        call!(lua_toboolean(self.0, at)) != 0
    }

    /// The bytes of a string. A number becomes one on the stack.
    pub fn text<'a>(self, at: c_int) -> &'a [u8] {
        let mut length = 0;
        let start = call!(lua_tolstring(self.0, at, &raw mut length));
        text(start, length)
    }

    /// The length of a string, and about that of a table.
    pub fn length(self, at: c_int) -> usize {
        call!(lua_objlen(self.0, at))
    }

    /// Where a table, function or thread stands in the arena: the same on every node.
    pub fn place(self, at: c_int) -> u32 {
        offset_of(self.pointer(at))
    }

    /// Whether a value is what scripts have for their table of globals.
    pub fn is_globals(mut self, at: c_int) -> bool {
        std::ptr::eq(call!(lua_topointer(self.0, at)), self.header().globals)
    }

    /// Whether it is what stands for null in JSON: a pointer to nothing.
    pub fn is_null(self, at: c_int) -> bool {
        self.kind(at) == Kind::Other && self.pointer(at).is_null()
    }

    pub fn pointer(self, at: c_int) -> *const c_void {
        call!(lua_topointer(self.0, at))
    }

    /// `one < other`, as scripts have it.
    pub fn is_less(self, one: c_int, other: c_int) -> bool {
        call!(lua_lessthan(self.0, one, other)) != 0
    }

    // Making values

    pub fn push(self, at: c_int) {
        call!(lua_pushvalue(self.0, at));
    }

    pub fn push_nil(self) {
        call!(lua_pushnil(self.0));
    }

    pub fn push_number(self, number: f64) {
        call!(lua_pushnumber(self.0, number));
    }

    /// Larger ones lose digits, as in Redis.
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

    /// A function with the upper `values` of the stack, which it finds at [`upvalue`].
    pub fn push_function(self, function: Function, values: c_int) {
        call!(lua_pushcclosure(self.0, as_c(function), values));
    }

    /// A table with room for a list and for other keys.
    pub fn push_table(self, list: usize, others: usize) {
        let size = |count: usize| c_int::try_from(count).unwrap_or(c_int::MAX);
        call!(lua_createtable(self.0, size(list), size(others)));
    }

    // Tables, without their metatables

    /// Replaces the key on top of the stack by its value.
    pub fn get(self, table: c_int) {
        call!(lua_rawget_(self.0, table));
    }

    /// Pushes the value of a name.
    pub fn get_name(self, table: c_int, name: &[u8]) {
        self.push_text(name);
        self.get(if table < 0 && table > REGISTRY { table - 1 } else { table });
    }

    /// Pushes an element of a list.
    pub fn get_at(self, table: c_int, number: c_int) {
        call!(lua_rawgeti_(self.0, table, number));
    }

    /// Takes a key and its value from the stack, and puts them into a table.
    pub fn set(self, table: c_int) {
        call!(lua_rawset(self.0, table));
    }

    /// Takes a value from the stack, and puts it into a table under a name.
    pub fn set_name(self, table: c_int, name: &[u8]) {
        self.push_text(name);
        self.insert(-2);
        self.set(if table < 0 && table > REGISTRY { table - 1 } else { table });
    }

    /// Takes a value from the stack, and makes it an element of a list.
    pub fn set_at(self, table: c_int, number: c_int) {
        call!(lua_rawseti_(self.0, table, number));
    }

    /// Replaces the key on top of the stack by the next one and its value. At the end it answers
    /// false, and the key is gone.
    pub fn next(self, table: c_int) -> bool {
        call!(lua_next(self.0, table)) != 0
    }

    /// Takes a table from the stack, and makes it the metatable of a value.
    pub fn set_metatable(self, at: c_int) {
        call!(lua_setmetatable(self.0, at));
    }

    /// Pushes the metatable of a value, or returns false if it has none.
    pub fn push_metatable(self, at: c_int) -> bool {
        call!(lua_getmetatable(self.0, at)) != 0
    }

    /// Pushes the field of a value's metatable, if it has both.
    pub fn push_metafield(self, at: c_int, name: &CStr) -> bool {
        call!(luaL_getmetafield_(self.0, at, name.as_ptr())) != 0
    }

    /// Replaces the key on top of the stack by its value, as `table[key]` does.
    pub fn index(self, table: c_int) {
        call!(lua_gettable_(self.0, table));
    }

    // Calls and errors

    /// Calls the function that stands below its `arguments`. -1 results: as many as there are.
    pub fn call(self, arguments: c_int, results: c_int) {
        call!(lua_call(self.0, arguments, results));
    }

    /// The same, and an error ends here: true, and it stands on top. `handler` is the place of a
    /// function that sees it first, or 0.
    pub fn fails(self, arguments: c_int, results: c_int, handler: c_int) -> bool {
        call!(lua_pcall(self.0, arguments, results, handler)) != 0
    }

    /// Calls the C function at `at` in the place of the one that runs, with the same arguments.
    pub fn become_function(self, at: c_int) -> c_int {
        let function = call!(lua_tocfunction(self.0, at)).expect("a function of Lua's libraries");
        // SAFETY: rules 1 and 2.
        unsafe { function(self.0) }
    }

    /// Compiles a text, whose name is on top of the stack. Replaces that by the function and
    /// answers true, or by an error and false. Bytecode is parsed as text, and fails. The
    /// parser alone would ensure that, but released cluster versions count the copy made here.
    pub fn compile(self, source: &[u8]) -> bool {
        self.charge(source.len());
        // Lua's strings end with a zero, as those of C.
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

    /// Pushes where a function was called from, as errors have it: `user_script:1: `. Level 1 is
    /// the function that has called the one that runs.
    pub fn push_position(self, level: c_int) {
        // For the words of the error, too: it may be raised where the stack is nearly full.
        self.make_room(10);
        call!(luaL_where(self.0, level));
    }

    /// The source and the line of a function that runs, if it is no C function; level 0 is the one
    /// that asks. `None` when there is none so deep.
    pub fn position<'a>(self, level: c_int) -> Option<Position<'a>> {
        // SAFETY: a structure of numbers and pointers, which Lua fills.
        let mut about: sys::lua_Debug = unsafe { std::mem::zeroed() };
        let about = &raw mut about;
        if call!(lua_getstack(self.0, level, about)) == 0 {
            return None;
        }
        call!(lua_getinfo(self.0, c"Sl".as_ptr(), about));
        // SAFETY: `getinfo` has filled these, with constants and a string of the function.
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

    /// Raises an error in these words, with the position of the caller in front.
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

    /// The same with the text on top of the stack for the reason.
    pub fn refuse_argument_as_on_top(self, number: c_int) -> ! {
        // SAFETY: Lua's strings end with a zero, and it stands on the stack until it is copied.
        self.refuse_argument(number, unsafe { CStr::from_ptr(self.text(-1).as_ptr().cast()) })
    }

    /// Joins the upper values of the stack, strings or numbers.
    pub fn concatenate(self, count: c_int) {
        call!(lua_concat(self.0, count));
    }

    // Arguments: whatever is of another kind is an error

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

    /// Frees what nobody can reach.
    pub fn collect(self) {
        call!(lua_gc(self.0, sys::LUA_GCCOLLECT, 0));
    }

    /// How many bytes are in use.
    pub fn bytes(self) -> usize {
        let count = |what| usize::try_from(call!(lua_gc(self.0, what, 0))).unwrap_or(0);
        (count(sys::LUA_GCCOUNT) << 10) + count(sys::LUA_GCCOUNTB)
    }

    /// Opens those libraries of Lua that do not reach outside.
    pub fn open_libraries(self) {
        let open = [sys::luaopen_base, sys::luaopen_table, sys::luaopen_string, sys::luaopen_math];
        for library in open {
            call!(lua_pushcclosure(self.0, library, 0));
            self.call(0, 0);
        }
    }
}

/// Compiled code begins with it.
const MARK_OF_COMPILED: u8 = 0x1b;

/// Where a function stands.
pub struct Position<'a> {
    pub is_c: bool,
    /// As it was named when it was compiled, `@user_script`.
    pub source: &'a [u8],
    pub line: c_int,
}

/// The place of a value that a function was pushed with, from 1.
pub fn upvalue(number: c_int) -> c_int {
    sys::lua_upvalueindex(number)
}

fn text<'a>(start: *const c_char, length: usize) -> &'a [u8] {
    if start.is_null() {
        return &[];
    }
    // SAFETY: Lua has said so; strings never change and never move. Rule 3.
    unsafe { std::slice::from_raw_parts(start.cast(), length) }
}

fn as_c(function: Function) -> sys::lua_CFunction {
    // SAFETY: a `Lua` is a pointer to a state and nothing else. Only Lua calls the result, with the
    // thread that it runs on.
    unsafe { std::mem::transmute::<Function, sys::lua_CFunction>(function) }
}

extern "C-unwind" fn look_at_steps(state: *mut sys::lua_State, _: *mut sys::lua_Debug) {
    let lua = Lua(state);
    lua.charge(lua.looks().1);
}
