//! Starts named threads, and passes their results to the reactor.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread::{Builder, JoinHandle};

use mio::Waker;

/// Returns a function that queues a result and interrupts the reactor's poll, and that queue.
pub fn results<T: Send>(waker: Arc<Waker>) -> (impl Fn(T) + Send, Receiver<T>) {
    let (sender, results) = channel();
    let report = move |result| {
        // The reactor is gone when the process exits.
        let _ = sender.send(result);
        if let Err(error) = waker.wake() {
            log::error!("cannot wake the reactor: {error}");
        }
    };
    (report, results)
}

/// Starts a thread. The closure is boxed, so that the standard library's code for a new thread is
/// compiled once instead of for each caller.
pub fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let run: Box<dyn FnOnce() -> T + Send> = Box::new(run);
    Builder::new().name(name.into()).spawn(run)
}
