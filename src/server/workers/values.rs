//! Opens the value files, and restarts the process if one is damaged.

use std::os::unix::process::CommandExt as _;
use std::process::{self, Command};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{env, io};

use kvorum_state::store::tier::Tiering;
use kvorum_values::{Damage, Directory, Host, Sizes, ValueFiles};
use mio::Waker;

use crate::config::Settings;
use crate::stats::histogram::SharedHistogram;

/// The directory of the value files within the data directory.
const DIRECTORY: &str = "values";

/// The most value files that are open, with several terabytes of data.
pub const DESCRIPTORS: u64 = 1024;

/// The settings of `--spill-everything`, with which few values stay in unwritten blocks.
const TEST_SIZES: Sizes = Sizes { block_bytes: 4 << 10, segment_bytes_min: 1 << 20 };
const TEST_RESIDENT_MAX: usize = 1 << 30;

/// Connects the value files to the reactor.
#[derive(Debug, Default)]
pub struct ValueHost {
    /// Set once the reactor exists.
    pub waker: OnceLock<Arc<Waker>>,
    /// The latencies of cold reads, including their wait for a reader thread.
    pub read_times: SharedHistogram,
    /// Whether a machine restarts this process when it exits.
    is_supervised: bool,
}

impl ValueHost {
    pub fn new(settings: &Settings) -> Arc<ValueHost> {
        Arc::new(ValueHost { is_supervised: settings.supervised.is_some(), ..ValueHost::default() })
    }

    /// Deletes the files of the last run, and starts new ones if the settings ask for them. The
    /// data directory must be locked.
    pub fn open(self: &Arc<Self>, settings: &Settings) -> io::Result<Option<Tiering>> {
        let directory = Directory::clear(&settings.base.data.join(DIRECTORY))?;
        let Settings { resident_max, spills_everything, .. } = *settings;
        let Some(resident_max) = resident_max.or(spills_everything.then_some(TEST_RESIDENT_MAX))
        else {
            return Ok(None);
        };
        let sizes = if spills_everything { TEST_SIZES } else { Sizes::default() };
        let files = Arc::new(ValueFiles::new(Box::new(directory), self.clone(), sizes));
        files.start()?;
        Ok(Some(Tiering { files, resident_max, spills_everything }))
    }
}

impl Host for ValueHost {
    fn wake(&self) {
        if let Some(Err(error)) = self.waker.get().map(|waker| waker.wake()) {
            log::error!("cannot wake the reactor: {error}");
        }
    }

    fn on_read(&self, took: Duration) {
        self.read_times.add(took);
    }

    /// Starts the program again in this process, unless the damage has occurred during startup.
    fn abort(&self, damage: &Damage) -> ! {
        let restarts = self.waker.get().is_some() && !self.is_supervised;
        log::error!("{damage}; {}", if restarts { "restarting" } else { "exiting" });
        crate::logging::finish();
        if restarts {
            let mut words = env::args_os();
            // The link also works after an upgrade has replaced the file, but renames the process.
            let program =
                env::current_exe().ok().filter(|it| it.exists()).unwrap_or("/proc/self/exe".into());
            let error =
                Command::new(program).arg0(words.next().unwrap_or_default()).args(words).exec();
            eprintln!("kvorum: cannot restart: {error}");
        }
        process::exit(1)
    }
}
