//! Runs Lua scripts, in log entries and in reads.
//!
//! Internal crate, no stable API.
//!
//! All nodes run a script of an entry, and must get the same result. So the script sees nothing
//! that differs between nodes: it starts with the same memory (`lua`), its clock is log time, and
//! its limits are counted in steps and bytes. Its writes stay in an `overlay` until it has ended
//! within these limits.

mod json;
mod lua;
mod numbers;
mod overlay;
mod pattern;
mod shebang;
mod streaks;

use std::cell::{Cell, RefCell};

use kvorum_commands::keyspace::{Keyspace, KeyspaceMut, Library, Script};
use kvorum_commands::{ScriptKeys, ScriptTrace, Writes};
use kvorum_protocol::LogIndex;
use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::hash::mix;
use kvorum_protocol::limits::REPLY_BYTES_MAX;
use kvorum_protocol::resp::Args;
use rustix::io::Errno;

use lua::{Ended, Interpreter, Start};
use overlay::{Base, OverlayBuffers, PATTERN, WriteOverlay};
use shebang::{AtLimit, LibraryHead, Shebang};
use streaks::WriteStreaks;

/// The directory of the patched Lua source, for the test that compiles it for other machines.
pub const LUA_SOURCE_DIR: &str = env!("LUA_SOURCE_DIR");

/// The compiler flags of that source.
pub const LUA_C_FLAGS: &str = env!("LUA_C_FLAGS");

/// The step limit before cluster version 4, which made it a setting.
const FIXED_STEPS_MAX: i64 = 5_000_000;

/// A script that needs more steps is logged. A dry run executes it twice, and may be in vain.
const DRY_RUN_STEPS_MAX: i64 = 250_000;

const OVER: &[u8] = b"-ERR the script is over the limits of steps and memory; nothing of it is \
    applied, do it in smaller parts\r\n";

/// Replaces [`OVER`] from cluster version 4 on.
const OVER_SETTING: &[u8] = b"-ERR the script is over the limits of steps and memory, and nothing \
    was applied; split it, or raise script-steps-max with CONFIG SET\r\n";

/// Returns how many steps the scripts of one entry, or of one read, may take together. A Lua
/// instruction is one step. `setting` returns the replicated `script-steps-max`.
fn steps_max(cluster_version: u16, setting: impl FnOnce() -> i64) -> i64 {
    if Rules::of(cluster_version).replicates_settings { setting() } else { FIXED_STEPS_MAX }
}

/// Runs scripts. The interpreter that it caches has no effect on their results.
#[derive(Default)]
pub struct Scripts {
    /// Made by [`reserve`](Scripts::reserve), or else for the first script.
    machine: Cell<Option<Box<Interpreter>>>,
    overlay: Cell<Option<Box<OverlayBuffers>>>,
    /// The steps left to the entry or the read; `None` until its first script.
    steps: Cell<Option<i64>>,
    /// The length of the replies of its scripts so far.
    reply_bytes: Cell<usize>,
    /// The steps of all scripts since the start.
    steps_total: Cell<u64>,
    /// The cluster version in force.
    cluster_version: Cell<u16>,
    /// Whether the entry or the read has drawn a random number in a script or on an overlay.
    has_drawn: Cell<bool>,
    streaks: WriteStreaks,
    /// The commands that scripts have called, for the node's observers.
    pub trace: RefCell<ScriptTrace>,
}

impl Scripts {
    /// Resets the limits for the next entry or read.
    #[inline]
    pub fn begin(&self, cluster_version: u16) {
        self.steps.set(None);
        self.has_drawn.set(false);
        self.cluster_version.set(cluster_version);
    }

    /// Maps the interpreter's memory now, so that no script can fail for lack of address space.
    ///
    /// # Errors
    /// When the address space is too small.
    pub fn reserve(&mut self) -> Result<(), Errno> {
        self.machine.set(Some(Box::new(Interpreter::new()?)));
        Ok(())
    }

