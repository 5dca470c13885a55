//! Geospatial indexes and HyperLogLog.

use rand::rngs::SmallRng;

pub fn drawn(_: &str, _: &mut SmallRng) -> Option<Vec<u8>> {
    None
}
