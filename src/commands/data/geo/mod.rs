//! Geospatial indexes.

use crate::table::spec::CommandSpec;

pub(crate) const ROWS: &[CommandSpec] = &[];
