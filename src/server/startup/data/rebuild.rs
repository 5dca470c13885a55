//! Writes the snapshot that [rebuilds](kvorum_core::rebuild) this node's group.

use std::sync::Arc;

use kvorum_core::SalvagedState;
use kvorum_core::rebuild::Order;
use kvorum_storage::disk::Disk;
use kvorum_storage::snapshot;

use super::directory::Data;
use crate::peer::list_members;
use crate::reactor::EVIDENCE_NAME;
use crate::restart::restart;
use crate::service_manager::ServiceManager;

/// Executes an order, and restarts: from the snapshot, or after a failure as the member it was.
pub fn execute(order: &Order, data: Data, disk: &Arc<dyn Disk>, manager: &ServiceManager) -> ! {
    let identity = *data.writer.identity();
    let Some(SalvagedState { head, mut state, .. }) = order.execute(identity.node, data.recovery)
    else {
        log::error!("cannot rebuild the group: the log has changed; run the command again");
        restart(None)
    };
    manager.status("rebuilding the group");
    let progress = |_| manager.progress();
    match snapshot::write(Arc::clone(disk), identity.cluster, &head, &mut state, progress) {
        Ok(_) => {
            // The operator has accepted that this data is old. The file rarely exists.
            _ = disk.remove(EVIDENCE_NAME);
            log::warn!(
                "rebuilt the group from this node's log up to index {}; its members are {}",
                order.last,
                list_members(&head.members)
            );
        }
        Err(error) => log::error!("cannot rebuild the group: {error}"),
    }
    restart(None)
}
