//! Refuses the overrides between the environment and the file that would expose or abandon data.

use std::net::SocketAddr;
use std::path::Path;

use kvorum_storage::wal::IDENTITY_NAME;

use super::RawConfig;
use crate::{ConfigError, Origin, is_wildcard};

/// Checks the settings of the file against those that rank `above` it, and against the `defaults`.
pub(super) fn check(
    above: &RawConfig,
    file: &RawConfig,
    defaults: &RawConfig,
) -> Result<(), ConfigError> {
    // The variable may come from a base image or a template, which the file's author does not see.
    if let (Some(variable), Some(own)) = (above.get("listen"), file.get("listen"))
        && matches!(variable.origin(), Origin::Variable { .. })
        && is_wildcard(variable.text())
        && is_loopback(own.text())
    {
        let origin = own.origin();
        return variable.parse(|_| {
            Err(format!("possible while {origin} restricts the node to loopback; remove either"))
        });
    }
    let has_node = |directory: &str| Path::new(directory).join(IDENTITY_NAME).exists();
    if let (None, Some(own), Some(default)) =
        (above.get("data"), file.get("data"), defaults.get("data"))
        && has_node(default.text())
        && !has_node(own.text())
    {
        return own.parse(|_| {
            Err(format!(
                "the directory of this node's data, which is {}; move the data, or remove this \
                 line",
                default.text()
            ))
        });
    }
    Ok(())
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address.parse().is_ok_and(|it: SocketAddr| it.ip().to_canonical().is_loopback())
}
