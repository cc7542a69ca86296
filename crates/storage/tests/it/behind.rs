//! Writes that a thread executes after the call has returned.

use std::path::Path;
use std::sync::Arc;

use sim_disk::{SimDisk, SimDiskOptions};
use storage::disk::{AlignedBuffer, BLOCK, Disk, DiskFile, OpenMode, WriteBehind};

fn file(sim: &SimDisk) -> Arc<dyn DiskFile> {
    let path = Path::new("/file");
    sim.open(path, OpenMode::Create).expect("made");
    sim.sync_dir(Path::new("/")).expect("its name is durable");
    let behind = WriteBehind::new(Arc::new(sim.clone())).expect("a thread");
    behind.open(path, OpenMode::Stream).expect("opened")
}

fn block(byte: u8) -> AlignedBuffer {
    let mut block = AlignedBuffer::new(BLOCK);
    block.push(&[byte; BLOCK]);
    block
}

#[test]
fn what_was_written_is_read_and_durable_once_it_is_synced() {
    let sim = SimDisk::new(1, SimDiskOptions::default());
    let file = file(&sim);
    // More than wait at a time, and some of them over one another.
    for n in 0..20_u8 {
        let place = u64::from(n % 7) * BLOCK as u64;
        file.write_at(block(n).filled(), place).expect("taken");
    }
    let mut read = AlignedBuffer::new(BLOCK);
    file.read_at(read.blocks_mut(BLOCK), 5 * BLOCK as u64).expect("read");
    assert_eq!(read.filled(), [19; BLOCK]);
    assert_eq!(file.len().expect("a length"), 7 * BLOCK as u64);
    file.set_len(5 * BLOCK as u64).expect("cut");
    file.sync().expect("synced");
    sim.crash();
    let again = sim.open(Path::new("/file"), OpenMode::Read).expect("it is there");
    again.read_at(read.blocks_mut(BLOCK), 4 * BLOCK as u64).expect("read");
    assert_eq!(read.filled(), [18; BLOCK]);
    assert_eq!(again.len().expect("a length"), 5 * BLOCK as u64);
}

#[test]
fn a_long_write_lands_whole_and_where_it_should() {
    let sim = SimDisk::new(1, SimDiskOptions::default());
    let file = file(&sim);
    let bytes = 5 * BLOCK;
    let content: Vec<u8> = (0..bytes).map(|at| (at / 7 % 251) as u8).collect();
    let mut buffer = AlignedBuffer::new(bytes);
    buffer.push(&content);
    file.write_at(block(9).filled(), 0).expect("taken");
    file.write_buffer(buffer, BLOCK as u64).expect("taken");
    file.sync().expect("synced");
    sim.crash();
    let again = sim.open(Path::new("/file"), OpenMode::Read).expect("it is there");
    assert_eq!(again.len().expect("a length"), (BLOCK + bytes) as u64);
    let mut read = AlignedBuffer::new(BLOCK + bytes);
    again.read_at(read.blocks_mut(BLOCK + bytes), 0).expect("read");
    assert_eq!(read.filled()[..BLOCK], [9; BLOCK]);
    assert!(read.filled()[BLOCK..] == content);
}
