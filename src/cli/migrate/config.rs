//! `kvorum convert-config`: translates a `redis.conf`.

use crate::cli::Error;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct ConvertFlags {}

pub(in crate::cli) fn run(_flags: &ConvertFlags) -> Result<(), Error> {
    Err(Error::Migration("this command is not available yet".into()))
}