    /// Returns the size of an idle interpreter, and that of the compiled code in its cache.
    pub fn bytes(&self) -> [usize; 2] {
        let machine = self.machine.take();
        let bytes = machine.as_ref().map_or([0; 2], |it| it.images.bytes());
        self.machine.set(machine);
        bytes
    }

    /// Takes over the interpreter of a state that is being replaced.
    pub fn inherit(&mut self, former: &mut Scripts) {
        self.machine.swap(&former.machine);
        self.trace.swap(&former.trace);
    }

    /// Looks up the step limit for the first script of an entry or a read. Other commands do not
    /// pay for that.
    pub fn limited(&self, setting: impl FnOnce() -> i64) -> &Scripts {
        if self.steps.get().is_none() {
            self.steps.set(Some(steps_max(self.cluster_version.get(), setting)));
            self.reply_bytes.set(0);
        }
        self
    }

    fn steps_left(&self) -> i64 {
        self.steps.get().expect("the limit is looked up before a script runs")
    }

    /// Whether the scripts of the current entry or read have used up their steps.
    pub fn is_exhausted(&self) -> bool {
        self.steps_left() <= 0
    }

    /// Whether a script or a command on an overlay has drawn a random number since
    /// [`begin`](Scripts::begin).
    pub fn has_drawn(&self) -> bool {
        self.has_drawn.get()
    }

    /// Returns a random seed. It includes the steps left, so that no two scripts get the same.
    fn seed(&self, random: u64) -> u64 {
        mix(random ^ PATTERN, self.steps_left().unsigned_abs() | 1)
    }

    /// Adds the work of a command outside a script to [`steps_total`](Self::steps_total).
    pub fn count_work(&self, work: usize) {
        self.steps_total.update(|total| total + (work / lua::BYTES_PER_STEP) as u64);
    }

    /// Returns the steps of all scripts and long commands since the start.
    #[inline]
    pub fn steps_total(&self) -> u64 {
        self.steps_total.get()
    }

    /// Whether a script compiles. If not, appends the error reply.
    pub fn compiles(&self, source: &[u8], out: &mut Vec<u8>) -> bool {
        let arguments = Args::new();
        let script = Script {
            name: b"",
            source,
            arguments: arguments.of(&[]),
            keys: 0,
            is_function: false,
            user: None,
        };
        let Some(Shebang { source, .. }) = shebang(&script, out) else { return false };
        self.run(&script, source, None, 0, &Cell::new(0), out) == Ended::Answered
    }

    /// Loads a function library and returns its functions. On failure, appends the error reply.
    pub fn library(&self, code: &[u8], out: &mut Vec<u8>) -> Option<Library> {
        let read = LibraryHead::read(code).map_err(|why| lua::put_error(out, &[b"ERR ", &why]));
        let LibraryHead { name, source } = read.ok()?;
        let arguments = Args::new();
        let script = Script {
            name: b"",
            source,
            arguments: arguments.of(&[]),
            keys: 0,
            is_function: true,
            user: None,
        };
        if self.run(&script, source, None, 0, &Cell::new(0), out) != Ended::Answered {
            return None;
        }
        let mut machine = self.machine.take().expect("it has just run");
        let functions = std::mem::take(&mut machine.functions);
        self.machine.set(Some(machine));
        if functions.is_empty() {
            lua::put_error(out, &[b"ERR No functions registered"]);
            return None;
        }
        Some(Library { name: name.to_owned(), functions })
    }

    /// Runs a script that may only read.
    pub fn read(&self, script: &Script<'_>, keys: &dyn Keyspace, out: &mut Vec<u8>) {
        let Some(Shebang { source, .. }) = shebang(script, out) else { return };
        let read = ScriptKeys::Read(keys, keys.database());
        self.run(script, source, Some(read), keys.random(), &Cell::new(0), out);
    }

