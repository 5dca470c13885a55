//! Adding a key to a lease does not walk the lease's keys.

use kvorum_protocol::cluster_version::NEWEST;
use kvorum_protocol::limits::KEYS_PER_LEASE_MAX;

use crate::counting::allocations;
use crate::support::replica::Replica;

mod slow {
    use super::*;

    /// A walk copies each key, so it allocates tens of thousands of times here.
    #[test]
    fn a_command_on_a_large_lease_allocates_little() {
        let mut replica = Replica::at_version(NEWEST);
        let id = replica.grant("LEASE GRANT 1000");
        let pairs: Vec<String> = (2..KEYS_PER_LEASE_MAX).map(|key| format!("{key} v")).collect();
        replica.call(&format!("LEASE SET {id} {}", pairs.join(" ")));
        replica.call("SET plain v");
        for (line, expected) in [
            (format!("LEASE SET {id} new v"), "+OK"),
            (format!("LEASE ATTACH {id} plain"), ":1"),
            (format!("LEASE SET {id} surplus v"), "at most 65536 keys"),
            (format!("LEASE INFO {id}"), ":65536"),
        ] {
            let before = allocations();
            assert!(replica.call(&line).contains(expected), "{line}");
            let count = allocations() - before;
            assert!(count < 100, "{line}: {count} allocations");
        }
    }
}
