//! A read-only [`Disk`] on which every name refers to one download or pipe.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use super::{Contents, Disk, DiskFile, ReadFile};

/// A file that is not in a directory.
#[derive(Clone)]
pub struct SingleFile {
    /// The origin, for messages.
    label: PathBuf,
    bytes: u64,
    source: Arc<Source>,
}

enum Source {
    Unlinked(File),
    Stream(Mutex<Stream>),
}

struct Stream {
    reader: Box<dyn Read + Send>,
    /// The bytes from the offset of the last read on, and that offset.
    window: Vec<u8>,
    start: u64,
}

impl SingleFile {
    /// Takes a temporary file that has no name and no other descriptor.
    #[must_use]
    pub fn of_unlinked(label: PathBuf, bytes: u64, file: File) -> SingleFile {
        SingleFile { label, bytes, source: Arc::new(Source::Unlinked(file)) }
    }

    /// Takes a stream of this length. No read may start before the previous one.
    pub fn of_stream(label: PathBuf, bytes: u64, reader: impl Read + Send + 'static) -> SingleFile {
        let stream = Stream { reader: Box::new(reader), window: Vec::new(), start: 0 };
        SingleFile { label, bytes, source: Arc::new(Source::Stream(stream.into())) }
    }
}

impl Stream {
    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let passed = offset.checked_sub(self.start).ok_or(ErrorKind::NotSeekable)?;
        let held = self.window.len().min(usize::try_from(passed).unwrap_or(usize::MAX));
        self.window.drain(..held);
        self.start = offset;
        io::copy(&mut (&mut self.reader).take(passed - held as u64), &mut io::sink())?;
        let missing = bytes.len().saturating_sub(self.window.len());
        (&mut self.reader).take(missing as u64).read_to_end(&mut self.window)?;
        let count = bytes.len().min(self.window.len());
        bytes[..count].copy_from_slice(&self.window[..count]);
        Ok(count)
    }
}

impl ReadFile for SingleFile {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let count = bytes.len().min(left);
        match &*self.source {
            Source::Unlinked(file) => {
                file.read_exact_at(&mut bytes[..count], offset).map(|()| count)
            }
            Source::Stream(stream) => {
                let mut stream = stream.lock().unwrap_or_else(PoisonError::into_inner);
                stream.read_at(offset, &mut bytes[..count])
            }
        }
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.bytes)
    }
}

impl Disk for SingleFile {
    fn path(&self, _: &str) -> PathBuf {
        self.label.clone()
    }

    fn read(&self, _: &str) -> io::Result<Contents> {
        match &*self.source {
            Source::Unlinked(file) => Contents::map(file),
            Source::Stream(_) => unsupported(),
        }
    }

    fn open_to_read(&self, _: &str) -> io::Result<Box<dyn ReadFile>> {
        Ok(Box::new(self.clone()))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        unsupported()
    }

    fn write_file(&self, _: &str, _: &[u8]) -> io::Result<()> {
        unsupported()
    }

    fn create_zeroed(&self, _: &str, _: u64) -> io::Result<Box<dyn DiskFile>> {
        unsupported()
    }

    fn open(&self, _: &str) -> io::Result<Box<dyn DiskFile>> {
        unsupported()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        unsupported()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        unsupported()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        unsupported()
    }

    fn sync_dir(&self) -> io::Result<()> {
        unsupported()
    }
}

fn unsupported<T>() -> io::Result<T> {
    Err(ErrorKind::Unsupported.into())
}
