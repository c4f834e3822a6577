//! The operator socket: a Unix socket that only the node's user and root can open.

use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;

use super::OperatorServer;
use super::connection::Connection;

/// Backlog of the socket.
const BACKLOG: i32 = 64;

/// Longest path a Unix socket can have.
const SOCKET_PATH_LEN_MAX: usize = 107;

/// The operator socket cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SocketError {
    /// The path is too long for a Unix socket.
    #[error("operator.socket: {} is longer than {SOCKET_PATH_LEN_MAX} bytes: choose a shorter path", .0.display())]
    PathTooLong(PathBuf),
    /// Another process is listening on the socket.
    #[error("operator.socket: {}: another process is listening on this socket: stop it, or choose another path", .0.display())]
    InUse(PathBuf),
    /// The path exists, but is not a socket.
    #[error("operator.socket: {} exists and is not a socket: remove it, or choose another path", .0.display())]
    NotASocket(PathBuf),
    /// A system call failed.
    #[error("operator.socket: {}: {source}", path.display())]
    Io {
        /// The path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

/// The bound operator socket; removed on drop.
#[derive(Debug)]
pub(crate) struct OperatorSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl OperatorSocket {
    /// Binds the socket, for its owner only. One that a dead process left behind is replaced.
    ///
    /// # Errors
    /// [`SocketError`].
    pub(crate) fn bind(path: &Path) -> Result<Self, SocketError> {
        let failed = |source| SocketError::Io { path: path.to_owned(), source };
        Self::check(path)?;
        clear_stale(path)?;
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            causeway_secret_file::create_private_dir(parent).map_err(failed)?;
        }
        let bind = || {
            let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
            socket.bind(&SockAddr::unix(path)?)?;
            // Setting the mode after `bind` is safe, because no client can connect before `listen`.
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
            socket.listen(BACKLOG)?;
            UnixListener::from_std(std::os::fd::OwnedFd::from(socket).into())
        };
        Ok(Self { listener: bind().map_err(failed)?, path: path.to_owned() })
    }

    /// Checks that a socket could be bound at `path`. A socket that is in use there now is not an error.
    ///
    /// # Errors
    /// [`SocketError`].
    pub(crate) fn check(path: &Path) -> Result<(), SocketError> {
        if path.as_os_str().len() > SOCKET_PATH_LEN_MAX {
            return Err(SocketError::PathTooLong(path.to_owned()));
        }
        match std::fs::symlink_metadata(path) {
            Ok(metadata) if !metadata.file_type().is_socket() => Err(SocketError::NotASocket(path.to_owned())),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Hands connections to the server until cancelled.
    pub(crate) async fn run(self, server: Arc<OperatorServer>, cancel: CancellationToken) {
        loop {
            let accepted = tokio::select! {
                () = cancel.cancelled() => return,
                accepted = self.listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => server.serve(Connection::local(stream)).await,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection on the operator socket");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }
}

impl Drop for OperatorSocket {
    fn drop(&mut self) {
        // A socket left behind is cleared by the next start.
        drop(std::fs::remove_file(&self.path));
    }
}

fn clear_stale(path: &Path) -> Result<(), SocketError> {
    let failed = |source| SocketError::Io { path: path.to_owned(), source };
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed(error)),
        Ok(_) => {}
    }
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(SocketError::InUse(path.to_owned()));
    }
    std::fs::remove_file(path).map_err(failed)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[tokio::test]
    async fn the_socket_is_private_replaces_a_stale_one_and_never_a_live_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("inner/operator.sock");
        let socket = OperatorSocket::bind(&path).unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
        assert!(matches!(OperatorSocket::bind(&path), Err(SocketError::InUse(_))));
        drop(socket);
        // Leave a stale socket, as a killed process does.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        OperatorSocket::bind(&path).unwrap();
    }
}
