//! `kvorum machine`: lists and changes the [placement](kvorum_placement). The process of a machine
//! is in [`kvorum_machine::serve`].

mod change;
mod list;
mod set_aside;

use std::path::Path;

use clap::Subcommand;
use kvorum_config::{is_wildcard, parse_name};
use kvorum_machine::connection::check_running;
use kvorum_machine::directory::members;
use kvorum_placement::{Machine, Request};
use kvorum_protocol::{Member, Role};

use crate::Error;
use crate::confirmation::ConfirmationFlags;
use crate::output::warn;
use crate::shard::{Flags, rebuild};

pub(super) use list::{is_formed, warnings};

#[derive(Debug, Subcommand)]
pub(super) enum MachineCommand {
    /// List the machines, and whether each can be stopped now
    ///
    /// A machine can be stopped if every group keeps a majority without it. Problems are reported
    /// on standard error. --json prints an object with `machines`, `changes`, `set_aside`,
    /// `warnings` and `settled`, which is true if the settings agree and the store has no
    /// work that it can do.
    List(Flags),
    /// Add a machine, and move its share of the members to it
    ///
    /// Start the machine before or after this command, with the settings of the others and its own
    /// --id.
    Add {
        #[command(flatten)]
        flags: PlanFlags,
        /// The new machine with its first ports, such as 4=10.0.0.4:6379/10.0.0.4:7379
        #[arg(value_name = "ID=CLIENT/PEER", value_parser = new_machine)]
        machine: Machine,
        /// The --zone of the new machine, for the plan
        #[arg(long, value_name = "NAME", value_parser = zone)]
        zone: Option<String>,
        /// Make it an asynchronous replica, which has a learner of every group and never votes
        #[arg(long)]
        learner: bool,
    },
    /// Let a machine with learners take voters
    ///
    /// Each group keeps its number of voters, unless you also raise --voters.
    Promote {
        #[command(flatten)]
        flags: PlanFlags,
        /// The id of the machine
        id: u32,
    },
    /// Turn machines into asynchronous replicas, which keep their data
    ///
    /// Their voters move to the other machines, and they get a learner of every group.
    Demote {
        #[command(flatten)]
        flags: PlanFlags,
        /// The ids of the machines
        #[arg(required = true, value_name = "ID", value_delimiter = ',')]
        ids: Vec<u32>,
    },
    /// Move all voters to these machines, such as those of a standby region
    ///
    /// No write is lost. All other machines become asynchronous replicas, and keep their data. To
    /// switch back, run the command with their ids.
    Switch {
        #[command(flatten)]
        flags: PlanFlags,
        /// The ids of the machines that take the voters
        #[arg(required = true, value_name = "ID", value_delimiter = ',')]
        ids: Vec<u32>,
        /// First rebuild the groups that have lost their majority, as `kvorum shard rebuild` does;
        /// this can lose writes
        #[arg(long)]
        rebuild: bool,
    },
    /// Move the members of machines to the others, and remove the machines
    ///
    /// The machines may be running or lost. A removed machine exits. It keeps full access to the
    /// store until you replace the secret file on the others.
    Remove {
        #[command(flatten)]
        flags: PlanFlags,
        /// The ids of the machines
        #[arg(required = true, value_name = "ID", value_delimiter = ',')]
        ids: Vec<u32>,
    },
    /// Replace a machine by a new one, or rebuild a machine that has lost its data
    ///
    /// With a new id, the old machine may be running, and keeps its members until they are
    /// replaced. Otherwise its data is discarded, and the machine starts with an empty data
    /// directory.
    Replace {
        #[command(flatten)]
        flags: PlanFlags,
        /// The id of the old machine
        id: u32,
        /// The new machine [default: the same id and addresses]
        #[arg(value_name = "ID=CLIENT/PEER", value_parser = new_machine)]
        machine: Option<Machine>,
        /// Replace only the machine's member of this group, whose files are lost or damaged
        #[arg(long, value_name = "N", conflicts_with = "machine")]
        group: Option<u32>,
    },
    /// Move the leaders away from a machine before maintenance
    ///
    /// The machine keeps its members. Until `kvorum machine resume`, it gets no leaders and no new
    /// members, and self-repair leaves it alone.
    Drain {
        #[command(flatten)]
        flags: PlanFlags,
        /// The id of the machine
        id: u32,
    },
    /// End the draining of a machine, or cancel its removal
    Resume {
        #[command(flatten)]
        flags: PlanFlags,
        /// The id of the machine
        id: u32,
    },
    /// Delete the members that machines have set aside after a rebuild
    ///
    /// Such a member may have the only copy of acknowledged writes. `kvorum machine list` shows
    /// its directory, and `kvorum recover DIR` on that machine copies its keys into the store.
    Discard {
        #[command(flatten)]
        flags: PlanFlags,
        /// The ids of the machines [default: all]
        #[arg(value_name = "ID")]
        ids: Vec<u32>,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct PlanFlags {
    #[command(flatten)]
    confirmation: ConfirmationFlags,
    /// Maximum time to wait for the result; the store continues afterwards [default: no limit]
    #[arg(long, value_name = "MS")]
    wait_ms: Option<u32>,
    #[command(flatten)]
    common: Flags,
}

fn zone(text: &str) -> Result<String, String> {
    parse_name(text).map_err(|expected| format!("expected {expected}"))
}

fn new_machine(text: &str) -> Result<Machine, String> {
    let Member { id, client, peer, .. } =
        Member::parse(text, Role::Voter).map_err(|error| error.to_string())?;
    if peer.is_empty() || is_wildcard(&client) || is_wildcard(&peer) {
        return Err("expected a client and a peer address that other machines can reach".into());
    }
    Ok(Machine { id: id.0.into(), client, peer, ..Machine::default() })
}

pub(super) fn run(command: &MachineCommand) -> Result<(), Error> {
    let (flags, request) = match command {
        MachineCommand::List(flags) => return list::run(flags),
        MachineCommand::Discard { flags, ids } => return set_aside::discard(flags, ids),
        MachineCommand::Add { flags, machine, zone, learner } => {
            let new = Machine { zone: zone.clone(), is_learner: *learner, ..machine.clone() };
            (flags, Request::Add(new))
        }
        MachineCommand::Promote { flags, id } => (flags, Request::Promote(*id)),
        MachineCommand::Demote { flags, ids } => (flags, Request::Demote(ids.clone())),
        MachineCommand::Switch { flags, ids, rebuild } => {
            if *rebuild {
                check_running(&flags.common.client.seeds()?, ids)?;
                rebuild::all_groups(&flags.confirmation, &flags.common, "the voters move next")?;
                if flags.confirmation.dry_run {
                    return Ok(());
                }
            }
            (flags, Request::Switch(ids.clone()))
        }
        MachineCommand::Remove { flags, ids } => (flags, Request::Remove(ids.clone())),
        MachineCommand::Replace { flags, id, group: Some(group), .. } => {
            (flags, Request::ReplaceMember(*id, *group))
        }
        MachineCommand::Replace { flags, id, machine, group: None } => {
            (flags, Request::Replace(*id, machine.clone()))
        }
        MachineCommand::Drain { flags, id } => (flags, Request::Drain(*id)),
        MachineCommand::Resume { flags, id } => (flags, Request::Resume(*id)),
    };
    change::run(flags, &request)
}

/// Runs a command for each of the [`members`] in a directory, and reports all its errors.
pub(super) fn for_members(
    data: &Path,
    run: impl Fn(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut errors = Vec::from_iter(members(data).values().filter_map(|path| run(path).err()));
    let last = errors.pop();
    errors.iter().for_each(warn);
    last.map_or(Ok(()), Err)
}
