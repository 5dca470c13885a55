//! The checks of a [`Pass`], for the keys and libraries that a [`Target`] receives directly.

use super::Key;
use super::import::{Failure, Options};
use super::loader::rehearsal_for;
use super::pass::Pass;
use super::probe::Probe;
use crate::target::{Error, Mode, Target, TargetError, flush_commands};

pub(crate) struct Checker(Pass<'static>);

impl Checker {
    /// Only a dry run checks permissions.
    pub(crate) fn new(target: &Target, replaces: bool) -> Result<Checker, TargetError> {
        let mut pass = Pass::new(false, None, None, Options::default(), target.limits());
        pass.rehearsal = Some(rehearsal_for(target, replaces));
        pass.keeps_existing = target.mode.keeps_existing();
        if matches!(target.mode, Mode::DryRun { .. }) {
            let clients = target.groups().clients();
            let probe = pass.probe.insert(Probe::new(&clients[0]));
            for client in clients.iter().filter(|_| replaces) {
                flush_commands(client)?.into_iter().try_for_each(|words| probe.require(words))?;
            }
        }
        Ok(Checker(pass))
    }

    /// Checks that the target would accept a key. A large value is left unread.
    pub(crate) fn rehearse_key(&mut self, key: &Key<'_>) -> Result<(), Error> {
        Ok(self.0.rehearse_key(key)?)
    }

    /// Reads a key's value, and checks the permissions to store it.
    pub(crate) fn check_key(&mut self, key: Key<'_>) -> Result<(), Error> {
        Ok(self.0.check_key(key).map(drop)?)
    }

    pub(crate) fn function(&mut self, offset: u64, code: &[u8]) -> Result<(), Error> {
        Ok(self.0.check_function(offset, code)?)
    }

    /// Completes the checks of permissions.
    pub(crate) fn flush(&mut self) -> Result<(), TargetError> {
        self.0.probe.as_mut().map_or(Ok(()), Probe::flush)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        match failure {
            Failure::File(error) => Error::File(error),
            Failure::Target(error) => Error::Target(error),
            Failure::Refused(what) => Error::Target(TargetError::Refused(what)),
        }
    }
}
