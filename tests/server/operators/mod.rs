//! Operator features: logging, client monitoring and quotas.

mod audit;
mod clients;
mod limits;
mod logs;
mod monitor;
mod top;
