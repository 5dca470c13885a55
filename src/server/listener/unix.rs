//! A listening Unix domain socket, and the life cycle of its file.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};

use super::BACKLOG;

/// A listening socket. Its file is removed when it is dropped.
#[derive(Debug)]
pub struct UnixSocket {
    socket: Socket,
    path: PathBuf,
    /// Identifies the file, which another process may replace.
    inode: u64,
}

impl UnixSocket {
    pub fn bind(path: &Path, mode: u32) -> io::Result<UnixSocket> {
        let address = SockAddr::unix(path)
            .map_err(|_| io::Error::other("the path has more than 107 bytes"))?;
        remove_stale(path, &address)?;
        let socket = new_socket()?;
        socket.bind(&address)?;
        let inode = fs::symlink_metadata(path)?.ino();
        let bound = UnixSocket { socket, path: path.to_owned(), inode };
        // No client can connect before listen(2), so the permissions apply to the first one.
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        bound.socket.listen(BACKLOG)?;
        Ok(bound)
    }

    /// Returns the next pending connection, in non-blocking mode.
    pub fn accept(&self) -> io::Result<Socket> {
        let (socket, _) = self.socket.accept()?;
        socket.set_nonblocking(true)?;
        Ok(socket)
    }
}

impl AsRawFd for UnixSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn new_socket() -> io::Result<Socket> {
    Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)
}

/// Removes a socket file on which no process listens. Any other file stays.
fn remove_stale(path: &Path, address: &SockAddr) -> io::Result<()> {
    let Ok(file) = fs::symlink_metadata(path) else { return Ok(()) };
    if !file.file_type().is_socket() {
        return Err(io::Error::new(
            ErrorKind::AlreadyExists,
            "the file exists and is not a socket",
        ));
    }
    match new_socket()?.connect(address) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        _ => Ok(()),
    }
}
