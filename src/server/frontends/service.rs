//! Connects a client to the [service](crate::service) of its port.

use kvorum_protocol::{LogIndex, Response};
use kvorum_state::store::Item;

use super::Protocol;
use crate::output::Replies;
use crate::request::{ClientState, Served, Turn};
use crate::service::{Client, Endpoint, Host, ServiceHandle};

/// A connection whose protocol state is in a service.
#[derive(Debug)]
pub struct ServiceFrontend {
    pub handle: ServiceHandle,
    pub endpoint: Endpoint,
    /// Whether the service has served it.
    pub has_begun: bool,
}

impl Protocol for ServiceFrontend {
    #[inline(never)]
    fn serve(
        &mut self,
        client: &mut ClientState,
        turn: &mut Turn<'_>,
        input: &[u8],
        out: &mut Replies<'_>,
    ) -> Served {
        self.has_begun = true;
        let mut host = Host::new(turn.reborrow(), self.handle.number);
        let mut client = Client::new(client, &self.endpoint);
        self.handle.service.borrow_mut().serve(&mut host, &mut client, input, out)
    }

    fn complete(
        &mut self,
        _: u32,
        _: &Response<'_>,
        _: Option<&Item>,
        _: LogIndex,
        _: &mut Replies<'_>,
    ) {
        unreachable!("the core replies to the service")
    }

    /// A closed connection cancels its calls.
    fn is_settled(&self) -> bool {
        true
    }

    /// The service wakes the connection.
    fn may_resume(&self) -> bool {
        false
    }

    /// The output may end within a frame or a response, so no error can follow it.
    fn encode_fatal(&self, _: &Response<'_>, _: &mut Vec<u8>) {}
}
