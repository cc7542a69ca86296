//! Decompression. Every decoder here reports a truncated or corrupt file as an error, never as its
//! end.

use std::io::{self, BufRead, Read};

use bzip2::bufread::MultiBzDecoder;
use flate2::bufread::MultiGzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// Dovecot's own container for LZ4 (`src/lib-compression/iostream-lz4.h`): this signature, the size
/// of the largest block, and then blocks that each start with their compressed size.
const DOVECOT_LZ4: &[u8] = b"Dovecot-LZ4\x0d\x2a\x9b\xc5";
/// The largest block that Dovecot itself reads.
const DOVECOT_BLOCK_MAX: usize = 1 << 20;
/// Four times what `xz -9` needs.
const XZ_MEMORY_KIB: u32 = 256 << 10;

type Input = Box<dyn BufRead + Send>;
type Decoder = fn(Input) -> Box<dyn Read + Send>;

/// The decoder for a file that starts with these bytes, if it is compressed.
pub(crate) fn decoder(head: &[u8]) -> Option<Decoder> {
    Some(match head {
        [0x1f, 0x8b, ..] => |input| Box::new(MultiGzDecoder::new(input)),
        [b'B', b'Z', b'h', b'1'..=b'9', 0x31 | 0x17, ..] => {
            |input| Box::new(MultiBzDecoder::new(input))
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => {
            |input| Box::new(XzReader::new_mem_limit(input, true, XZ_MEMORY_KIB))
        }
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            |input| Box::new(Zstd { input, frame: None })
        }
        [0x04, 0x22, 0x4d, 0x18, ..] => {
            |input| Box::new(Lz4(lz4_flex::frame::FrameDecoder::new(Endless(input))))
        }
        _ if head.starts_with(DOVECOT_LZ4) => {
            |input| Box::new(DovecotLz4 { input, block_max: None, block: io::Cursor::default() })
        }
        _ => return None,
    })
}

fn corrupt(why: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("the compressed file is truncated or corrupt ({why})"))
}

/// Any number of frames (RFC 8878 3.1). The library reads one, and leaves its checksum to us.
struct Zstd {
    input: Input,
    frame: Option<FrameDecoder>,
}

impl Zstd {
    /// Starts the next frame, or passes over it if it is skippable.
    fn start(&mut self) -> io::Result<()> {
        let mut magic = [0; 4];
        self.input.read_exact(&mut magic)?;
        if let [0x50..=0x5f, 0x2a, 0x4d, 0x18] = magic {
            self.input.read_exact(&mut magic)?;
            let bytes = u64::from(u32::from_le_bytes(magic));
            let passed = io::copy(&mut self.input.by_ref().take(bytes), &mut io::sink())?;
            return if passed < bytes { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) };
        }
        let mut frame = FrameDecoder::new();
        frame.init(magic.as_slice().chain(&mut self.input)).map_err(corrupt)?;
        self.frame = Some(frame);
        Ok(())
    }
}

impl Read for Zstd {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let Some(frame) = &mut self.frame else {
                if self.input.fill_buf()?.is_empty() {
                    return Ok(0);
                }
                self.start()?;
                continue;
            };
            if frame.can_collect() > 0 {
                return frame.read(into);
            }
            if !frame.is_finished() {
                let one = BlockDecodingStrategy::UptoBlocks(1);
                frame
                    .decode_blocks(&mut self.input, one)
                    .map_err(|_| corrupt("a block cannot be decoded"))?;
                continue;
            }
            let told = frame.get_checksum_from_data();
            if told.is_some() && told != frame.get_calculated_checksum() {
                return Err(corrupt("its checksum is wrong"));
            }
            self.frame = None;
        }
    }
}

/// Any number of standard LZ4 frames.
struct Lz4(lz4_flex::frame::FrameDecoder<Endless>);

/// The library takes the end of its input between two blocks for the end of the frame.
struct Endless(Input);

impl Read for Endless {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self.0.read(into)? {
            0 if !into.is_empty() => Err(corrupt("it ends inside a frame")),
            bytes => Ok(bytes),
        }
    }
}

impl Read for Lz4 {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let bytes = self.0.read(into)?;
            if bytes > 0 || into.is_empty() || self.0.get_mut().0.fill_buf()?.is_empty() {
                return Ok(bytes);
            }
        }
    }
}

