//! Imports the files of a Redis.
//!
//! A first pass reads everything and writes nothing, so a damaged file, an unsupported key or a
//! lack of memory leaves the target as it was. The second pass stores the data. A pipe allows only
//! that one, so its errors leave a part of the data stored, which the message states.

mod commands;
mod loader;
mod pass;

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::rc::Rc;

use kvorum_protocol::Limits;

use crate::groups::Groups;
use crate::target::{Checker, Error, Memory, Target};
use kvorum_formats::{Bytes, Cut, Files, ImportError, Input, Seen, Watched, shown};
use loader::{Loader, admit};
use pass::{Need, Notice, Pass};

pub use pass::Summary;

/// The flags of an import.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// `--dry-run`: check everything, and write nothing.
    pub is_dry_run: bool,
    /// `--replace`: delete all keys before an AOF.
    pub replaces: bool,
    /// `--skip-unsupported`: list what kvorum cannot store, and continue.
    pub skips_unsupported: bool,
    /// `--allow-truncated`: import a file that a crash has cut off as far as it is whole.
    pub allows_truncated: bool,
    /// `--ignore-memory-max`: import even if the keys do not seem to fit.
    pub ignores_memory_max: bool,
}

/// Something to show to the user.
#[derive(Debug)]
pub enum Event {
    /// The pass that checks begins.
    Checking,
    /// The pass that stores begins.
    Storing,
    /// A warning.
    Warning(String),
}

const UNCHANGED: &str = "nothing was imported";
const PART_OF_RDB: &str = "some keys may be stored, and it is safe to import again";
const PART_OF_AOF: &str = "the target has a part of the data, so import again with --replace";

/// Imports the files. Without a target, it only checks them.
///
/// # Errors
/// The input is invalid or unsupported, the target is unsuitable, or a write failed.
pub fn import(
    files: &mut Files,
    target: Option<&mut Target>,
    options: Options,
    notify: &mut dyn FnMut(Event),
) -> Result<Summary, ImportError> {
    if let Some(path) = &files.missing {
        if !options.allows_truncated {
            let what = "the last file of the manifest is missing; use --allow-truncated to import \
                        the files before it";
            return Err(ImportError::new(path, what).leaving(UNCHANGED));
        }
        notify(Event::Warning(format!("skipping {}: the file is missing", shown(path))));
    }
    let limits = target.as_deref().map_or(Limits::MAX, Target::limits);
    let groups = target.as_deref().map(|target| target.groups().clone());
    let mut import = Import { files, groups, options, limits, notify };
    let Some(target) = target else { return import.check(None) };
    if options.is_dry_run {
        return import.check(Some(target));
    }
    let is_seekable = import.files.bytes().is_some();
    let checked = is_seekable.then(|| import.check(Some(target))).transpose()?;
    import.store(target, checked)
}

struct Import<'a> {
    files: &'a mut Files,
    groups: Option<Groups>,
    options: Options,
    limits: Limits,
    notify: &'a mut dyn FnMut(Event),
}

