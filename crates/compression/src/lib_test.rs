use super::*;

/// Bytes of which each has `bits` bits of entropy.
fn noise(length: usize, bits: u32) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> (64 - bits)) as u8
    };
    (0..length).map(|_| next()).collect()
}

/// The range, and how many stored bytes were read for it.
fn ranged(stored: &Bytes, plain: usize, range: Range<usize>) -> (Result<Bytes, FrameError>, usize) {
    let mut read = 0;
    let expanded = expand(Lengths { plain, stored: stored.len() }, range, |range| {
        read += range.len();
        Ok(stored.slice(range))
    });
    (expanded, read)
}

#[test]
fn every_range_around_a_border_is_exact_with_compressed_and_verbatim_frames() {
    let (first, second) = (FIRST_FRAME_BYTES, FIRST_FRAME_BYTES + FRAME_BYTES);
    let whole = [noise(first, 4), noise(FRAME_BYTES, 8), noise(FRAME_BYTES + 1, 4)].concat();
    for length in [300, first - 1, first, first + 1, second, second + 1, whole.len()] {
        let plain = &whole[..length];
        let stored = compress(plain).expect("it shrinks");
        let points = [0, 1, first - 1, first, first + 1, second - 1, second, length - 1, length];
        for start in points {
            for end in points.into_iter().filter(|end| (start..=length).contains(end)) {
                let expanded = ranged(&stored, length, start..end).0;
                assert!(expanded.unwrap() == plain[start..end], "{start}..{end} of {length}");
            }
        }
    }
}

#[test]
fn a_range_reads_only_its_frames() {
    let plain = noise(4 << 20, 6);
    let stored = compress(&plain).expect("it shrinks");
    assert_eq!(ranged(&stored, plain.len(), 0..2_000).1, HEAD_BYTES);
    assert!(ranged(&stored, plain.len(), 3_000_000..3_001_000).1 <= HEAD_BYTES + FRAME_BYTES);
    assert_eq!(ranged(&stored, plain.len(), 0..plain.len()).1, stored.len());
}

#[test]
fn what_does_not_shrink_has_no_compressed_form() {
    for plain in [Vec::new(), b"x".to_vec(), noise(4_000, 8), noise(200_000, 8)] {
        assert_eq!(compress(&plain), None, "{} bytes", plain.len());
    }
}

/// Stored data stays readable: the frame was written by the `zstd` program.
#[test]
fn the_stored_form_is_fixed() {
    let frame = b"\x28\xb5\x2f\xfd\x20\x64\x45\x00\x00\x10\x61\x61\x01\x00\x3f\x01\x2c";
    let stored = [&[ZSTD][..], &(frame.len() as u32).to_le_bytes(), frame].concat();
    assert_eq!(expand_all(&stored.into(), 100).unwrap(), [b'a'; 100][..]);
}

#[test]
fn a_frame_that_expands_to_another_length_is_corrupt() {
    let stored = compress(&[b'a'; 1_000]).expect("it shrinks");
    assert_eq!(expand_all(&stored, 999), Err(FrameError::Frame(0)));
    assert_eq!(expand_all(&stored, 1_001), Err(FrameError::Frame(0)));

    let mut frame = vec![0; 4_000];
    let length = zstd_safe::compress(&mut frame[..], &vec![0; 16 << 20], LEVEL).unwrap();
    let oversized = [&[ZSTD][..], &(length as u32).to_le_bytes(), &frame[..length]].concat();
    assert_eq!(expand_all(&oversized.into(), 10_000), Err(FrameError::Frame(0)));
}

#[test]
fn a_wrong_codec_or_table_is_reported() {
    let stored = compress(&[b'a'; 1_000]).expect("it shrinks");
    let changed = |at: usize, byte| {
        let mut changed = stored.to_vec();
        changed[at] = byte;
        expand_all(&changed.into(), 1_000)
    };
    assert_eq!(changed(0, 2), Err(FrameError::UnknownCodec(2)));
    assert_eq!(changed(4, 0xff), Err(FrameError::Table));
    assert_eq!(expand_all(&stored.slice(..stored.len() - 1), 1_000), Err(FrameError::Table));
    assert_eq!(expand_all(&Bytes::new(), 1_000), Err(FrameError::Table));
}

mod fuzz {
    use super::*;

    /// An input is the plain length, a position, and the stored bytes.
    #[test]
    fn the_frame_reader() {
        let sample = |plain: &[u8]| {
            let length = (plain.len() as u32).to_le_bytes();
            [&length[..3], &[128], &compress(plain).unwrap()].concat()
        };
        let text = b"Subject: hello\r\n\r\nA line of text.\r\n".repeat(5_000);
        let samples = vec![sample(&text[..200]), sample(&text), sample(&noise(2_000, 5))];
        let words: &[&[u8]] = &[b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18", b"\x27\xb5\x2f\xfd"];
        let target = fuzzing::Target { name: "frames", samples, words, longest: 4_096 };
        fuzzing::run(target, |input| {
            let [a, b, c, position, stored @ ..] = input else { return 0 };
            let plain = u32::from_le_bytes([*a, *b, *c & 0x3f, 0]) as usize;
            let stored = Bytes::copy_from_slice(stored);
            let start = plain * usize::from(*position) / 256;
            let range = start..plain.min(start + 100);
            let part = ranged(&stored, plain, range.clone()).0;
            match expand_all(&stored, plain) {
                Ok(whole) => {
                    assert_eq!((whole.len(), part), (plain, Ok(whole.slice(range))));
                    1
                }
                Err(FrameError::UnknownCodec(_)) => 2,
                Err(FrameError::Table) => 3,
                Err(FrameError::Frame(frame)) => 4 + frame as u64,
            }
        });
    }
}
