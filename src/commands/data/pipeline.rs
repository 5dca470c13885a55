//! The marker of a [`Pipeline`](crate::Pipeline), which is no command for clients.

use kvorum_protocol::cluster_version::RELEASE_0_1_5;

use crate::command_error::CommandError;
use crate::spec::flag::Flag;
use crate::spec::traits::Growth;
use crate::spec::{ABOUT, About, CommandSpec, Handler, row};

const ABOUT_MARKER: About = About {
    flags: &[Flag::Write, Flag::NoScript],
    categories: &["@write", "@transaction", "@slow"],
    since: "8.4.0",
    group: "transactions",
    complexity: "Depends on the commands that follow.",
    growth: Growth::Never,
    cluster_version: RELEASE_0_1_5,
    ..ABOUT
};

pub(crate) const ROWS: &[CommandSpec] = &[row(
    "pipeline",
    1,
    Handler::Write(|_, _, _| Err(CommandError::Words("ERR PIPELINE is an internal command"))),
    ABOUT_MARKER,
)
.summary("Makes a transaction end at a command that would block. Internal.")];
