//! `kvorum completions` and `kvorum man`, generated from the command line definitions.

use std::fs;
use std::path::PathBuf;

use clap::Command;
use clap_complete::Shell;

use crate::Error;
use crate::output::Stdout;

#[derive(Debug, clap::Args)]
pub(super) struct CompletionsFlags {
    /// The shell
    shell: Shell,
}

#[derive(Debug, clap::Args)]
pub(super) struct ManFlags {
    /// Directory for kvorum.1, kvorum-serve.1 and so on; created if missing
    directory: Option<PathBuf>,
}

pub(super) fn completions(flags: &CompletionsFlags, command: &Command) -> Result<(), Error> {
    // Filter out hidden subcommands, which would otherwise be completed too.
    let shown = command.get_subcommands().filter(|command| !command.is_hide_set());
    let shown = shown.cloned();
    let mut command = Command::new("kvorum").args(command.get_arguments()).subcommands(shown);
    let mut script = Vec::new();
    clap_complete::generate(flags.shell, &mut command, "kvorum", &mut script);
    Stdout.write_all(&script)
}

pub(super) fn man(flags: &ManFlags, command: Command) -> Result<(), Error> {
    if let Some(directory) = &flags.directory {
        let written = fs::create_dir_all(directory)
            .and_then(|()| clap_mangen::generate_to(command, directory));
        return written.map_err(|source| Error::Manual { directory: directory.clone(), source });
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(command).render(&mut page).expect("writing to a Vec cannot fail");
    Stdout.write_all(&page)
}
