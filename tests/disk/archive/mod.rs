//! The archive, and point-in-time recovery.
