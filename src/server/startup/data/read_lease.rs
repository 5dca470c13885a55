//! Keeps the promise of a read lease across a restart that lowers or removes `--read-lease-ms`.
//!
//! The core is bound for its own setting after a start. A file has the setting of the previous
//! process, which may have promised more.

use std::io;
use std::time::Duration;

use kvorum_config::READ_LEASE_MAX;
use kvorum_storage::disk::Disk;

/// The file, which holds milliseconds. Other contents stand for the longest lease.
const NAME: &str = "read-lease";

/// Waits until a longer promise of the previous process has ended, and records the setting.
///
/// # Errors
/// An I/O operation fails.
pub fn record(disk: &dyn Disk, setting: Option<Duration>) -> io::Result<()> {
    let parse = |text: &[u8]| str::from_utf8(text).ok()?.parse().ok().map(Duration::from_millis);
    let former = match disk.read(NAME) {
        Ok(text) => Some(parse(&text).map_or(READ_LEASE_MAX, |it| it.min(READ_LEASE_MAX))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    if former == setting {
        return Ok(());
    }
    if let Some(former) = former.filter(|_| former > setting) {
        log::info!("waiting {} ms for the end of an earlier read lease", former.as_millis());
        std::thread::sleep(former);
    }
    let Some(setting) = setting else { return disk.remove(NAME) };
    let write = |text: &str| disk.replace_file("read-lease.tmp", NAME, text.as_bytes());
    // A full disk still takes an empty file.
    write(&setting.as_millis().to_string()).or_else(|_| write(""))
}
