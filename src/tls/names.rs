//! The host names for which a server's certificate was issued.

use x509_parser::extensions::GeneralName;

use super::certificate::{common_name, parse};
use super::config::Identity;
use super::files::{self, Fault, FileError};

impl Identity {
    /// Returns the certificate's DNS names, which may be wildcards, or else its common name.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn host_names(&self) -> Result<Vec<String>, FileError> {
        let chain = files::certificates(&self.certificate)?;
        let own = parse(&chain[0]).ok_or_else(|| Fault::Malformed.at(&self.certificate))?;
        let Ok(Some(names)) = own.subject_alternative_name() else {
            return Ok(Vec::from_iter(common_name(&own).map(str::to_owned)));
        };
        let names = names.value.general_names.iter().filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        });
        Ok(names.collect())
    }
}
