//! Checks the user's permissions without writing. A server authorizes both branches of a
//! transaction, so a read that has commands only in its unused branch reveals a denial.

use std::collections::HashMap;

use kvorum_client::{CallOptions, Cause, Client, Error};
use kvorum_commands::Observed;
use kvorum_protocol::command::TransactionBuilder;
use kvorum_protocol::resp::Args;

use super::TargetError;

/// The size at which the queued commands are sent.
const QUEUED_BYTES_MAX: usize = 64 << 10;

/// The bytes that are sent of an argument other than a key.
const ARGUMENT_BYTES: usize = 20;

/// Checks the permissions of a client, without executing its commands.
pub struct Probe {
    client: Client,
    /// Whether each command so far is permitted on all keys.
    is_unrestricted: HashMap<&'static str, bool>,
    queued: TransactionBuilder,
}

impl Probe {
    /// Creates a probe for the user of `client`.
    pub fn new(client: &Client) -> Probe {
        let (is_unrestricted, queued) = Default::default();
        Probe { client: client.clone(), is_unrestricted, queued }
    }

    /// Returns whether the user may run a command.
    pub fn permits(&self, words: &[&[u8]]) -> Result<bool, TargetError> {
        let mut request = TransactionBuilder::default();
        request.otherwise(0, words.iter().copied());
        Ok(self.denial(&request)?.is_none())
    }

    /// Requires the permission for a command. The error may come only with [`Self::flush`].
    pub fn require(&mut self, words: &[&[u8]]) -> Result<(), TargetError> {
        let mut args = Args::new();
        words.iter().for_each(|word| args.add(&word[..word.len().min(ARGUMENT_BYTES)]));
        let name = Observed::new(args.of(&[])).name().unwrap_or_default();
        if self.is_unrestricted.get(name) == Some(&true) {
            return Ok(());
        }
        args.clear();
        words.iter().for_each(|word| args.add(word));
        let arguments = args.of(&[]);
        let keys = Observed::new(arguments).keys();
        let is_key = |at| keys.iter().any(|key| std::ptr::eq(*key, arguments.get(at)));
        let shortened = |key_bytes: usize| -> Vec<&[u8]> {
            let len = |at| if is_key(at) { key_bytes } else { ARGUMENT_BYTES };
            words.iter().enumerate().map(|(at, word)| &word[..word.len().min(len(at))]).collect()
        };
        if !self.is_unrestricted.contains_key(name) {
            // Only a pattern for all keys matches the empty one.
            let is_unrestricted = self.permits(&shortened(0))?;
            self.is_unrestricted.insert(name, is_unrestricted);
        }
        self.queued.otherwise(0, shortened(usize::MAX).into_iter());
        if self.queued.bytes() < QUEUED_BYTES_MAX { Ok(()) } else { self.flush() }
    }

    /// Checks the queued commands, and fails at the first that is denied.
    pub fn flush(&mut self) -> Result<(), TargetError> {
        let queued = std::mem::take(&mut self.queued);
        self.denial(&queued)?.map_or(Ok(()), |denial| {
            Err(TargetError::Refused(format!("{denial}; grant the permission with ACL SETUSER")))
        })
    }

    fn denial(&self, request: &TransactionBuilder) -> Result<Option<Error>, TargetError> {
        match self.client.with(CallOptions::default()).read_each(request) {
            Err(error) if *error.cause() == Cause::Denied => Ok(Some(error)),
            // A group redirects or refuses a request only after it has authorized it.
            Err(error) if error.message().is_some() => Ok(None),
            result => Ok(result.map(|_| None)?),
        }
    }
}
