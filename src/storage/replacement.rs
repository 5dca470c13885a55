//! The remedy in all errors about data that a node cannot use. It depends on how the node is run.

use std::sync::OnceLock;

use kvorum_protocol::NodeId;

static MACHINE_GROUP: OnceLock<u32> = OnceLock::new();

/// Records that a machine runs this process as its member of a group.
pub fn set_machine_group(group: u32) {
    MACHINE_GROUP.get_or_init(|| group);
}

/// Whether a machine runs this process.
#[must_use]
pub fn is_run_by_machine() -> bool {
    MACHINE_GROUP.get().is_some()
}

/// Returns the instruction for replacing this node, whose `id` the caller may not know.
#[must_use]
pub fn replacement(id: Option<NodeId>) -> String {
    let id = id.map(|id| format!(" {id}")).unwrap_or_default();
    match MACHINE_GROUP.get() {
        Some(group) => {
            format!("replace the member (kvorum machine replace MACHINE --group {group})")
        }
        None => format!(
            "replace the node with a new id (kvorum member remove{id}, then kvorum member add)"
        ),
    }
}
