//! A state machine without a log, which runs each command as an entry or a read.

use kvorum_commands::run_read;
use kvorum_core::SessionBounds;
use kvorum_core::state::State;
use kvorum_protocol::catalog::is_read;
use kvorum_protocol::command::{Call, Transaction, TransactionBuilder};
use kvorum_protocol::resp::{Args, Shape, Version, encode};
use kvorum_protocol::{Command, LogIndex, LogTimeMs, Op, Response, cluster_version};
use kvorum_test_support::replica::{apply_batch, batch_of};

pub struct Node {
    pub state: State,
    next: LogIndex,
    pub version: Version,
}

impl Node {
    /// A node of a cluster of the newest version.
    pub fn new(secret: u64) -> Node {
        Node::of_version(cluster_version::NEWEST, secret)
    }

    pub fn of_version(version: u16, secret: u64) -> Node {
        let state = State::new(secret, SessionBounds::default());
        let mut node = Node { state, next: LogIndex(1), version: Version::Resp2 };
        node.apply(Op::Raise { version, secret: &[7; 16], nonce: None });
        if version >= cluster_version::HARDENED {
            // Endless scripts end as soon as under the older versions.
            node.set_steps_max(5_000_000);
        }
        node
    }

    pub fn set_steps_max(&mut self, steps: i64) {
        let reply = self.call(&["CONFIG", "REPLICATE", "script-steps-max", &steps.to_string()]);
        assert_eq!(reply, r"+OK\r\n");
    }

    fn apply(&mut self, op: Op<'_>) {
        let time = LogTimeMs(1_700_000_000_000 + self.next.0);
        apply_batch(&mut self.state, &batch_of(self.next, time, &Command::new(op)));
        self.next = self.next.next();
    }

    /// Executes a command, and returns its RESP reply.
    pub fn ask(&mut self, command: &[&[u8]]) -> Vec<u8> {
        let (mut bytes, mut args, mut reply) = (Vec::new(), Args::new(), Vec::new());
        Call::encode(0, command.iter().copied(), &mut bytes);
        let call = Call::written(&bytes);
        if is_read(call) {
            run_read(&self.state.view(0), call, &mut args, &mut reply);
        } else {
            self.apply(Op::Call(call));
            reply.clone_from(&self.state.reply);
        }
        let mut out = Vec::new();
        let response = Response::Reply { version: self.next, reply: &reply };
        encode(&mut out, self.version, Shape::Written, &response);
        out
    }

    /// Executes commands as one entry, and returns its reply as text.
    pub fn transact(&mut self, commands: &[&[&str]]) -> String {
        let (mut builder, mut bytes) = (TransactionBuilder::default(), Vec::new());
        for command in commands {
            builder.call(0, command.iter().map(|word| word.as_bytes()));
        }
        builder.encode(&mut bytes);
        self.apply(Op::Transaction(Transaction::decode(&bytes).unwrap()));
        self.state.reply.escape_ascii().to_string()
    }

    /// Like `ask`, for text.
    pub fn call(&mut self, command: &[&str]) -> String {
        let command: Vec<&[u8]> = command.iter().map(|word| word.as_bytes()).collect();
        self.ask(&command).escape_ascii().to_string()
    }
}
