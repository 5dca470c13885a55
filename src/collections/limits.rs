//! The size limits of elements, which depend on the cluster version.

use kvorum_protocol::cluster_version::Rules;
use kvorum_protocol::limits::RECORD_BYTES_MAX;

use crate::stream::Part;
use crate::{ELEMENT_BYTES_MAX, Element, Kind, Piece};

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

    /// Whether all elements of a piece are within the limits.
    #[must_use]
    pub fn allow(self, kind: Kind, piece: Piece<'_>) -> bool {
        let entry_fits = |part: Part<'_>| {
            let Part::Entry(entry) = part else { return true };
            let fields = entry.fields().map(|(name, value)| name.len() + value.len() + 8);
            fields.sum::<usize>() <= self.record
        };
        let fits = |element: Element<'_>| match element {
            Element::Field(field) => field.name.len().max(field.value.len()) <= self.element,
            Element::Member(bytes)
            | Element::Scored(bytes, _)
            | Element::Item(bytes)
            | Element::Indexed(_, bytes) => bytes.len() <= self.element,
            Element::Cursor(_) => true,
        };
        match kind {
            Kind::Stream => piece.stream_parts().all(entry_fits),
            _ => kind.is_opaque() || piece.elements().all(fits),
        }
    }
}
