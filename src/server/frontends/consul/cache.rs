//! The long responses of blocking queries. One change wakes all clients of a subject, and rendering
//! the result for each of them would delay all other requests.

use foldhash::HashMap;
use kvorum_consul::Response;
use kvorum_protocol::LogIndex;

/// A cache of this size is emptied before it grows.
const BYTES_SOFT: usize = 32 << 20;

/// The last response for each [variant](kvorum_consul::Route::variant), with its applied index.
#[derive(Default)]
pub struct Cache {
    responses: HashMap<String, (LogIndex, Response)>,
    bytes: usize,
}

impl Cache {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&self, variant: &str) -> Option<&(LogIndex, Response)> {
        self.responses.get(variant)
    }

    pub fn insert(&mut self, variant: String, applied: LogIndex, response: &Response) {
        if self.bytes >= BYTES_SOFT {
            self.clear();
        }
        let variant_bytes = variant.len();
        self.bytes += variant_bytes + response.body.len();
        if let Some((_, old)) = self.responses.insert(variant, (applied, response.clone())) {
            self.bytes -= variant_bytes + old.body.len();
        }
    }

    pub fn clear(&mut self) {
        *self = Cache::default();
    }
}