/// This format has no end mark. The size in the name of a Maildir file reveals missing blocks.
struct DovecotLz4 {
    input: Input,
    /// Known once the header has been read.
    block_max: Option<usize>,
    block: io::Cursor<Vec<u8>>,
}

impl DovecotLz4 {
    fn size(&mut self, most: usize) -> io::Result<usize> {
        let mut size = [0; 4];
        self.input.read_exact(&mut size)?;
        let size = u32::from_be_bytes(size) as usize;
        if size > most { Err(corrupt("a block is too large")) } else { Ok(size) }
    }
}

impl Read for DovecotLz4 {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let block_max = match self.block_max {
            Some(bytes) => bytes,
            None => {
                self.input.read_exact(&mut [0; DOVECOT_LZ4.len()])?;
                self.size(DOVECOT_BLOCK_MAX)?
            }
        };
        self.block_max = Some(block_max);
        while self.block.fill_buf()?.is_empty() && !self.input.fill_buf()?.is_empty() {
            let mut packed = vec![0; self.size(2 * DOVECOT_BLOCK_MAX)?];
            self.input.read_exact(&mut packed)?;
            let mut block = vec![0; block_max];
            let bytes = lz4_flex::block::decompress_into(&packed, &mut block).map_err(corrupt)?;
            block.truncate(bytes);
            self.block = io::Cursor::new(block);
        }
        self.block.read(into)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::Write as _;

    use super::*;

    const TEXT: &[u8] = b"Subject: a\n\nb\n";
    /// `TEXT`, as the programs `xz` and `zstd` compress it.
    const XZ: &[u8] = b"\xfd7zXZ\0\0\x04\xe6\xd6\xb4F\x02\0\x21\x01\x16\0\0\0t\x2f\xe5\xa3\x01\0\
        \x0dSubject:\x20a\x0a\x0ab\x0a\0\0\0\xfbcO\x0f\x9b\x04aD\0\x01\x26\x0e\x08\
        \x1b\xe0\x04\x1f\xb6\xf3\x7d\x01\0\0\0\0\x04YZ";
    const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd\x04Xq\0\0Subject:\x20a\x0a\x0ab\x0a\x26\xa0\xcf\xf3";

    pub(crate) fn dovecot_lz4(blocks: &[&[u8]]) -> Vec<u8> {
        let mut file = [DOVECOT_LZ4, &65_536_u32.to_be_bytes()].concat();
        for block in blocks {
            let packed = lz4_flex::block::compress(block);
            file.extend((packed.len() as u32).to_be_bytes());
            file.extend(packed);
        }
        file
    }

    fn lz4() -> Vec<u8> {
        let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
        encoder.write_all(TEXT).expect("compressed");
        encoder.finish().expect("compressed")
    }

    fn decoded(file: &[u8]) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        let decoder = decoder(file).expect("a known format");
        decoder(Box::new(io::Cursor::new(file.to_vec()))).read_to_end(&mut text)?;
        Ok(text)
    }

    #[test]
    fn every_frame_of_a_file_is_decoded() {
        let skippable = b"\x50\x2a\x4d\x18\x02\0\0\0ab";
        for file in [
            XZ.repeat(2),
            [skippable, ZSTD, skippable, ZSTD].concat(),
            lz4().repeat(2),
            dovecot_lz4(&[TEXT, TEXT]),
        ] {
            assert_eq!(decoded(&file).expect("decoded"), TEXT.repeat(2), "{}", file.escape_ascii());
        }
    }

    #[test]
    fn a_file_that_is_cut_at_any_byte_is_an_error() {
        let header = DOVECOT_LZ4.len() + 4;
        for (file, first) in
            [(XZ.to_vec(), 6), (ZSTD.to_vec(), 4), (lz4(), 4), (dovecot_lz4(&[TEXT]), header + 1)]
        {
            for end in first..file.len() {
                assert!(decoded(&file[..end]).is_err(), "{end} of {}", file.escape_ascii());
            }
        }
    }

    #[test]
    fn a_changed_byte_fails_the_checksum() {
        for file in [XZ, ZSTD] {
            let mut file = file.to_vec();
            let at = memchr::memmem::find(&file, b"Subject").expect("short text is not compressed");
            file[at] ^= 1;
            assert!(decoded(&file).is_err(), "{}", file.escape_ascii());
        }
    }
}
