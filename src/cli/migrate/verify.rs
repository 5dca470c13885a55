//! `kvorum verify`: compares the data with that of a Redis.

use crate::cli::Error;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct VerifyFlags {}

pub(in crate::cli) fn run(_flags: &VerifyFlags) -> Result<(), Error> {
    Err(Error::Migration("this command is not available yet".into()))
}
