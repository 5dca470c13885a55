//! Replaces the running program by a new instance, with the same process id and arguments.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::{self, Command};

use kvorum_config::REBUILD_VARIABLE;
use kvorum_core::rebuild::Order;

/// Restarts the program, which first executes the `rebuild`, if there is one. The order is not
/// stored: after a crash, the lost members may have returned.
pub fn restart(rebuild: Option<&Order>) -> ! {
    crate::logging::finish();
    let mut words = env::args_os();
    // The link also works after an upgrade has replaced the file, but renames the process.
    let program = env::current_exe().ok().filter(|it| it.exists());
    let mut command = Command::new(program.unwrap_or("/proc/self/exe".into()));
    command.arg0(words.next().unwrap_or_default()).args(words).env_remove(REBUILD_VARIABLE);
    let error = command.envs(rebuild.map(|order| (REBUILD_VARIABLE, order.to_string()))).exec();
    eprintln!("kvorum: cannot restart: {error}");
    process::exit(1)
}

/// Returns the order that the previous instance has passed on.
pub fn ordered_rebuild() -> Option<Order> {
    Order::parse(&env::var(REBUILD_VARIABLE).ok()?)
}
