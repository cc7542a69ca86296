//! Submits writes to several files in one system call, through Linux's asynchronous IO.
//!
//! The disk then works on all of them at once, and the thread sleeps once instead of once for each. io_uring would do
//! the same, but container runtimes forbid it by default. Whatever the kernel does not accept is written by an ordinary
//! call, so the results do not depend on its support.

use std::io;
use std::os::fd::AsRawFd as _;
use std::ptr;

use super::{BLOCK, DiskFile};

/// The most writes that the kernel is given at a time.
pub const WRITES_MAX: usize = 128;

/// Whole blocks for a file that was opened with [`OpenMode::Direct`](super::OpenMode::Direct).
pub struct BlockWrite<'a> {
    /// No other write of the same call overlaps this one.
    pub file: &'a dyn DiskFile,
    /// The blocks.
    pub data: &'a [u8],
    /// Their position in the file.
    pub offset: u64,
}

/// One thread's queue in the kernel.
#[derive(Default)]
pub struct WriteQueue(State);

#[derive(Default)]
enum State {
    #[default]
    Unused,
    Ready(Context),
    Unavailable,
}

/// An `aio_context_t`.
struct Context(libc::c_ulong);

/// The kernel's `struct iocb`.
#[repr(C)]
#[derive(Default)]
struct ControlBlock {
    tag: u64,
    key_and_flags: u64,
    opcode: u16,
    priority: i16,
    descriptor: u32,
    buffer: u64,
    bytes: u64,
    offset: u64,
    unused: [u64; 2],
}

/// The kernel's `struct io_event`.
#[repr(C)]
#[derive(Default, Clone, Copy)]
struct Completion {
    tag: u64,
    control_block: u64,
    result: i64,
    unused: i64,
}

const IOCB_CMD_PWRITE: u16 = 1;

