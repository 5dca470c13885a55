//! `kvorum shard`: adds and removes the groups of a [sharded store](kvorum_protocol::shards), and
//! moves slots between them.
//!
//! Each command checks its input, and then commits a step at the root. The servers do the rest, so
//! a command may be killed at any point, and running it again resumes it.
//!
//! [`kvorum_machine::shard`] has the requests and the planner. Reading order: `add`, `moves`,
//! `follow`, then `list` and `format`. After a failure: `rebuild`, `abandon` and `refill`.

mod abandon;
mod add;
mod follow;
mod format;
mod list;
mod moves;
pub(super) mod rebuild;
mod refill;
mod secret;

use clap::Subcommand;
use kvorum_machine::shard::moves::Goal;
use kvorum_protocol::shards::SlotSet;

use crate::Error;
use crate::confirmation::ConfirmationFlags;
use crate::output::JsonFlag;
use crate::servers::ClientFlags;

pub(super) use format::running_move;

#[derive(Debug, Subcommand)]
pub(super) enum ShardCommand {
    /// Add empty clusters to the store as groups without slots
    ///
    /// The first `add` makes the cluster of --servers the root, group 1. A new group receives the
    /// root's users, and needs the root's --password-file and TLS settings. This command also joins
    /// restored groups to the restored root, and groups whose addresses have changed.
    ///
    /// To authenticate at a new cluster, it uses a token that the root derives from their common
    /// --password-file. Only a user with all permissions gets the token, and only an empty cluster
    /// accepts it.
    Add {
        #[command(flatten)]
        flags: Flags,
        /// With a new root: take over running groups, and accept slots that no group has
        #[arg(long)]
        force: bool,
        /// One client address for each new group, or a comma-separated list of its members
        #[arg(required = true, value_name = "ADDRESS")]
        groups: Vec<String>,
    },
    /// List the groups, their slots and the unfinished moves
    ///
    /// Exits with code 1 if a group does not respond. --json prints an object with `store`,
    /// `groups` and `moves`.
    List(Flags),
    /// Move slots until all groups hold about the same number of bytes
    ///
    /// Shows the plan, asks for confirmation on a terminal, and waits for the moves. The moves
    /// continue if this command is interrupted; run it again to follow them.
    ///
    /// The goal is that each group is within 2 % of its share. A nearly empty store is balanced by
    /// slots. Nothing moves if the plan would not improve the balance.
    Balance(PlanFlags),
    /// Move slots to a group
    ///
    /// Skips the slots that the group already owns.
    Move {
        #[command(flatten)]
        flags: PlanFlags,
        /// The slots, such as 0-99,512
        slots: SlotSet,
        /// The number of the target group
        #[arg(long, value_name = "N")]
        to: u32,
    },
    /// Cancel the unfinished moves; finished moves are not undone
    Cancel(Flags),
    /// Move all slots of a group to the other groups, and remove it
    ///
    /// Group 1 cannot be removed. If the command is interrupted, run it again.
    Remove {
        #[command(flatten)]
        flags: PlanFlags,
        /// The number of the group
        #[arg(value_name = "N")]
        group: u32,
    },
    /// Rebuild groups that have lost their majority for good, from their remaining members
    ///
    /// Shows which writes may be lost, and asks for confirmation. Each group continues with the
    /// latest log among the members that respond, and removes all others for good. This also works
    /// for group 1, and for a cluster that is not sharded. If it is interrupted, run it again.
    ///
    /// --json prints the plan as an object with `groups` and `empty`, and then one with `rebuilt`.
    Rebuild(rebuild::RebuildFlags),
    /// Give up groups that have lost all members, and serve their slots from another
    ///
    /// Shows the slots that lose their keys, and asks for confirmation. The nodes of the groups
    /// must be stopped, except for a minority that machines run. If the command is interrupted, run
    /// it again.
    ///
    /// --json prints the plan as an object with `target`, `empty`, `refilled` and `kept`, and then
    /// one with `abandoned` and `refilled_keys`.
    Abandon(abandon::AbandonFlags),
    /// Replace the secret with which the groups authenticate to each other
    ///
    /// The root also does so by itself when a group or a member is removed. The secret file of
    /// machines stays valid.
    RotateSecret(Flags),
}

#[derive(Debug, clap::Args)]
pub(super) struct Flags {
    #[command(flatten)]
    pub json: JsonFlag,
    #[command(flatten)]
    pub client: ClientFlags,
}

#[derive(Debug, clap::Args)]
pub(super) struct PlanFlags {
    #[command(flatten)]
    confirmation: ConfirmationFlags,
    /// Start the first move even if applications without cluster support use the client port, and
    /// move slots to a group whose cluster version their source does not accept
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: Flags,
}

pub(super) fn run(command: &ShardCommand) -> Result<(), Error> {
    match command {
        ShardCommand::Add { flags, force, groups } => add::run(flags, groups, *force),
        ShardCommand::Abandon(flags) => abandon::run(flags),
        ShardCommand::Rebuild(flags) => rebuild::run(flags),
        ShardCommand::RotateSecret(flags) => secret::rotate(flags),
        ShardCommand::List(flags) => list::run(flags),
        ShardCommand::Balance(flags) => moves::run(flags, Goal::Balance),
        ShardCommand::Move { flags, slots, to } => moves::run(flags, Goal::Move(slots, *to)),
        ShardCommand::Cancel(flags) => follow::cancel(flags),
        ShardCommand::Remove { flags, group } => moves::run(flags, Goal::Remove(*group)),
    }
}
