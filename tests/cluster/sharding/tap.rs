//! A proxy in front of a group, which stops a move at a chosen step.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use kvorum_protocol::binary::{PREFACE, decode_request};
use kvorum_protocol::limits::Limits;
use kvorum_protocol::shards::{Envelope, Message as _, Step};
use kvorum_protocol::{Command, Op, Request};

use crate::support::ports::free_address;
use crate::support::server::Server;
use crate::support::until;

/// Selects the steps at which a tap cuts the connection.
pub type Trigger = fn(&Step) -> bool;

#[derive(Default)]
struct Trap {
    /// The steps, and whether the group still gets them, so that only the reply is lost.
    trigger: Option<(Trigger, bool)>,
    has_sprung: bool,
}

/// A group of one node that advertises the address of its proxy.
pub struct Tapped {
    pub server: Server,
    trap: Arc<Mutex<Trap>>,
}

impl Tapped {
    pub fn start() -> Tapped {
        let [own, advertised] = [(); 2].map(|()| free_address());
        let (listener, trap) = (TcpListener::bind(&advertised).unwrap(), Arc::default());
        let server = Server::start(&["--listen", &own, "--advertise", &advertised]);
        let shared = Arc::clone(&trap);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let (Ok(far), trap) = (TcpStream::connect(&own), Arc::clone(&shared)) else {
                    continue;
                };
                thread::spawn(move || forward(near, far, &trap));
            }
        });
        Tapped { server, trap }
    }

    /// Cuts each connection at these steps from now on.
    pub fn arm(&self, trigger: Trigger, is_delivered: bool) {
        *self.trap.lock().unwrap() =
            Trap { trigger: Some((trigger, is_delivered)), has_sprung: false };
    }

    pub fn wait_for_step(&self) {
        until("the move reaches the step", || self.trap.lock().unwrap().has_sprung.then_some(()));
    }

    pub fn disarm(&self) {
        *self.trap.lock().unwrap() = Trap::default();
    }
}

fn step_of(request: &Request<'_>) -> Option<Step> {
    let Request::Write(Command { op: Op::Call(call), .. }) = request else { return None };
    Envelope::decode(call.iter().nth(2)?).ok()?.step
}

fn forward(mut near: TcpStream, mut far: TcpStream, trap: &Mutex<Trap>) -> std::io::Result<()> {
    let (mut replies, mut client) = (far.try_clone()?, near.try_clone()?);
    let copier = thread::spawn(move || {
        let _ = std::io::copy(&mut replies, &mut client);
        client.shutdown(Shutdown::Both)
    });
    let (mut input, mut buffer) = (vec![0; PREFACE.len()], vec![0; 1 << 16]);
    near.read_exact(&mut input)?;
    far.write_all(&std::mem::take(&mut input))?;
    while let Ok(count @ 1..) = near.read(&mut buffer) {
        input.extend_from_slice(&buffer[..count]);
        while let Ok(Some((frame, length))) = decode_request(&input, &Limits::MAX) {
            let step = frame.request.ok().as_ref().and_then(step_of);
            let trigger = trap.lock().unwrap().trigger.filter(|it| step.as_ref().is_some_and(it.0));
            if let Some((_, is_delivered)) = trigger {
                near.shutdown(Shutdown::Both)?;
                if is_delivered {
                    // The copier ends when it cannot pass the reply on.
                    far.write_all(&input[..length])?;
                    let _ = copier.join();
                }
                trap.lock().unwrap().has_sprung = true;
                return far.shutdown(Shutdown::Both);
            }
            far.write_all(input.drain(..length).as_slice())?;
        }
    }
    far.shutdown(Shutdown::Both)
}
