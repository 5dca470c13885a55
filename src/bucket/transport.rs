//! Reads the response to a request that could not be sent completely.
//!
//! A server may refuse a request after its headers, and then close the connection or stop reading.
//! `ureq` would report the failed write instead of the refusal.

use std::time::Duration;

use ureq::Error;
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, NextTimeout, Transport};

/// Such a response has arrived before the write failed, so it needs no long wait.
const RESPONSE_WAIT: Duration = Duration::from_millis(100);

/// Wraps each connection. It belongs below TLS, which would not read after a failed write either.
#[derive(Debug)]
pub(crate) struct EarlyResponses;

#[derive(Debug)]
pub(crate) struct Connection<T> {
    inner: T,
    /// Whether a write has failed. Later output is dropped.
    is_broken: bool,
}

impl<T: Transport> Connector<T> for EarlyResponses {
    type Out = Connection<T>;

    fn connect(&self, _: &ConnectionDetails, inner: Option<T>) -> Result<Option<Self::Out>, Error> {
        Ok(inner.map(|inner| Connection { inner, is_broken: false }))
    }
}

impl<T: Transport> Transport for Connection<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.is_broken = self.is_broken || self.inner.transmit_output(amount, timeout).is_err();
        Ok(())
    }

    fn await_input(&mut self, mut timeout: NextTimeout) -> Result<bool, Error> {
        if self.is_broken {
            timeout.per_read = Some(RESPONSE_WAIT.into());
        }
        self.inner.await_input(timeout)
    }

    fn is_open(&mut self) -> bool {
        !self.is_broken && self.inner.is_open()
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }
}