impl WriteQueue {
    /// Returns when every write has ended, with the result of each. They are not durable before a sync.
    pub fn write_all(&mut self, writes: &[BlockWrite<'_>]) -> Vec<io::Result<()>> {
        let mut written = Vec::from_iter(writes.iter().map(|_| Ok(0)));
        for (writes, written) in writes.chunks(WRITES_MAX).zip(written.chunks_mut(WRITES_MAX)) {
            self.submit(writes, written);
        }
        writes.iter().zip(written).map(|(write, bytes)| finish(write, bytes?)).collect()
    }

    /// Sets the number of bytes, or the error, of each write that the kernel has accepted.
    fn submit(&mut self, writes: &[BlockWrite<'_>], written: &mut [io::Result<usize>]) {
        let control_block = |(tag, write): (u64, &BlockWrite<'_>)| {
            Some(ControlBlock {
                tag,
                opcode: IOCB_CMD_PWRITE,
                descriptor: write.file.descriptor()?.as_raw_fd() as u32,
                buffer: write.data.as_ptr().expose_provenance() as u64,
                bytes: write.data.len() as u64,
                offset: write.offset,
                ..ControlBlock::default()
            })
        };
        let blocks = Vec::from_iter((0..).zip(writes).filter_map(control_block));
        if blocks.len() < 2 {
            return;
        }
        if matches!(self.0, State::Unused) {
            self.0 = Context::new().map_or_else(unavailable, State::Ready);
        }
        let State::Ready(context) = &self.0 else { return };
        // SAFETY: `writes` keeps the files and buffers alive until this function returns. By then every write has
        // completed, or the context has been dropped, which waits for them.
        match unsafe { context.run(&blocks) } {
            Ok(completions) => {
                for Completion { tag, result, .. } in completions {
                    let error = |_| io::Error::from_raw_os_error(-result as i32);
                    written[tag as usize] = usize::try_from(result).map_err(error);
                }
            }
            // All of them are written again, and report their own errors.
            Err(error) => self.0 = unavailable(error),
        }
    }
}

/// Writes what the kernel has not. After a short write, this finds out the reason.
fn finish(write: &BlockWrite<'_>, written: usize) -> io::Result<()> {
    match written - written % BLOCK {
        done if done == write.data.len() => Ok(()),
        done => write.file.write_at(&write.data[done..], write.offset + done as u64),
    }
}

fn unavailable(error: io::Error) -> State {
    tracing::warn!(
        %error,
        "asynchronous IO is not available; logs are written one after the other, which is safe but \
         slower with many databases"
    );
    State::Unavailable
}

fn count(result: libc::c_long) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

impl Context {
    fn new() -> io::Result<Self> {
        let mut id: libc::c_ulong = 0;
        // SAFETY: The kernel writes only to `id`.
        count(unsafe { libc::syscall(libc::SYS_io_setup, WRITES_MAX, &raw mut id) })?;
        Ok(Self(id))
    }

    /// Returns the completions of the writes that the kernel has accepted, which are the first ones.
    ///
    /// # Safety
    ///
    /// The buffers must stay valid until this returns, and after an error until the context is dropped.
    unsafe fn run(&self, blocks: &[ControlBlock]) -> io::Result<Vec<Completion>> {
        let pointers = Vec::from_iter(blocks.iter().map(ptr::from_ref));
        // SAFETY: The pointers are valid. The kernel sets `key_and_flags` to the zero that it already has.
        let accepted = unsafe {
            libc::syscall(libc::SYS_io_submit, self.0, pointers.len(), pointers.as_ptr())
        };
        let mut completions = vec![Completion::default(); count(accepted).unwrap_or(0)];
        let mut left = &mut completions[..];
        while !left.is_empty() {
            let (all, no_timeout) = (left.len(), ptr::null::<libc::timespec>());
            // SAFETY: `left` has room for `all` completions.
            let reaped = unsafe {
                let room = left.as_mut_ptr();
                libc::syscall(libc::SYS_io_getevents, self.0, all, all, room, no_timeout)
            };
            match count(reaped) {
                Ok(reaped) => left = &mut left[reaped..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(completions)
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: The context is not used again.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::{AlignedBuffer, Disk as _, OpenMode, RealDisk};

    fn blocks(byte: u8, count: usize) -> AlignedBuffer {
        let mut buffer = AlignedBuffer::new(count * BLOCK);
        buffer.push(&vec![byte; count * BLOCK]);
        buffer
    }

    #[test]
    fn a_write_that_fails_leaves_the_others_alone_with_and_without_the_kernel() {
        // The kernel rejects the first of these offsets when it is submitted, and the second when it is executed.
        for bad_offset in [u64::MAX - 4_095, 1 << 62] {
            for state in [State::Unused, State::Unavailable] {
                let folder = tempfile::tempdir().unwrap();
                let paths = Vec::from_iter((0..200).map(|it| folder.path().join(format!("{it}"))));
                paths.iter().for_each(|path| fs::write(path, []).unwrap());
                let open = |path: &std::path::PathBuf| RealDisk::new().open(path, OpenMode::Direct);
                let files = Vec::from_iter(paths.iter().map(|path| open(path).unwrap()));
                let data = Vec::from_iter((0..200).map(|it| blocks(it, 1 + usize::from(it % 3))));
                let mut writes = Vec::from_iter(files.iter().zip(&data).map(|(file, data)| {
                    BlockWrite { file: &**file, data: data.filled(), offset: 0 }
                }));
                writes[7].offset = bad_offset;
                for (at, result) in WriteQueue(state).write_all(&writes).into_iter().enumerate() {
                    let is_stored =
                        result.is_ok() && fs::read(&paths[at]).unwrap() == writes[at].data;
                    assert_eq!(is_stored, at != 7, "{at}: {result:?}");
                }
            }
        }
    }

    #[test]
    fn a_short_write_is_continued_at_its_last_whole_block() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let (file, data) =
            (RealDisk::new().open(path.path(), OpenMode::Direct).unwrap(), blocks(1, 3));
        finish(&BlockWrite { file: &*file, data: data.filled(), offset: 0 }, BLOCK + 512).unwrap();
        assert_eq!(fs::read(path.path()).unwrap(), [&[0; BLOCK][..], &[1; 2 * BLOCK]].concat());
    }
}
