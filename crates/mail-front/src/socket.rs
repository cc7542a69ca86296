//! Listening sockets. The permissions of a Unix socket decide who may connect.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use tokio::net::{UnixListener, UnixStream};

/// For the owner and the group.
const MODE: u32 = 0o660;

/// Replaces the socket of an earlier run, but nothing else.
pub async fn bind(path: &Path) -> anyhow::Result<UnixListener> {
    if exists(path)? {
        match UnixStream::connect(path).await {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path)?,
            Err(error) => return Err(error.into()),
            Ok(_) => anyhow::bail!("another process is listening on this socket"),
        }
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(MODE))?;
    Ok(listener)
}

/// Waits for the next client, also through a shortage of files.
pub async fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => tracing::warn!(%error, "cannot accept a connection"),
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Fails if there is a file of another kind.
pub fn exists(path: &Path) -> anyhow::Result<bool> {
    let Ok(metadata) = path.symlink_metadata() else { return Ok(false) };
    ensure!(metadata.file_type().is_socket(), "the file exists and is not a socket");
    Ok(true)
}

/// Listens with the longest queue that the kernel allows. A connection that overflows the queue can look established
/// to its client, which would then wait for the greeting for ever.
pub async fn bind_tcp(address: std::net::SocketAddr) -> std::io::Result<tokio::net::TcpListener> {
    let listener = tokio::net::TcpListener::bind(address).await?;
    rustix::net::listen(&listener, i32::MAX)?;
    Ok(listener)
}
