//! The real log and snapshot code on an in-memory disk, under power cuts, I/O errors, corruption
//! and a full disk.

mod damage;
mod disk;
mod end;
mod format;
mod incremental;
mod model;
mod power;
mod repair;
mod snapshot;
mod space;
mod truncation;
