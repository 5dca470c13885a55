//! Stores of several groups.

mod backup;
mod libraries;
mod library;
mod links;
mod operator;
mod ports;
