//! One end of a connection whose bytes travel in a call of `RelayService`.

use std::future::ready;
use std::pin::pin;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use tokio::io::{AsyncWriteExt as _, DuplexStream, WriteHalf};
use tokio_util::codec::{BytesCodec, FramedRead};
use tonic::Status;

const BUFFER_BYTES: usize = 256 << 10;

/// Takes the bytes that arrive for a connection.
pub struct Inlet(WriteHalf<DuplexStream>);

/// Returns a connection, the bytes that are written to it, and the way in for those that it reads.
pub fn connection() -> (DuplexStream, impl Stream<Item = Bytes> + Send + 'static, Inlet) {
    let (connection, far) = tokio::io::duplex(BUFFER_BYTES);
    let (reader, writer) = tokio::io::split(far);
    let written = FramedRead::new(reader, BytesCodec::new());
    (connection, written.filter_map(|data| ready(data.ok().map(Bytes::from))), Inlet(writer))
}

impl Inlet {
    /// Passes bytes on until either side ends, and then closes the connection.
    pub async fn feed(mut self, arriving: impl Stream<Item = Result<Bytes, Status>>) {
        let mut arriving = pin!(arriving);
        while let Some(Ok(data)) = arriving.next().await
            && self.0.write_all(&data).await.is_ok()
        {}
        drop(self.0.shutdown().await);
    }
}
