//! Bounds the work of commands whose arguments can multiply the size of a collection, such as a
//! union that names one key a million times.

use kvorum_protocol::DecodeError;
use kvorum_protocol::limits::{COMBINED_BYTES_MAX, COMBINED_ELEMENTS_MAX};
use kvorum_protocol::resp::Reply;

use crate::command_error::{Checked, CommandError};
use crate::data::collection::charge;

/// The cost of looking up, inserting or sorting one element, in sequential visits.
pub(super) const SEARCH_VISITS: usize = 16;

const TOO_MANY: &str = "ERR the command is over the limit of 16777216 elements to process";
const _: () = assert!(COMBINED_ELEMENTS_MAX == 16_777_216, "`TOO_MANY` names the limit");

/// The work that one command has announced so far.
#[derive(Default)]
pub(crate) struct Budget {
    elements: usize,
    bytes: usize,
}

impl Budget {
    /// Announces searches for `elements` elements with `bytes` bytes in all, and charges a script
    /// for them.
    #[inline]
    pub(crate) fn spend(
        &mut self,
        reply: &mut Reply<'_>,
        elements: usize,
        bytes: usize,
    ) -> Checked {
        self.elements = self.elements.saturating_add(elements);
        self.bytes = self.bytes.saturating_add(bytes);
        if self.elements > COMBINED_ELEMENTS_MAX {
            return Err(CommandError::Words(TOO_MANY));
        }
        if self.bytes > COMBINED_BYTES_MAX {
            let error =
                DecodeError::TooLarge { what: "data to process", limit: COMBINED_BYTES_MAX };
            return Err(CommandError::OverLimit(error));
        }
        charge(reply, elements * SEARCH_VISITS, bytes)
    }
}
