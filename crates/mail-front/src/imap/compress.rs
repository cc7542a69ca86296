//! COMPRESS=DEFLATE (RFC 4978).
//!
//! Input is expanded only as far as it is read, so the limits of lines and literals apply to the expanded bytes,
//! and a stream that expands a thousandfold needs no more memory than any other.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Compressed bytes that are read, and room that is made for them, at a time.
const PIECE_BYTES: usize = 8 << 10;
/// Bytes that are compressed before the client has to take the result.
const WRITE_BYTES: usize = 64 << 10;

pub struct Deflated<S> {
    inner: S,
    inflater: Decompress,
    /// Received and not expanded yet.
    input: BytesMut,
    deflater: Compress,
    /// Compressed and not sent yet.
    output: Vec<u8>,
    /// The deflater may be holding bytes back.
    needs_sync: bool,
}

impl<S> Deflated<S> {
    /// `input` is what has already arrived behind the command.
    pub fn new(inner: S, input: BytesMut) -> Self {
        Self {
            inner,
            inflater: Decompress::new(false),
            input,
            // A gateway compresses for many clients, so speed counts for more than the last bytes.
            deflater: Compress::new(Compression::new(3), false),
            output: Vec::new(),
            needs_sync: false,
        }
    }

    /// Runs the deflater until it has taken all of `bytes` and has nothing more to give.
    fn deflate(&mut self, mut bytes: &[u8], mut flush: FlushCompress) -> io::Result<()> {
        loop {
            self.output.reserve(PIECE_BYTES);
            let (taken, given) = (self.deflater.total_in(), self.output.len());
            self.deflater.compress_vec(bytes, &mut self.output, flush)?;
            bytes = &bytes[(self.deflater.total_in() - taken) as usize..];
            if bytes.is_empty() && self.output.len() == given {
                return Ok(());
            }
            flush = FlushCompress::None;
        }
    }
}

impl<S: AsyncWrite + Unpin> Deflated<S> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.inner).poll_write(context, &self.output))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                written => drop(self.output.drain(..written)),
            }
        }
        // Most connections wait most of the time.
        self.output = Vec::new();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Deflated<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // One packet can expand to enough commands to keep a thread from other sessions.
        let progress = ready!(tokio::task::coop::poll_proceed(context));
        while buffer.remaining() > 0 {
            let (taken, given) = (this.inflater.total_in(), this.inflater.total_out());
            let room = buffer.initialize_unfilled_to(buffer.remaining().min(WRITE_BYTES));
            let status = this.inflater.decompress(&this.input, room, FlushDecompress::None);
            let status = status.map_err(|_| {
                io::Error::new(ErrorKind::InvalidData, "the compressed stream is not valid DEFLATE")
            })?;
            let taken = (this.inflater.total_in() - taken) as usize;
            let given = (this.inflater.total_out() - given) as usize;
            this.input.advance(taken);
            buffer.advance(given);
            if given > 0 || status == Status::StreamEnd {
                break;
            }
            if taken == 0 {
                let mut piece = [0; PIECE_BYTES];
                let mut piece = ReadBuf::new(&mut piece);
                ready!(Pin::new(&mut this.inner).poll_read(context, &mut piece))?;
                if piece.filled().is_empty() {
                    break;
                }
                this.input.extend_from_slice(piece.filled());
            }
        }
        progress.made_progress();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Deflated<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let (this, bytes) = (self.get_mut(), &bytes[..bytes.len().min(WRITE_BYTES)]);
        ready!(this.poll_send(context))?;
        this.deflate(bytes, FlushCompress::None)?;
        this.needs_sync = true;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if std::mem::take(&mut this.needs_sync) {
            // With less room than its buffers hold, a deflater can return in the middle of a flush.
            this.output.reserve(2 * WRITE_BYTES);
            this.deflate(&[], FlushCompress::Sync)?;
        }
        ready!(this.poll_send(context))?;
        Pin::new(&mut this.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(context))?;
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// RFC 4978 4: after a flush the other side has everything, whether or not it could be compressed.
    #[tokio::test]
    async fn each_flush_reaches_the_other_side() {
        let (near, far) = tokio::io::duplex(1_000);
        let mut near = Deflated::new(near, BytesMut::new());
        let mut far = Deflated::new(far, BytesMut::new());
        let mut noise = vec![0; 300_000];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        for sent in [&b"a NOOP\r\n"[..], &noise, &[b'x'; 200_000], &noise[..65_535], b"!"] {
            let mut received = vec![0; sent.len()];
            let send = async { near.write_all(sent).await.and(near.flush().await) };
            tokio::try_join!(send, far.read_exact(&mut received)).unwrap();
            assert!(received == sent);
        }
    }

    mod fuzz {
        use super::*;

        #[test]
        fn any_bytes_are_expanded_or_refused() {
            let mut sample = Deflated::new(io::Cursor::new(Vec::new()), BytesMut::new());
            sample.deflate(&b"a NOOP\r\nb LOGOUT\r\n".repeat(9), FlushCompress::Sync).unwrap();
            let words: [&[u8]; 2] = [b"\0\0\0\xff\xff", b"\x03\0"];
            let samples = vec![std::mem::take(&mut sample.output)];
            let target = fuzzing::Target { name: "deflate", samples, words: &words, longest: 100 };
            fuzzing::run(target, |bytes| {
                // Making a deflater for each input would take most of the time.
                sample.inflater.reset(false);
                (sample.inner, sample.input) = (io::Cursor::new(bytes.to_vec()), BytesMut::new());
                let read = sample.read_to_end(&mut Vec::new()).now_or_never().expect("never waits");
                read.map_or(0, |length| 1 + length as u64 % 64)
            });
        }
    }
}
