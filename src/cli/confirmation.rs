//! Asks the operator to confirm a plan.

use std::io::{self, IsTerminal as _, Write as _};

use crate::Error;

#[derive(Debug, clap::Args)]
pub(super) struct ConfirmationFlags {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

/// Whether there is a terminal for a question and its answer.
pub(super) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Refuses a loss of data that neither `--yes` nor a terminal can confirm.
pub(super) fn check_can_confirm(yes: bool, effect: &str) -> Result<(), Error> {
    if !yes && !can_ask() {
        return Err(Error::Refused(format!("{effect}; confirm with --yes")));
    }
    Ok(())
}

/// Asks for the confirmation of a loss of data.
pub(super) fn confirm_loss(yes: bool, effect: &str) -> Result<(), Error> {
    check_can_confirm(yes, effect)?;
    confirm(yes)
}

/// Asks for confirmation if there is a terminal.
pub(super) fn confirm(yes: bool) -> Result<(), Error> {
    if yes || !can_ask() {
        return Ok(());
    }
    let mut answer = String::new();
    let asked = write!(io::stderr(), "Proceed? [y/N] ");
    asked.and_then(|()| io::stdin().read_line(&mut answer)).map_err(Error::Terminal)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Error::Shard("the plan was not confirmed; nothing was changed".to_owned())),
    }
}
