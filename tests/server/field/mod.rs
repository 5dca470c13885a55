//! Cases from people who run such stores behind load balancers, in containers, on their volumes and
//! under clients that nobody here wrote: each stands for a kind of failure that must not come back.

mod addresses;
mod clusters;
mod containers;
mod disks;
mod ports;
mod stops;
