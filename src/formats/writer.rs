//! Writes an RDB file, in the format that [`rdb`](super::rdb) reads.

use kvorum_commands::keyspace::Value;
use kvorum_commands::rdb::{self, Checksum, Dialect, Loss, put_length};

use super::rdb::opcode;

/// The bytes of a `DUMP` payload after the value.
const FOOTER_BYTES: usize = 10;

/// Encodes the records of an RDB file. They may come in any order.
pub struct RdbWriter {
    dialect: Dialect,
    /// The bytes that the caller has not taken yet.
    out: Vec<u8>,
    /// The checksum of those that it has.
    checksum: Checksum,
    database: Option<u8>,
}

impl RdbWriter {
    /// Begins a file that this release and all later ones load.
    #[must_use]
    pub fn new(dialect: Dialect) -> RdbWriter {
        let header = match (dialect, dialect.version().0) {
            (Dialect::Valkey9, version) => format!("VALKEY{version:03}"),
            (_, version) => format!("REDIS{version:04}"),
        };
        RdbWriter { dialect, out: header.into(), checksum: Checksum::default(), database: None }
    }

    /// Adds a library of functions.
    pub fn function(&mut self, code: &[u8]) {
        self.out.push(opcode::FUNCTION);
        self.string(code);
    }

    /// Adds a key, and returns what the dialect cannot represent of it.
    ///
    /// # Panics
    /// If a block of a stream has 4 GiB, which its limits rule out.
    pub fn key(
        &mut self,
        database: u8,
        name: &[u8],
        expires_at: Option<u64>,
        value: Value<'_>,
    ) -> Option<Loss> {
        let (payload, loss) = rdb::dump(value, self.dialect, usize::MAX).expect("it has no limit");
        if loss == Some(Loss::Arrays) {
            return loss;
        }
        if self.database.replace(database) != Some(database) {
            self.out.push(opcode::SELECT);
            put_length(database.into(), &mut self.out);
        }
        if let Some(at) = expires_at {
            self.out.push(opcode::EXPIRY_MS);
            self.out.extend(at.to_le_bytes());
        }
        // The name goes between the type byte and the value.
        self.out.push(payload[0]);
        self.string(name);
        self.out.extend_from_slice(&payload[1..payload.len() - FOOTER_BYTES]);
        loss
    }

    fn string(&mut self, bytes: &[u8]) {
        put_length(bytes.len() as u64, &mut self.out);
        self.out.extend_from_slice(bytes);
    }

    /// Returns the number of bytes that [`take`](Self::take) would return.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.out.len()
    }

    /// Returns the next bytes of the file.
    pub fn take(&mut self) -> Vec<u8> {
        self.checksum.update(&self.out);
        std::mem::take(&mut self.out)
    }

    /// Returns the last bytes of the file.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.out.push(opcode::END);
        let mut rest = self.take();
        rest.extend(self.checksum.bytes());
        rest
    }
}
