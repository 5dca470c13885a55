//! Stores of several groups.

mod backup;
mod counters;
mod libraries;
mod library;
mod links;
mod moves;
mod operator;
mod ports;
