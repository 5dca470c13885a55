//! Finds the keys that exceed the target's limits.

use kvorum_etcd::Code;
use kvorum_etcd::limits::{IMPORT_BYTES_MAX, REQUEST_BYTES_MAX};
use kvorum_etcd::messages::{KeyValue, LimitsRequest, LimitsResponse, PutRequest};
use prost::Message as _;

use super::import::{OVERHEAD_BYTES, Warn};
use super::{Endpoints, Error, ImportError};
use crate::files::Name;

/// The highest value of `--etcd-request-bytes-max`.
const SETTING_BYTES_MAX: usize = kvorum_etcd::limits::Limits::MAX.request_bytes;

/// The target's limits, and the keys so far that exceed them.
#[derive(Default)]
pub(super) struct Sizes {
    request_bytes_max: usize,
    pub import_bytes_max: usize,
    /// The number of keys that can be imported, but not written again.
    unwritable: u64,
    /// The number of keys that cannot be imported.
    refused: u64,
    /// The size of the largest key of either kind in a batch, which exceeds that of its Put.
    largest_bytes: usize,
}

impl Sizes {
    /// Requests the limits. A release without the method has fixed ones.
    pub fn of(target: &mut Endpoints) -> Result<Sizes, Error> {
        let limits = match target.call("/kvorum.Migration/Limits", &LimitsRequest {}) {
            Ok(LimitsResponse { request_bytes_max, import_bytes_max, .. }) => {
                [request_bytes_max, import_bytes_max].map(|it| it.try_into().unwrap_or(usize::MAX))
            }
            Err(Error::Status { code, .. }) if code == Code::Unimplemented as u32 => {
                [REQUEST_BYTES_MAX, IMPORT_BYTES_MAX]
            }
            Err(error) => return Err(error),
        };
        let [request_bytes_max, import_bytes_max] = limits;
        Ok(Sizes { request_bytes_max, import_bytes_max, ..Sizes::default() })
    }

    /// Reports a key that exceeds a limit. Returns whether the key can be imported.
    pub fn check(&mut self, kv: &KeyValue, warn: Warn<'_>) -> bool {
        let (key, value) = (kv.key.clone(), kv.value.clone());
        let put_bytes =
            PutRequest { key, value, lease: kv.lease, ..Default::default() }.encoded_len();
        let batch_bytes = kv.encoded_len() + OVERHEAD_BYTES;
        let is_refused = batch_bytes > self.import_bytes_max;
        let (count, verb, bytes) = if is_refused {
            (&mut self.refused, "imported", batch_bytes)
        } else if put_bytes > self.request_bytes_max {
            (&mut self.unwritable, "written again", put_bytes)
        } else {
            return true;
        };
        *count += 1;
        self.largest_bytes = self.largest_bytes.max(batch_bytes);
        let key = Name(&kv.key);
        warn(&format!("the key {key} cannot be {verb}: it needs a request of {bytes} bytes"));
        !is_refused
    }

    /// Names the setting that all keys need, in an error if any of them cannot be imported.
    pub fn conclude(&self, warn: Warn<'_>) -> Result<(), ImportError> {
        let (needed, highest) = (self.largest_bytes.div_ceil(1 << 20), SETTING_BYTES_MAX >> 20);
        let remedy = if needed <= highest {
            format!("start all nodes with --etcd-request-bytes-max {needed}MiB or more")
        } else {
            format!(
                "shorten or delete the keys above {highest}MiB, the highest \
                 --etcd-request-bytes-max"
            )
        };
        if self.refused > 0 {
            return Err(ImportError::KeysTooLarge { count: self.refused, remedy });
        }
        if self.unwritable > 0 {
            let (keys, limit) = (keys_are(self.unwritable), self.request_bytes_max);
            warn(&format!("{keys} above the target's request limit of {limit} bytes; {remedy}"));
        }
        Ok(())
    }
}

/// Returns the subject and the verb of a sentence, such as `2 keys are`.
pub(super) fn keys_are(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key is" } else { "keys are" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_of_the_target_decide() {
        let (request_bytes_max, import_bytes_max) = (3 << 20, 4 << 20);
        let mut sizes = Sizes { request_bytes_max, import_bytes_max, ..Sizes::default() };
        let mut check = |len| {
            let kv = KeyValue { key: "k".into(), value: vec![0; len].into(), ..Default::default() };
            let mut is_reported = false;
            (sizes.check(&kv, &mut |_| is_reported = true), is_reported)
        };
        // The key and the framing of a Put take eight bytes.
        assert_eq!(check(request_bytes_max - 8), (true, false));
        assert_eq!(check(request_bytes_max - 7), (true, true));
        assert_eq!(check(import_bytes_max - 8 - OVERHEAD_BYTES), (true, true));
        assert_eq!(check(import_bytes_max), (false, true));
        assert!(sizes.conclude(&mut |_| ()).unwrap_err().to_string().ends_with(" 5MiB or more"));
    }
}
