//! Regression tests for failures that such stores meet in production: behind load balancers, in
//! containers, on mounted volumes and with third-party clients.

mod addresses;
mod clusters;
mod containers;
mod disks;
mod ports;
mod stops;
