//! `DUMP` and `RESTORE`.

use crate::table::spec::CommandSpec;

pub(crate) const ROWS: &[CommandSpec] = &[];
