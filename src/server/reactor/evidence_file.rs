//! Keeps an outdated group suspended across restarts. The file `outdated` has the [`Evidence`] of
//! the other groups, and `copied` a root's record that it [was a copy](Copied). Each file has the
//! CRC-32 of its message in little-endian order, and that message.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use kvorum_core::conditions::Condition;
use kvorum_core::shards::{Copied, Evidence};
use kvorum_core::{Instant, Node};
use kvorum_protocol::shards::Message;
use kvorum_storage::disk::Disk;

use crate::threads;

/// The name of the file with the evidence.
pub const EVIDENCE_NAME: &str = "outdated";

const COPIED_NAME: &str = "copied";

/// The pause after a failed update.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Both files.
pub struct EvidenceFiles {
    evidence: MessageFile<Evidence>,
    copied: MessageFile<Copied>,
}

impl EvidenceFiles {
    /// Passes the stored messages to a node that has not started.
    pub fn load(disk: &Arc<dyn Disk>, node: &mut Node) -> io::Result<EvidenceFiles> {
        let advice = format!(
            "{} records that the store has gone on without this data; delete it only if all groups \
             were set back together",
            disk.path(EVIDENCE_NAME).display()
        );
        let evidence = MessageFile::load(disk, EVIDENCE_NAME, Evidence::is_valid)
            .map_err(|error| io::Error::other(format!("{error}: {advice}")))?;
        let mut copied = MessageFile::load(disk, COPIED_NAME, |_| true).map_err(|error| {
            let path = disk.path(COPIED_NAME);
            io::Error::other(format!("{error}: delete {}, or replace the node", path.display()))
        })?;
        copied.stored.inspect(|it| node.restore_copied(*it));
        evidence.stored.iter().for_each(|it| node.answers().restore_evidence(it.clone()));
        node.evidence().inspect(|_| log::warn!("{advice}"));
        // The next start will not recognize the copy again.
        copied.follow(Instant::default(), node.copied(), node.copied().is_some());
        copied.finish();
        Ok(EvidenceFiles { evidence, copied })
    }

    /// Starts to write or delete each file that differs from the node's state.
    pub fn follow(&mut self, now: Instant, node: &Node) {
        let raft = node.raft();
        // The log that is not applied yet may have the record that a message refers to.
        let is_current = raft.state_age().is_some();
        let is_settled = match node.evidence() {
            // A follower is briefly outdated whenever it catches up.
            Some(_) => node.is_ready() || raft.health().conditions().has(Condition::Outdated),
            None => is_current,
        };
        self.evidence.follow(now, node.evidence(), is_settled);
        self.copied.follow(now, node.copied(), is_current);
    }

    /// Waits for the updates in progress.
    pub fn finish(&mut self) {
        self.evidence.finish();
        self.copied.finish();
    }
}

/// A file with one message, and the thread that updates it.
struct MessageFile<M> {
    disk: Arc<dyn Disk>,
    name: &'static str,
    stored: Option<M>,
    /// Returns the new contents.
    writer: Option<JoinHandle<io::Result<Option<M>>>>,
    retry_at: Instant,
}

impl<M: Message + Default + Clone + PartialEq + 'static> MessageFile<M> {
    fn load(
        disk: &Arc<dyn Disk>,
        name: &'static str,
        is_valid: fn(&M) -> bool,
    ) -> io::Result<Self> {
        let damaged = || io::Error::other("a file is damaged");
        let stored = match disk.read(name) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            read => Some(decode(&read?).filter(is_valid).ok_or_else(damaged)?),
        };
        let (disk, retry_at) = (Arc::clone(disk), Instant::default());
        Ok(MessageFile { disk, name, stored, writer: None, retry_at })
    }

    fn follow(&mut self, now: Instant, wanted: Option<&M>, is_settled: bool) {
        if let Err(error) = self.update(now, wanted, is_settled) {
            self.retry_at = now.after(RETRY_DELAY);
            let path = self.disk.path(self.name);
            log::error!("cannot update {}: {error}; check --data", path.display());
        }
    }

    fn update(&mut self, now: Instant, wanted: Option<&M>, is_settled: bool) -> io::Result<()> {
        if let Some(writer) = self.writer.take_if(|writer| writer.is_finished()) {
            self.stored = writer.join().expect("a panic ends the process")?;
        }
        let is_idle = self.writer.is_none() && now >= self.retry_at;
        if is_idle && is_settled && wanted != self.stored.as_ref() {
            let (disk, name, wanted) = (Arc::clone(&self.disk), self.name, wanted.cloned());
            let write = move || store(&*disk, name, wanted.as_ref()).map(|()| wanted);
            self.writer = Some(threads::spawn("kvorum-evidence", write)?);
        }
        Ok(())
    }

    fn finish(&mut self) {
        if let Some(Ok(Ok(stored))) = self.writer.take().map(JoinHandle::join) {
            self.stored = stored;
        }
    }
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    let checked =
        bytes.split_first_chunk().filter(|it| *it.0 == crc32fast::hash(it.1).to_le_bytes());
    checked.and_then(|(_, message)| M::decode(message).ok())
}

fn store(disk: &dyn Disk, name: &str, message: Option<&impl Message>) -> io::Result<()> {
    let Some(message) = message.map(Message::encode_to_vec) else {
        return disk
            .remove(name)
            .or_else(|it| (it.kind() == ErrorKind::NotFound).then_some(()).ok_or(it));
    };
    let bytes = [&crc32fast::hash(&message).to_le_bytes(), &message[..]].concat();
    disk.replace_file(&format!("{name}.tmp"), name, &bytes)
}
