//! Counts the traffic and the buffers of a connection, and describes it for `CLIENT LIST`.

use std::os::fd::AsRawFd as _;

use kvorum_commands::SocketFacts;

use super::Connection;
use crate::admission::BufferSizes;
use crate::frontends::Frontend;
use crate::request::{ClientView, ServerContext};

/// One connection's contribution to the server's totals.
#[derive(Debug, Default)]
pub(super) struct Usage {
    /// Bytes received that are not counted yet.
    pub received: usize,
    /// Bytes sent that are not counted yet.
    pub sent: usize,
    /// The buffer sizes at the last update.
    sizes: BufferSizes,
}

impl Connection {
    /// Returns the size of its buffers at the last [update](Connection::update_totals).
    pub fn counted_bytes(&self) -> usize {
        self.usage.sizes.bytes
    }

    /// Adds its new traffic and the change in its buffer sizes to the server's totals.
    #[inline]
    pub fn update_totals(&mut self, server: &mut ServerContext) {
        let (bytes, unread_bytes) = (self.buffer_bytes(), self.unread_bytes());
        let mut sizes = BufferSizes { bytes, unread_bytes, queued_bytes: 0 };
        match &mut self.frontend {
            Frontend::Resp(resp) => {
                resp.report_errors(&mut server.observers.commands);
                sizes.queued_bytes = resp.count_queued_bytes();
            }
            Frontend::Service(it) => {
                let (input, output) = it.handle.service.borrow().held_bytes(self.client.id);
                sizes.bytes += input + output;
                sizes.unread_bytes += output;
            }
            _ => {}
        }
        let before = std::mem::replace(&mut self.usage, Usage { sizes, ..Usage::default() });
        server.counters.input_bytes += before.received as u64;
        server.counters.output_bytes += before.sent as u64;
        server.buffers.replace(before.sizes, sizes);
        self.client.count_buffers(sizes.bytes);
    }

    /// Describes the connection for the requests of other clients.
    pub fn view(&self) -> ClientView<'_> {
        let addresses = match &self.frontend {
            Frontend::Resp(resp) => Some([resp.peer_address(), resp.local_address()]),
            Frontend::Service(it) => Some(it.endpoint.addresses.each_ref().map(String::as_str)),
            _ => None,
        };
        let (resp, socket) = (self.frontend.resp().map(|resp| resp.state()), self.socket_facts());
        ClientView { client: &self.client, is_open: self.is_open(), resp, addresses, socket }
    }

    /// Returns the bytes that the client had not read at the last update, with those of its calls.
    pub fn counted_unread_bytes(&self) -> usize {
        self.usage.sizes.unread_bytes
    }

    /// Describes the socket and the buffers, for `CLIENT LIST`.
    pub fn socket_facts(&self) -> SocketFacts {
        SocketFacts {
            descriptor: self.stream.socket().as_raw_fd(),
            input_bytes: self.inbox.len() + self.pending_input.len(),
            output_bytes: self.unsent_bytes(),
            memory_bytes: self.buffer_bytes(),
        }
    }

    /// Subtracts the buffers of a removed connection from the server's totals.
    pub fn remove_from_totals(&self, server: &mut ServerContext) {
        server.buffers.replace(self.usage.sizes, BufferSizes::default());
    }
}
