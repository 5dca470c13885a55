//! Keeps an outdated group suspended across restarts. The file `outdated` has the CRC-32 of the
//! [`Evidence`] in little-endian order, and that message.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use kvorum_core::conditions::Condition;
use kvorum_core::shards::Evidence;
use kvorum_core::{Instant, Node};
use kvorum_protocol::shards::Message as _;
use kvorum_storage::disk::Disk;

use crate::threads;

/// The name of the file.
pub const EVIDENCE_NAME: &str = "outdated";

/// The pause after a failed update.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The file, and the thread that updates it.
pub struct EvidenceFile {
    disk: Arc<dyn Disk>,
    stored: Option<Evidence>,
    /// Returns the new contents.
    writer: Option<JoinHandle<io::Result<Option<Evidence>>>>,
    retry_at: Instant,
}

impl EvidenceFile {
    /// Passes the stored evidence to a node that has not started.
    pub fn load(disk: &Arc<dyn Disk>, node: &mut Node) -> io::Result<EvidenceFile> {
        let advice = format!(
            "{} records that the store has gone on without this data; delete it only if all groups \
             were set back together",
            disk.path(EVIDENCE_NAME).display()
        );
        let stored = match disk.read(EVIDENCE_NAME).and_then(|bytes| decode(&bytes)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(io::Error::other(format!("{error}: {advice}"))),
            Ok(evidence) => Some(evidence),
        };
        stored.iter().for_each(|evidence| node.answers().restore_evidence(evidence.clone()));
        node.evidence().inspect(|_| log::warn!("{advice}"));
        let (disk, retry_at) = (Arc::clone(disk), Instant::default());
        Ok(EvidenceFile { disk, stored, writer: None, retry_at })
    }

    /// Starts to write or delete the file if it differs from the node's state.
    pub fn follow(&mut self, now: Instant, node: &Node) {
        if let Err(error) = self.update(now, node) {
            self.retry_at = now.after(RETRY_DELAY);
            log::error!(
                "cannot update {}: {error}; check --data",
                self.disk.path(EVIDENCE_NAME).display()
            );
        }
    }

    fn update(&mut self, now: Instant, node: &Node) -> io::Result<()> {
        if let Some(writer) = self.writer.take_if(|writer| writer.is_finished()) {
            self.stored = writer.join().expect("a panic ends the process")?;
        }
        let (wanted, raft) = (node.evidence(), node.raft());
        let is_settled = match wanted {
            // A follower is briefly outdated whenever it catches up.
            Some(_) => node.is_ready() || raft.health().conditions().has(Condition::Outdated),
            // The log that is not applied yet may have the record that the evidence refers to.
            None => raft.state_age().is_some(),
        };
        let is_idle = self.writer.is_none() && now >= self.retry_at;
        if is_idle && is_settled && wanted != self.stored.as_ref() {
            let (disk, wanted) = (Arc::clone(&self.disk), wanted.cloned());
            let write = move || store(&*disk, wanted.as_ref()).map(|()| wanted);
            self.writer = Some(threads::spawn("kvorum-evidence", write)?);
        }
        Ok(())
    }

    /// Waits for the update in progress.
    pub fn finish(&mut self) {
        _ = self.writer.take().map(JoinHandle::join);
    }
}

fn decode(bytes: &[u8]) -> io::Result<Evidence> {
    let checked =
        bytes.split_first_chunk().filter(|it| *it.0 == crc32fast::hash(it.1).to_le_bytes());
    let evidence = checked.and_then(|(_, message)| Evidence::decode(message).ok());
    evidence.filter(Evidence::is_valid).ok_or_else(|| io::Error::other("a file is damaged"))
}

fn store(disk: &dyn Disk, evidence: Option<&Evidence>) -> io::Result<()> {
    let Some(message) = evidence.map(Evidence::encode_to_vec) else {
        return disk
            .remove(EVIDENCE_NAME)
            .or_else(|it| (it.kind() == ErrorKind::NotFound).then_some(()).ok_or(it));
    };
    let bytes = [&crc32fast::hash(&message).to_le_bytes(), &message[..]].concat();
    disk.replace_file("outdated.tmp", EVIDENCE_NAME, &bytes)
}
