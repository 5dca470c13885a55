//! The size limits of elements, which depend on the cluster version.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::RECORD_BYTES_MAX;

use crate::ELEMENT_BYTES_MAX;

/// The limits of the parts of a collection under a cluster version.
#[derive(Clone, Copy, Debug)]
pub struct ElementLimits {
    /// A field name, a field value, a member or a list element.
    pub element: usize,
    /// A field name with its value, or a stream entry.
    pub record: usize,
}

impl ElementLimits {
    /// The limits before cluster version 11.
    pub const OLD: ElementLimits = ElementLimits { element: 16 << 20, record: 32 << 20 };

    /// Returns the limits of a cluster version.
    #[must_use]
    pub fn of(cluster_version: u16) -> ElementLimits {
        match Rules::of(cluster_version).has_large_elements {
            true => ElementLimits { element: ELEMENT_BYTES_MAX, record: RECORD_BYTES_MAX },
            false => ElementLimits::OLD,
        }
    }
}
