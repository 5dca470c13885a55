//! The commands that a user may run, for completion.

use kvorum_protocol::resp::Args;

use super::User;
use crate::spec::{Argument, Handler, Kind};
use crate::table::by_number;

/// The description of a command or a subcommand.
#[derive(Debug)]
pub struct Usage {
    /// In lower case; `client|id` for a subcommand.
    pub name: &'static str,
    /// The arguments, as the Redis command reference prints them.
    pub syntax: String,
    /// One sentence.
    pub summary: &'static str,
}

impl User {
    /// Describes the commands that the user's rules allow, whatever their keys and channels are.
    pub fn usages(&self) -> impl Iterator<Item = Usage> {
        let rows = by_number().filter(|row| {
            let mut args = Args::new();
            row.name.split('|').for_each(|word| args.add(word.as_bytes()));
            !matches!(row.run, Handler::Subcommand) && self.permits_command(row, args.of(&[]))
        });
        rows.map(|row| Usage {
            name: row.name,
            syntax: join(row.about.arguments, " "),
            summary: row.summary,
        })
    }
}

fn join(arguments: &[Argument], separator: &str) -> String {
    Vec::from_iter(arguments.iter().map(syntax)).join(separator)
}

fn syntax(argument: &Argument) -> String {
    let mut value = match argument.kind {
        Kind::PureToken => String::new(),
        Kind::Block(parts) => join(parts, " "),
        Kind::OneOf(choices) => join(choices, "|"),
        _ => argument.name.to_owned(),
    };
    if argument.multiple {
        value = format!("{value} [{value} ...]");
    }
    let syntax = format!("{} {value}", argument.token.unwrap_or_default());
    if argument.optional { format!("[{}]", syntax.trim()) } else { syntax.trim().to_owned() }
}
