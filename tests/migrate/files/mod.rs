//! RDB and AOF files.
