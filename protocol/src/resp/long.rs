//! Replies that are too long to be built at once.

use std::fmt::Debug;
use std::sync::Arc;

use super::encode::Version;

/// The reply to a read of many elements. It holds an immutable copy of their collection, and
/// encodes them on demand, so that neither the time of a turn nor a buffer grows with their number.
pub trait LongReply: Debug + Send + Sync {
    /// Appends about `bytes` bytes of whole elements, starting with element number `from`. The
    /// first part begins with the reply's header. Returns the start of the next part, if any.
    fn write_part(
        &self,
        from: usize,
        bytes: usize,
        version: Version,
        out: &mut Vec<u8>,
    ) -> Option<usize>;

    /// Appends the whole neutral reply, or an error if it exceeds the size limit.
    fn write_whole(&self, out: &mut Vec<u8>);
}

/// A [`LongReply`] on its way to a connection.
pub type SharedLongReply = Arc<dyn LongReply>;
