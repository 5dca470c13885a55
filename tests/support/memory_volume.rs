//! Value files in memory, with fault injection. They have no threads, so a test delays a job by
//! not running it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvorum_core::state::store::Store;
use kvorum_core::state::store::tier::{self, Tier, Tiering};
use kvorum_storage::disk::{AlignedBuffer, Disk};
use kvorum_values::{
    ALIGNMENT, Damage, FREE_SPACE, Host, SegmentFile, Sizes, ValueFiles, Volume, link_name,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Writes fail.
    Full,
    /// Reads fail.
    Unreadable,
    /// Reads return a wrong bit.
    FlippedBit,
}

/// The volume and the host of one set of value files. Clones share their contents.
#[derive(Clone, Default)]
pub struct MemoryVolume(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    files: BTreeMap<u32, Vec<u8>>,
    fault: Option<Fault>,
    is_woken: bool,
    unprotected_writes: usize,
    /// The data directory, in which a link is a copy of its file.
    disk: Option<Arc<dyn Disk>>,
    /// The last salt.
    entropy: u64,
}

impl MemoryVolume {
    /// Returns a volume whose files can have links on a disk.
    pub fn beside(disk: Arc<dyn Disk>) -> MemoryVolume {
        MemoryVolume(Arc::new(Contents { disk: Some(disk), ..Contents::default() }.into()))
    }

    /// Makes its salts differ from those of a volume with another seed.
    pub fn seeded(self, seed: u32) -> MemoryVolume {
        self.contents().entropy = u64::from(seed) << 32;
        self
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.contents().disk.clone().expect("the volume has links")
    }

    /// Returns the settings of a node with `--resident-max`.
    pub fn tiering(&self, resident_max: usize, sizes: Sizes) -> Tiering {
        let files = ValueFiles::new(Box::new(self.clone()), Arc::new(self.clone()), sizes);
        Tiering { files: Arc::new(files), resident_max, spills_everything: false }
    }

    /// Returns settings that spill all values, with so small files that a few values cause
    /// compactions.
    pub fn spilling_everything(&self) -> Tiering {
        let sizes = Sizes { block_bytes: 64, segment_bytes_min: 2 * ALIGNMENT };
        Tiering { spills_everything: true, ..self.tiering(16 << 20, sizes) }
    }

    pub fn set_fault(&self, fault: Option<Fault>) {
        self.contents().fault = fault;
    }

    /// Returns the number of writes during which another file could have claimed the free space.
    pub fn unprotected_writes(&self) -> usize {
        self.contents().unprotected_writes
    }

    /// Returns the size of all files.
    pub fn bytes(&self) -> usize {
        self.contents().files.values().map(Vec::len).sum()
    }

    /// Returns whether a job has requested a turn since the last call.
    pub fn take_wake_up(&self) -> bool {
        std::mem::take(&mut self.contents().is_woken)
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Host for MemoryVolume {
    fn wake(&self) {
        self.contents().is_woken = true;
    }

    fn abort(&self, damage: &Damage) -> ! {
        panic!("{damage}")
    }
}

impl Volume for MemoryVolume {
    fn segment(&self, number: u32, capacity: usize) -> Box<dyn SegmentFile> {
        Box::new(File { volume: self.clone(), number, capacity })
    }

    fn entropy(&self) -> u64 {
        let mut contents = self.contents();
        contents.entropy += 2;
        contents.entropy
    }

    fn can_link(&self) -> bool {
        self.contents().disk.is_some()
    }

    fn open_link(&self, number: u32) -> io::Result<(Box<dyn SegmentFile>, usize)> {
        let bytes = self.disk().read(&link_name(number))?.to_vec();
        let capacity = bytes.len();
        self.contents().files.insert(number, bytes);
        Ok((self.segment(number, capacity), capacity))
    }
}

struct File {
    volume: MemoryVolume,
    number: u32,
    capacity: usize,
}

impl SegmentFile for File {
    fn path(&self) -> PathBuf {
        format!("{}.values", self.number).into()
    }

    fn write(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let mut contents = self.volume.contents();
        contents.unprotected_writes += usize::from(!FREE_SPACE.is_locked());
        if contents.fault == Some(Fault::Full) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = contents.files.entry(self.number).or_default();
        assert_eq!(offset, file.len().next_multiple_of(ALIGNMENT), "writes are sequential");
        assert!(offset + bytes.len() <= self.capacity, "the file exceeds its capacity");
        file.extend_from_slice(&[0; ALIGNMENT][..offset - file.len()]);
        file.extend_from_slice(bytes);
        Ok(())
    }

    fn read(&self, offset: usize, len: usize, take: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        let contents = self.volume.contents();
        let mut bytes = contents.files[&self.number][offset..][..len].to_vec();
        match contents.fault {
            Some(Fault::Unreadable) => return Err(io::Error::other("injected error")),
            Some(Fault::FlippedBit) => bytes[0] ^= 1,
            Some(Fault::Full) | None => {}
        }
        take(&bytes);
        Ok(())
    }

    fn link(&self) -> io::Result<()> {
        let (disk, name) = (self.volume.disk(), link_name(self.number));
        let file = disk.open(&name).or_else(|_| disk.create_zeroed(&name, 0))?;
        let copied = usize::try_from(disk.open_to_read(&name)?.bytes()?).unwrap();
        let mut rest = AlignedBuffer::new();
        let (contents, from) = (self.volume.contents(), copied / ALIGNMENT * ALIGNMENT);
        rest.extend_from_slice(contents.files[&self.number].get(from..).unwrap_or_default());
        rest.pad_to(ALIGNMENT);
        if rest.is_empty() { Ok(()) } else { file.write_at(from as u64, rest.as_slice()) }
    }

    fn sync(&self) -> io::Result<()> {
        self.link()?;
        self.volume.disk().open(&link_name(self.number))?.sync()
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.volume.contents().files.remove(&self.number);
    }
}

/// Does the tiering work of one turn, and runs its jobs. The next call takes their results.
pub fn spill(store: &mut Store) {
    tier::maintain(store, |_| Vec::new());
    if let Some(tier) = Tier::of(store) {
        while tier.files().run_job(0) || tier.files().write_block() {}
    }
}
