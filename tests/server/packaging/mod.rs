//! The service manager protocol, and the container files.