    /// Runs a read-only script in a log entry. Unlike a read it must not see the order of this
    /// node's table, because its steps and its reply affect the rest of the entry.
    pub fn read_in_entry(&self, script: &Script<'_>, keys: &dyn Keyspace, out: &mut Vec<u8>) {
        if !Rules::of(self.cluster_version.get()).hardens_scripts {
            // These versions read through a view, which lists keys differently from the writer.
            return self.read(script, &*keys.of(keys.database()), out);
        }
        let Some(Shebang { source, .. }) = shebang(script, out) else { return };
        self.run_on_overlay(script, source, Base::read(keys), keys.version(), Writes::None, out);
    }

    /// Runs a script in the entry `version`. Returns whether it compiled.
    pub fn change(
        &self,
        script: &Script<'_>,
        keys: &mut dyn KeyspaceMut,
        version: LogIndex,
        out: &mut Vec<u8>,
    ) -> bool {
        self.run_writing(script, keys, version, out) != Ended::NotCompiled
    }

    /// Like [`change`](Scripts::change), but stops at the first change of a key. Returns `None` if
    /// the script needs an entry.
    pub fn dry_run(
        &self,
        script: &Script<'_>,
        keys: &mut dyn KeyspaceMut,
        out: &mut Vec<u8>,
    ) -> Option<bool> {
        if self.streaks.always_writes(script.name) {
            return None;
        }
        self.steps.set(Some(self.steps_left().min(DRY_RUN_STEPS_MAX)));
        let version = keys.version();
        let ended = self.run_writing(script, keys, version, out);
        (ended != Ended::Over).then_some(ended != Ended::NotCompiled)
    }

    /// Calls `run` with an overlay of `keys` for a dry run, and then applies its writes.
    pub fn with_overlay(
        &self,
        keys: &mut dyn KeyspaceMut,
        run: &mut dyn FnMut(&mut dyn KeyspaceMut),
    ) {
        let (mut buffers, effort) = (self.overlay.take().unwrap_or_default(), Cell::new(0));
        let version = keys.version();
        let mut overlay = WriteOverlay::new(Base::Write(keys), &mut buffers, version, 0, &effort);
        run(&mut overlay);
        self.has_drawn.update(|has_drawn| has_drawn || overlay.random_state() != 0);
        overlay.end(true);
        drop(overlay);
        self.overlay.set(Some(buffers));
    }

    fn run_writing(
        &self,
        script: &Script<'_>,
        keys: &mut dyn KeyspaceMut,
        version: LogIndex,
        out: &mut Vec<u8>,
    ) -> Ended {
        let Some(head @ Shebang { source, .. }) = shebang(script, out) else {
            return Ended::NotCompiled;
        };
        let writes = match head.writes(keys.reached_limit()) {
            Ok(writes) => writes,
            Err(limit) => {
                lua::put_error(out, &[limit.error().as_bytes()]);
                return Ended::NotCompiled;
            }
        };
        let is_restricted = writes != Writes::None && keys.is_read_only();
        let writes = if is_restricted { Writes::DuringImport } else { writes };
        let database = keys.database();
        let ended = self.run_on_overlay(script, source, Base::Write(keys), version, writes, out);
        keys.select(database);
        ended
    }

