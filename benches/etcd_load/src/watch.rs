//! Measures the time from sending a put until the last of many watchers has received its event.

use std::error::Error;
use std::time::{Duration, Instant};

use crate::Options;
use crate::kv::{CallError, Connection, Responses};
use crate::load::{Results, Span};

const KEY: &[u8] = b"watched";

/// Sends one put at a time. Each watcher has a stream of its own.
pub async fn run(
    connections: &[Connection],
    watchers: u32,
    options: &Options,
    warmup: Duration,
    measured: Duration,
) -> Result<Results, Box<dyn Error>> {
    let mut streams = Vec::new();
    for connection in connections.iter().cycle().take(watchers as usize) {
        streams.push(connection.watch(KEY).await?);
    }
    receive_all(&mut streams).await?;
    let writer = Connection::open(options.endpoints[0]).await?;
    let value = vec![b'v'; options.value_bytes];
    let (mut results, span) = (Results::default(), Span::after(warmup, measured));
    while Instant::now() < span.until {
        let sent = Instant::now();
        tokio::try_join!(writer.put(KEY, &value), receive_all(&mut streams))?;
        results.take(Ok(()), sent, span);
    }
    Ok(results)
}

/// Waits for one response on each stream.
async fn receive_all(streams: &mut [Responses]) -> Result<(), CallError> {
    for stream in streams {
        stream.next().await?.ok_or_else(|| CallError::Refused("a watch has ended".into()))?;
    }
    Ok(())
}
