//! The processes of a machine are clients of each other, and of other machines, with the
//! certificate that they serve.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rustls::pki_types::UnixTime;

use super::{Identity, system_cas};
use crate::certificate::Role;
use crate::files::{self, Fault, FileError};
use crate::trust::{Trust, ignore_dates};

static TRUSTS_OWN: AtomicBool = AtomicBool::new(false);

/// Makes all clients of this process accept a server that presents exactly their own certificate,
/// whatever its issuer, names and dates. The handshake proves that it has their private key.
pub fn trust_own_certificate() {
    TRUSTS_OWN.store(true, Relaxed);
}

pub(super) fn trusts_own() -> bool {
    TRUSTS_OWN.load(Relaxed)
}

impl Identity {
    /// Checks that a machine with this CA file accepts the certificate in `role`.
    ///
    /// # Errors
    /// A file is unusable, or the certificate is rejected for another reason than its dates.
    #[doc(hidden)]
    pub fn check(&self, role: Role, authority: Option<&Path>) -> Result<(), FileError> {
        let chain = files::certificates(&self.certificate)?;
        let checked = self.trust(authority)?.check(role, &chain[0], &chain[1..], UnixTime::now());
        ignore_dates(checked).map_err(|error| Fault::Unusable(error.into()).at(&self.certificate))
    }

    /// Reads the CAs of a machine, whose system may have none.
    pub(super) fn trust(&self, authority: Option<&Path>) -> Result<Trust, FileError> {
        match authority {
            Some(authority) => Trust::load(authority),
            None => system_cas().or_else(|_| Trust::load(&self.certificate).map(Trust::no_servers)),
        }
    }

    /// Whether offering the certificate would fail a handshake with the machine's own members.
    pub(super) fn is_rejected_by(&self, authority: &Path) -> bool {
        self.check(Role::Client, Some(authority)).is_err()
            || self.load(Role::Client).is_ok_and(|it| it.1.ends_s() < UnixTime::now().as_secs())
    }
}
