//! Commands that save, stop or reconfigure a node.

use crate::table::spec::CommandSpec;

pub(crate) const ROWS: &[CommandSpec] = &[];