impl Import<'_> {
    fn check(&mut self, target: Option<&Target>) -> Result<Summary, ImportError> {
        (self.notify)(Event::Checking);
        let checked = self.check_files(target).and_then(|(summary, needs)| {
            let admitted = target.map_or(Ok(()), |target| {
                admit(target, summary.is_aof, self.options)?;
                self.check_memory(target, &needs)
            });
            admitted.map(|()| summary).map_err(|error| explain(error, self.files.path()))
        });
        checked.map_err(|error| error.leaving(UNCHANGED))
    }

    fn check_files(
        &mut self,
        target: Option<&Target>,
    ) -> Result<(Summary, Vec<Need>), ImportError> {
        let (is_aof, groups) = (self.files.has_manifest, self.groups.clone());
        let checker = match target {
            Some(target) => Checker::new(target, self.options.replaces).with_permissions(target),
            None => Checker::offline(self.limits),
        };
        let mut pass = Pass::new(is_aof, checker, None, groups, self.options, self.limits);
        let mut unsupported = None;
        for at in 0..self.files.members.len() {
            self.read(&mut pass, at, true)?;
            unsupported = unsupported.or(pass.first_unsupported.take().zip(Some(at)));
        }
        match unsupported.filter(|_| !self.options.skips_unsupported) {
            None => Ok((pass.summary, pass.needs)),
            Some((error, at)) => {
                let others = match pass.summary.unsupported - 1 {
                    0 => String::new(),
                    others => format!(" (and {others} more, which --dry-run lists)"),
                };
                let what = format!("{error}{others}; use --skip-unsupported to import the rest");
                Err(ImportError::new(&self.files.members[at].path, what))
            }
        }
    }

    fn check_memory(&mut self, target: &Target, needs: &[Need]) -> Result<(), Error> {
        if target.capacity().memory.is_none() {
            let warning = "cannot check --memory-max, because the user may not run INFO";
            (self.notify)(Event::Warning(warning.to_owned()));
        }
        for memory in target.capacity().limited() {
            let (free, limit) = free_memory(memory, self.options);
            let Need { key_bytes, command_bytes } = needs[memory.position];
            if key_bytes > free && !self.options.ignores_memory_max {
                return Err(Error::refused(format!(
                    "the keys need about {}{}, but {limit}; raise it, or use --ignore-memory-max \
                     if they replace existing keys",
                    Bytes(key_bytes),
                    memory.place
                )));
            }
            if key_bytes + command_bytes > free {
                let (all, place) = (Bytes(key_bytes + command_bytes), &memory.place);
                let warning =
                    format!("the data may not fit: it can take {all}{place}, and {limit}");
                (self.notify)(Event::Warning(warning));
            }
        }
        Ok(())
    }

    fn store(
        &mut self,
        target: &mut Target,
        checked: Option<Summary>,
    ) -> Result<Summary, ImportError> {
        (self.notify)(Event::Storing);
        let is_aof = checked.map_or(self.files.has_manifest, |summary| summary.is_aof);
        let may_skip = checked.is_none_or(|summary| summary.unsupported > 0);
        let checker = match may_skip {
            true => Checker::new(target, self.options.replaces),
            false => Checker::disabled(self.limits),
        };
        let loader = Loader::new(target, self.options);
        let groups = self.groups.clone();
        let mut pass = Pass::new(is_aof, checker, Some(loader), groups, self.options, self.limits);
        let mut members = 0..self.files.members.len();
        let stored = members.try_for_each(|at| self.read(&mut pass, at, checked.is_none()));
        let (summary, mut loader) = (pass.summary, pass.loader.expect("it was passed in"));
        let at_end = |error: Error| explain(error, self.files.path());
        // An input without data must still replace the target's.
        let stored = stored.and_then(|()| loader.begin(summary.is_aof).map_err(at_end));
        let finished = loader.finish();
        let finished = finished
            .and_then(|()| loader.target.check_evictions(self.options.ignores_memory_max))
            .map_err(|error| at_end(error.into()));
        for warning in loader.target.take_warnings() {
            (self.notify)(Event::Warning(warning));
        }
        stored.and(finished).map(|()| checked.unwrap_or(summary)).map_err(|error| {
            error.leaving(match (loader.has_begun(), summary.is_aof) {
                (false, _) => UNCHANGED,
                (true, false) => PART_OF_RDB,
                (true, true) => PART_OF_AOF,
            })
        })
    }

    /// Reads one file. Only the first pass reports what it finds.
    fn read(&mut self, pass: &mut Pass<'_>, at: usize, is_first: bool) -> Result<(), ImportError> {
        let limited = pass.loader.as_ref().map(|it| it.target.capacity().limited().to_vec());
        let member = &mut self.files.members[at];
        let seen = Rc::<RefCell<Seen>>::default();
        let mut input = Input::new(Watched(member.input()?, Rc::clone(&seen)));
        let read = pass.file(&mut input, &mut |notice| {
            let warning = match notice {
                _ if !is_first => return,
                Notice::Skipped(error) => format!("skipping {}: {error}", shown(&member.path)),
                Notice::Unsupported(error) => {
                    format!("cannot import from {}: {error}", shown(&member.path))
                }
                // Without a pass that checks, this is all that is known beforehand.
                Notice::SourceMemory(bytes) => {
                    let free = |memory| free_memory(memory, self.options);
                    let mut groups = limited.iter().flatten();
                    let Some(full) = groups.find(|it| it.share(bytes) > free(it).0) else { return };
                    let (bytes, limit, place) = (Bytes(bytes), free(full).1, &full.place);
                    format!("the data may not fit: it took {bytes} in Redis, and {limit}{place}")
                }
            };
            (self.notify)(Event::Warning(warning));
        });
        let path = member.path.clone();
        if let Some(cut) = read.map_err(|error| explain(error, &path))? {
            // The rest of a truncated input ends with an error.
            let _ = io::copy(&mut input, &mut io::sink());
            let dropped = self.judge(&cut, &seen.borrow(), at)?;
            if is_first {
                (self.notify)(Event::Warning(format!("skipping {}: {dropped}", shown(&path))));
            }
        }
        let probed = pass.checker.flush().map_err(Error::from);
        let stored = pass.loader.as_mut().map_or(Ok(()), Loader::flush);
        probed.and(stored).map_err(|error| explain(error, &path))
    }

    /// Decides whether the rest of the file `at` may be dropped, and describes the loss.
    fn judge(&mut self, cut: &Cut, seen: &Seen, at: usize) -> Result<String, ImportError> {
        let (error, mut is_followed) = (&cut.error, seen.has_data_after(cut));
        for later in &mut self.files.members[at + 1..] {
            is_followed |= !later.input()?.look_ahead(1).is_empty();
        }
        let remedy = if is_followed && at + 1 < self.files.members.len() {
            "valid data seems to follow, so copy it again, or cut it at this offset with head -c, \
             remove the later files from its manifest, and use --allow-truncated"
        } else if is_followed {
            "valid data seems to follow, so copy it again, or cut it at this offset with head -c \
             and use --allow-truncated"
        } else if !self.options.allows_truncated {
            "copy it again, or use --allow-truncated to import the data before this offset"
        } else {
            let bytes = seen.bytes.saturating_sub(error.offset);
            let rest =
                if cut.is_in_rdb { ", and the keys before them have no checksum" } else { "" };
            return Ok(format!("{error}; the {bytes} bytes from this offset on are dropped{rest}"));
        };
        Err(ImportError::new(&self.files.members[at].path, format!("{error}; {remedy}")))
    }
}

/// Returns the bytes that are free in a group, and a description of them and the limit.
fn free_memory(memory: &Memory, options: Options) -> (u64, String) {
    let free = memory.max.saturating_sub(if options.replaces { 0 } else { memory.used });
    (free, format!("only {} of --memory-max {} are free", Bytes(free), Bytes(memory.max)))
}

/// Attributes an error to a file, and adds the remedy.
fn explain(error: Error, path: &Path) -> ImportError {
    let what = match error {
        Error::File(error) if error.is_unsupported() => {
            format!("{error}; use --skip-unsupported to import everything else")
        }
        Error::File(error) if error.is_truncated() || error.is_damaged() => {
            format!("{error}; copy or save it again")
        }
        Error::File(error) if error.io().is_some_and(|it| it.raw_os_error().is_none()) => {
            format!("{error}; copy or save it again")
        }
        Error::File(error) => error.to_string(),
        Error::Target(error) => error.to_string(),
    };
    ImportError::new(path, what)
}
