//! The requests of the Consul port that wait in the core. All reads of a turn share one barrier.

use kvorum_core::{Principal, ReadOutcome, Refusal};
use kvorum_protocol::command::Call;
use kvorum_protocol::{Command, Op, Response};
use slab::Slab;

use crate::service::Host;

/// The reply of an entry or a barrier.
pub type Reply = Result<Vec<u8>, Refusal>;

#[derive(Default)]
pub struct Queue {
    /// The connections that wait for each reply of the core, by its tag.
    waiting: Slab<Vec<u64>>,
    /// The connections that wait for the next barrier.
    readers: Vec<u64>,
    /// The replies that are not delivered yet, with their connections.
    pub replies: Vec<(u64, Reply)>,
}

impl Queue {
    fn next_tag(&self) -> u32 {
        u32::try_from(self.waiting.vacant_key()).expect("the core limits its requests")
    }

    /// Submits a write, for whose reply a connection may wait. Returns false if the core has no
    /// capacity now.
    pub fn write(
        &mut self,
        host: &mut Host<'_>,
        connection: Option<u64>,
        call: Call<'_>,
        principal: Option<Principal<'_>>,
    ) -> Result<bool, Refusal> {
        let is_admitted = host.write(self.next_tag(), &Command::new(Op::Call(call)), principal)?;
        if is_admitted {
            self.waiting.insert(connection.into_iter().collect());
        }
        Ok(is_admitted)
    }

    /// Lets a connection wait until this node has applied all writes that have completed by now.
    pub fn barrier(&mut self, connection: u64) {
        self.readers.push(connection);
    }

    pub fn submit_barrier(&mut self, host: &mut Host<'_>) {
        if self.readers.is_empty() {
            return;
        }
        let tag = self.next_tag();
        self.waiting.insert(std::mem::take(&mut self.readers));
        match host.key_barrier(tag) {
            Ok(ReadOutcome::Waiting { .. }) => {}
            Ok(ReadOutcome::Ready(..)) => self.on_reply(tag, Ok(&Response::Ok)),
            Ok(ReadOutcome::Later) => self.on_reply(tag, Err(Refusal::Busy)),
            Err(refusal) => self.on_reply(tag, Err(refusal)),
        }
    }

    pub fn on_reply(&mut self, tag: u32, result: Result<&Response<'_>, Refusal>) {
        let result =
            result.map(|it| if let Response::Reply { reply, .. } = *it { reply } else { &[] });
        let connections = self.waiting.remove(tag as usize).into_iter();
        self.replies.extend(connections.map(|connection| (connection, result.map(<[u8]>::to_vec))));
    }
}
