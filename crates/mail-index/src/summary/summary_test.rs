use alloc::collections::BTreeMap;
use alloc::vec;

use fuzzing::Dice;

use super::*;
use crate::file::{CHECKSUM_BYTES, FIRST_BLOCK, Fault, Header, Reader, Writer};

/// Run lengths, so that some blocks are compressed and others are not.
const CODEC: Codec = Codec {
    compress: |plain| {
        let runs = plain.chunk_by(|one, other| one == other).flat_map(|run| run.chunks(255));
        Some(runs.flat_map(|run| [run.len() as u8, run[0]]).collect())
    },
    expand: |stored, length| {
        let runs = stored.as_chunks::<2>().0.iter();
        let plain: Vec<u8> = runs.flat_map(|[count, byte]| vec![*byte; (*count).into()]).collect();
        (plain.len() == length).then_some(plain)
    },
};

type Emails = BTreeMap<u64, Values>;

fn emails(dice: &mut Dice, count: usize, longest: usize) -> Emails {
    let (mut id, has_gaps) = (0, dice.below(2) == 0);
    let email = |_| {
        id += if has_gaps { [1, 1, 2, 1 << 40][dice.below(4)] } else { 1 };
        let mut values = Values::default();
        for column in Column::ALL {
            match dice.below(4) {
                0 => {}
                1 => values.set(column, (0..dice.below(9)).map(|_| dice.any() as u8).collect()),
                _ => values.set(column, vec![dice.any() as u8; dice.below(longest)]),
            }
        }
        (id, values)
    };
    (0..count).map(email).collect()
}

fn file(emails: &Emails, first: u64, last: u64) -> Vec<u8> {
    let (mut builder, mut file) = (Builder::new(CODEC), Vec::new());
    emails.range(first..=last).for_each(|(id, values)| builder.add(*id, values).unwrap());
    builder.finish(&Header { first, last, ..Header::default() }, &mut file).unwrap();
    file
}

fn read(file: Vec<u8>) -> Result<Emails, Fault> {
    let segment = Segment::open(file)?;
    let ids = segment.email_ids(CODEC)?;
    assert_eq!(ids.len(), segment.emails());
    let (mut lookup, mut found) = (Lookup::new(segment, CODEC), Emails::new());
    for id in ids.iter().rev() {
        let values = found.entry(*id).or_default();
        for column in Column::ALL {
            if let Some(value) = lookup.value(*id, column)? {
                values.set(column, value.to_vec());
            }
        }
        if let Some(absent) = id.checked_add(1).filter(|next| ids.binary_search(next).is_err()) {
            assert_eq!(lookup.value(absent, Column::Numbers)?, None);
        }
    }
    Ok(found)
}

#[test]
fn values_survive_any_split_and_merge() {
    for seed in 0..40 {
        let mut dice = Dice::new(seed, "summaries");
        // The large values end groups early, and some of them are too large to be stored.
        let (count, longest) = if seed % 8 == 0 { (30, 20_000) } else { (1 + dice.below(400), 40) };
        let mut all = emails(&mut dice, count, longest);
        let (mut segments, mut first) = (Vec::new(), 0);
        let ends = all.keys().copied().filter(|_| dice.below(90) == 0);
        for last in ends.chain([u64::MAX - 1]) {
            segments.push(Segment::open(file(&all, first, last)).unwrap());
            first = last + 1;
        }
        let (mut merged, mut keep) = (Vec::new(), |id: u64| id % 7 > seed % 8 || seed % 3 == 0);
        let result = merge(&segments, CODEC, 9, &mut keep, &mut merged).unwrap();
        all.retain(|id, _| keep(*id));
        assert_eq!((result.emails, result.bytes), (all.len(), merged.len() as u64), "seed {seed}");
        assert!(read(merged).unwrap() == all, "seed {seed}");
    }
}

#[test]
fn a_merge_leaves_no_byte_of_a_removed_email() {
    let mut all = emails(&mut Dice::new(1, "erasure"), 3, 5);
    let (removed, last) = (*all.keys().nth(1).unwrap(), u64::MAX);
    let secret: Vec<u8> = (0..200).collect();
    all.get_mut(&removed).unwrap().set(Column::Fields, secret.clone());
    let has_secret = |file: &[u8]| file.windows(secret.len()).any(|it| it == secret);
    let (before, mut after) = (file(&all, 0, last), Vec::new());
    assert!(has_secret(&before));
    let inputs = [Segment::open(before).unwrap()];
    merge(&inputs, CODEC, 0, &mut |id| id != removed, &mut after).unwrap();
    all.remove(&removed);
    assert_eq!(after, file(&all, 0, last));
}

#[test]
fn a_cut_or_changed_file_never_gives_other_values() {
    let all = emails(&mut Dice::new(2, "damage"), 6, 30);
    let intact = file(&all, 0, u64::MAX);
    for at in 0..intact.len() {
        assert!(read(intact[..at].to_vec()).is_err(), "cut at {at}");
        let mut changed = intact.clone();
        changed[at] ^= 4;
        assert!(read(changed).ok().is_none_or(|found| found == all), "changed at {at}");
    }
}

#[test]
fn emails_out_of_order_or_range_are_rejected() {
    let mut builder = Builder::new(CODEC);
    builder.add(5, &Values::default()).unwrap();
    assert!(builder.add(5, &Values::default()).is_err());
    let header = Header { first: 6, last: 9, ..Header::default() };
    assert!(builder.finish(&header, &mut Vec::new()).is_err());
}

mod fuzz {
    use super::*;

    /// The input is a directory entry and the blocks of its group. They get valid checksums, which chance would not.
    fn framed(input: &[u8]) -> Vec<u8> {
        let (entry, mut rest) = input.split_at(input.len().min(group::ENTRY_BYTES));
        let (header, mut file) = (Header { last: u64::MAX, ..Header::default() }, Vec::new());
        let mut writer = Writer::new(&mut file, MAGIC, &header).unwrap();
        for lengths in entry.as_chunks::<8>().0.iter().skip(4) {
            let stored = u64::from_le_bytes(*lengths) as u32 as usize;
            writer.block(rest.split_off(..stored.min(rest.len())).unwrap()).unwrap();
        }
        writer.finish(entry).unwrap();
        file
    }

    fn sample(seed: u64) -> Vec<u8> {
        let file = file(&emails(&mut Dice::new(seed, "sample"), 3, 20), 0, u64::MAX);
        let (_, mut input) = Reader::open(&file, MAGIC).unwrap().directory().unwrap();
        let group = group::Group::decode(input.first_chunk().unwrap()).unwrap();
        let mut at = FIRST_BLOCK as usize;
        for lengths in group.blocks {
            input.extend_from_slice(&file[at..at + lengths.stored]);
            at += lengths.stored + CHECKSUM_BYTES;
        }
        assert_eq!(framed(&input), file);
        input
    }

    #[test]
    fn any_summary_segment_is_read_or_rejected() {
        let samples = (0..6).map(sample).collect();
        let target = fuzzing::Target { name: "summary", samples, words: &[], longest: 2_000 };
        fuzzing::run(target, |input| {
            let file = framed(input);
            let found = read(file.clone());
            let verified = Segment::open(file).and_then(|segment| segment.verify(CODEC));
            assert_eq!(found.is_ok(), verified.is_ok());
            fuzzing::answer(&found.map(|emails| emails.len()))
        });
    }
}
