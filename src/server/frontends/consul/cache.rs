//! The long responses of blocking queries. One change wakes all clients of a subject, and rendering
//! the result for each of them would delay all other requests.

use foldhash::HashMap;
use kvorum_consul::Response;
use kvorum_protocol::LogIndex;

/// A cache of this size is emptied before it grows, and when no request waits for it.
const BYTES_SOFT: usize = 32 << 20;

/// The last response for each [variant](kvorum_consul::Route::variant), with its applied index.
#[derive(Default)]
pub struct Cache {
    /// `None` while the response is being rendered.
    responses: HashMap<String, Option<(LogIndex, Response)>>,
    bytes: usize,
}

impl Cache {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&self, variant: &str) -> Option<&(LogIndex, Response)> {
        self.responses.get(variant)?.as_ref()
    }

    pub fn body_len(&self, variant: Option<&str>) -> Option<usize> {
        self.get(variant?).map(|(_, response)| response.body_len())
    }

    /// Whether the variant has had a long response.
    pub fn contains(&self, variant: &str) -> bool {
        self.responses.contains_key(variant)
    }

    pub fn insert(&mut self, variant: String, response: Option<(LogIndex, Response)>) {
        self.trim();
        let variant_bytes = variant.len();
        let bytes = |it: &Option<(_, Response)>| {
            variant_bytes + it.as_ref().map_or(0, |it| it.1.body_len())
        };
        self.bytes += bytes(&response);
        self.bytes -= self.responses.insert(variant, response).as_ref().map_or(0, bytes);
    }

    /// Empties the cache if it is full.
    pub fn trim(&mut self) {
        if self.bytes >= BYTES_SOFT {
            self.clear();
        }
    }

    pub fn clear(&mut self) {
        *self = Cache::default();
    }
}