    /// Runs a script on an overlay, whose writes are applied if the script ends within its limits.
    fn run_on_overlay(
        &self,
        script: &Script<'_>,
        source: &[u8],
        state: Base<'_>,
        version: LogIndex,
        writes: Writes,
        out: &mut Vec<u8>,
    ) -> Ended {
        let (mut buffers, effort) = (self.overlay.take().unwrap_or_default(), Cell::new(0));
        let is_dry_run = matches!(&state, Base::Write(keys) if keys.is_dry_run());
        #[expect(clippy::needless_match, reason = "it shortens an invariant lifetime")]
        let state = match state {
            Base::Write(keys) => Base::Write(keys),
            Base::Read(keys, selected) => Base::Read(keys, selected),
        };
        let ended = {
            let seed = self.seed(version.0);
            let mut overlay = WriteOverlay::new(state, &mut buffers, version, seed, &effort);
            if is_dry_run {
                overlay.end_script_at_first_change();
            }
            let keys = ScriptKeys::Write(&mut overlay, writes);
            let (reply_start, steps) = (out.len(), self.steps_left());
            let ended = self.run(script, source, Some(keys), version.0, &effort, out);
            self.has_drawn.update(|has_drawn| has_drawn || overlay.random_state() != seed);
            if !is_dry_run {
                let is_long = steps.abs_diff(self.steps_left()) > DRY_RUN_STEPS_MAX.unsigned_abs();
                self.streaks.note(script.name, overlay.has_changes() || is_long);
            }
            let refusal = (ended == Ended::Answered).then(|| overlay.exceeded_limit()).flatten();
            if let Some(error) = refusal {
                out.truncate(reply_start);
                lua::put_error(out, &[error.as_bytes()]);
            }
            overlay.end(ended == Ended::Answered && refusal.is_none());
            ended
        };
        self.overlay.set(Some(buffers));
        ended
    }

    /// Runs a script, or only compiles it without `keys`. `random` seeds its random numbers.
    fn run(
        &self,
        script: &Script<'_>,
        source: &[u8],
        keys: Option<ScriptKeys<'_>>,
        random: u64,
        effort: &Cell<usize>,
        out: &mut Vec<u8>,
    ) -> Ended {
        let mut machine = self.machine.take().unwrap_or_else(|| {
            Box::new(Interpreter::new().expect("no address space is left for scripts (ulimit -v)"))
        });
        let (steps, cluster_version) = (self.steps_left(), self.cluster_version.get());
        let (trace, reply_start) = (&mut *self.trace.borrow_mut(), out.len());
        let start = Start { cluster_version, steps, random: self.seed(random), trace };
        let (ended, left) =
            self.bound_reply(out, |out| machine.run(script, source, keys, effort, start, out));
        self.has_drawn.update(|has_drawn| has_drawn || machine.has_drawn);
        trace.end_script(out.get(reply_start) == Some(&b'-'));
        self.machine.set(Some(machine));
        self.steps.set(Some(left));
        self.steps_total.update(|total| total + steps.abs_diff(left));
        if ended == Ended::Over {
            let has_setting = Rules::of(cluster_version).replicates_settings;
            out.extend_from_slice(if has_setting { OVER_SETTING } else { OVER });
        }
        ended
    }

    /// Runs a script, and ends it if the replies of the entry's scripts exceed their limit. The
    /// replies of other commands must not count, because a `SCAN` page differs between nodes.
    fn bound_reply(
        &self,
        out: &mut Vec<u8>,
        run: impl FnOnce(&mut Vec<u8>) -> (Ended, i64),
    ) -> (Ended, i64) {
        if !Rules::of(self.cluster_version.get()).hardens_scripts {
            return run(out);
        }
        let (start, mut own) = (out.len(), Vec::new());
        let (ended, left) = run(if start == 0 { out } else { &mut own });
        out.append(&mut own);
        let bytes = self.reply_bytes.get() + out.len() - start;
        if bytes > REPLY_BYTES_MAX {
            out.truncate(start);
            return (Ended::Over, left);
        }
        self.reply_bytes.set(bytes);
        (ended, left)
    }
}

/// Parses a script's shebang line. On failure, appends the error reply.
fn shebang<'a>(script: &Script<'a>, out: &mut Vec<u8>) -> Option<Shebang<'a>> {
    if script.is_function {
        let head = LibraryHead::read(script.source).expect("it was read when it was loaded");
        // FCALL has checked the function's flags.
        return Some(Shebang { source: head.source, may_write: true, at_limit: AtLimit::Allow });
    }
    let read = Shebang::read(script.source);
    read.map_err(|why| lua::put_error(out, &[b"ERR ", &why])).ok()
}
