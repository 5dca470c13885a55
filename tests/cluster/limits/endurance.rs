//! Caches that rewrite a small disk many times.

use super::disks::{TIERED, cycle_cache};

mod slow {
    use super::*;

    #[test]
    fn a_cache_writes_twenty_times_its_disk() {
        cycle_cache(&["--evict=lru", "--memory-max=1gb"], 250, 20);
    }

    #[test]
    fn a_tiered_cache_writes_twenty_times_its_disk() {
        cycle_cache(&["--evict=lfu", TIERED], 125, 20);
    }
}
