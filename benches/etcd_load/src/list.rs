//! Lists all keys in pages at one revision, as kube-apiserver does.

use std::error::Error;
use std::time::Instant;

use crate::kv::Connection;
use crate::messages::RangeRequest;

/// Returns the number of keys and the duration, as JSON.
pub async fn run(connection: &Connection, page_keys: u32) -> Result<String, Box<dyn Error>> {
    let (key, range_end) = (b"key:".to_vec(), b"key;".to_vec());
    let mut request = RangeRequest { key, range_end, limit: page_keys.into(), revision: 0 };
    let (start, mut keys) = (Instant::now(), 0);
    loop {
        let page = connection.range(&request).await?;
        keys += page.kvs.len();
        let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
        request.key = [&last.key[..], b"\0"].concat();
        if request.revision == 0 {
            request.revision = page.header.revision;
        }
    }
    Ok(format!("{{\"keys\": {keys}, \"seconds\": {:.4}}}", start.elapsed().as_secs_f64()))
}
