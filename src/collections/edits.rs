//! The difference between two large collections, in terms of their elements.

use crate::large::decode_main;
use crate::stream::StreamEdit;
use crate::{Element, Kind, Large};

/// One difference. Unlike [`Changes`](crate::Changes), it does not depend on kvorum's formats.
#[derive(Clone, Copy, Debug)]
pub enum Edit<'a> {
    /// An element of a hash, set, sorted set or array is new, or has changed.
    Put(Element<'a>),
    /// Such an element was removed.
    Remove(Element<'a>),
    /// A list has lost an element, gained one, or both. Near a change, some equal elements are
    /// replaced too.
    Splice {
        /// The rank once all earlier edits are applied.
        rank: usize,
        /// The removed element.
        old: Option<&'a [u8]>,
        /// The inserted element.
        new: Option<&'a [u8]>,
    },
    /// A difference between two streams.
    Stream(StreamEdit<'a>),
}

impl Large {
    /// Calls `each` for the edits that turn `base`, which has the same kind, into this collection.
    /// The work is that of [`changes_since`](Self::changes_since).
    pub fn edits_since(&self, base: &Self, each: &mut dyn FnMut(Edit<'_>)) {
        if let Some(stream) = self.stream() {
            return stream.edits_since(base.stream(), &mut |edit| each(Edit::Stream(edit)));
        }
        let (kind, mut diff) = (self.kind(), self.diff_from(base));
        while let Some(step) = diff.step() {
            match (step.old, step.new) {
                (None, None) => {}
                (old, new) if kind == Kind::List => {
                    each(Edit::Splice { rank: step.rank, old, new })
                }
                (_, Some(new)) => each(Edit::Put(decode_main(kind, new))),
                (Some(old), None) => each(Edit::Remove(decode_main(kind, old))),
            }
        }
    }
}
