//! A TCP relay on the loopback interface that can hold back all data, as a cut cable does, or
//! only the connections with large packets, as a wrong MTU does.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

/// A relay, which runs until the process exits. In front of a peer port, it carries all messages
/// to that node. It has the size above which a packet is held back, if any.
#[derive(Clone, Default)]
pub struct Relay(Arc<(Mutex<Option<usize>>, Condvar)>);

impl Relay {
    pub fn start(address: &str, target: String) -> Relay {
        let (listener, relay) = (TcpListener::bind(address).unwrap(), Relay::default());
        let shared = relay.clone();
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(&target) else { continue };
                let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
                for (from, to) in [(near, far), back] {
                    let relay = shared.clone();
                    thread::spawn(move || relay.copy(from, to));
                }
            }
        });
        relay
    }

    fn copy(&self, mut from: TcpStream, mut to: TcpStream) {
        let mut buffer = vec![0; 64 << 10];
        _ = to.set_nodelay(true);
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            drop(
                self.0
                    .1
                    .wait_while(self.0.0.lock().unwrap(), |max| max.is_some_and(|it| length > it)),
            );
            if to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        _ = to.shutdown(Shutdown::Both);
    }

    pub fn cut(&self) {
        *self.0.0.lock().unwrap() = Some(0);
    }

    pub fn hold_large_packets(&self) {
        *self.0.0.lock().unwrap() = Some(16 << 10);
    }

    pub fn heal(&self) {
        *self.0.0.lock().unwrap() = None;
        self.0.1.notify_all();
    }
}
