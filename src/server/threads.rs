//! Starts named threads.

use std::io;
use std::thread::{Builder, JoinHandle};

/// Starts a thread. The closure is boxed, so that the standard library's code for a new thread is
/// compiled once instead of for each caller.
pub fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let run: Box<dyn FnOnce() -> T + Send> = Box::new(run);
    Builder::new().name(name.into()).spawn(run)
}
