//! Keeps a rebuilt state within `--resident-max`. The value files are unlinked at once, so that an
//! interrupted command leaves none behind.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::{io, process};

use kvorum_state::store::tier::Tiering;
use kvorum_values::{Damage, Host, SegmentFile, Sizes, ValueFiles, Volume};

use crate::Error;
use crate::downloads::Downloads;
use crate::output::warn;

/// The memory limit of a state, and the place of the values that exceed it.
#[derive(Clone)]
pub(crate) struct Spill {
    pub resident_max: Option<usize>,
    pub directory: PathBuf,
}

impl Spill {
    /// Returns the same directory, for downloads.
    pub fn downloads(&self) -> Downloads {
        Downloads(self.directory.clone())
    }

    /// Starts the value files of one state, if there is a limit.
    pub(super) fn start(&self) -> Result<Option<Tiering>, Error> {
        let Some(resident_max) = self.resident_max else { return Ok(None) };
        kvorum_server::allocator::save_memory();
        let files =
            ValueFiles::new(Box::new(self.clone()), Arc::new(self.clone()), Sizes::default());
        files.start().map_err(Error::system("start the threads of the value files"))?;
        Ok(Some(Tiering { files: Arc::new(files), resident_max, spills_everything: false }))
    }
}

impl Host for Spill {
    fn process_bytes(&self, purges: bool) -> usize {
        kvorum_server::allocator::anonymous_bytes(purges)
    }

    fn abort(&self, damage: &Damage) -> ! {
        warn(damage);
        process::exit(1)
    }
}

impl Volume for Spill {
    fn segment(&self, _: u32, _: usize) -> Box<dyn SegmentFile> {
        let path = self.directory.join(format!(".kvorum-{:016x}.values", rand::random::<u64>()));
        Box::new(UnlinkedFile { path, file: OnceLock::new() })
    }
}

struct UnlinkedFile {
    path: PathBuf,
    file: OnceLock<File>,
}

impl UnlinkedFile {
    fn file(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let file =
            File::options().read(true).write(true).create_new(true).mode(0o600).open(&self.path)?;
        fs::remove_file(&self.path)?;
        Ok(self.file.get_or_init(|| file))
    }
}

impl SegmentFile for UnlinkedFile {
    fn path(&self) -> PathBuf {
        self.path.clone()
    }

    /// Exits at an error, because the caller would retry forever.
    fn write(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        if let Err(error) = self.file().and_then(|file| file.write_all_at(bytes, offset as u64)) {
            warn(format_args!(
                "cannot write the temporary file {}: {error}; check the directory and its free \
                 space, or raise --resident-max",
                self.path.display()
            ));
            process::exit(1);
        }
        Ok(())
    }

    fn read(&self, offset: usize, len: usize, take: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        let mut bytes = vec![0; len];
        self.file()?.read_exact_at(&mut bytes, offset as u64).map(|()| take(&bytes))
    }
}
