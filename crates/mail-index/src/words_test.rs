//! Word segments against `str::contains`, for intact, damaged and malformed files.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::cell::RefCell;

use fuzzing::{Dice, Target};

use super::layout::MAGIC;
use super::*;
use crate::file::{CHECKSUM_BYTES, Writer};
use crate::{Fault, Header, Source};

/// Few characters of each class, so that queries match by chance. Some share their first bytes.
const ALPHABET: [char; 24] = [
    'A', 'A', 'B', 'B', 'C', '1', ' ', ' ', '.', '@', '\n', '\0', 'Я', 'Ю', '\u{301}', '—', '日',
    '本', '語', '한', 'ก', '\u{e49}', '😀', '𠀀',
];

#[derive(Debug, Clone)]
struct Email {
    id: u64,
    texts: [String; 6],
    is_readable: bool,
}

fn email(id: u64, text: &str) -> Email {
    Email { id, texts: Section::ALL.map(|_| text.to_owned()), is_readable: true }
}

fn random_text(dice: &mut Dice, longest: usize) -> String {
    let (from, kinds) = (dice.below(ALPHABET.len()), 1 + dice.below(ALPHABET.len()));
    let length = dice.length(longest);
    (0..length).map(|_| ALPHABET[(from + dice.below(kinds)) % ALPHABET.len()]).collect()
}

fn random_words(dice: &mut Dice, count: usize) -> String {
    (0..count).map(|_| format!("{:X} ", dice.any() >> 16)).collect()
}

fn random_emails(dice: &mut Dice, count: usize, words: usize) -> Vec<Email> {
    let mut id = 0;
    let next = |_| {
        id += [1, 1, 1, 2, 1 << 40][dice.below(5)];
        let mut texts = Section::ALL.map(|_| random_text(dice, 60));
        texts[0] += &random_words(dice, words);
        Email { id, texts, is_readable: dice.below(20) > 0 }
    };
    (0..count).map(next).collect()
}

/// A stretch of some email's text, or an arbitrary text.
fn random_query(dice: &mut Dice, emails: &[Email], section: Section) -> String {
    if emails.is_empty() || dice.below(4) == 0 {
        return random_text(dice, 6);
    }
    let text = &emails[dice.below(emails.len())].texts[section as usize];
    let start = text.floor_char_boundary(dice.below(text.len() + 1));
    text[start..].chars().take(1 + dice.length(30)).collect()
}

/// Builds a file from pieces that end anywhere.
fn build(dice: &mut Dice, emails: &[Email], first: u64, last: u64) -> Vec<u8> {
    let mut builder = Builder::new(dice.any());
    for email in emails {
        let mut writer = builder.email(email.id).unwrap();
        for (section, text) in Section::ALL.into_iter().zip(&email.texts) {
            let mut rest = text.as_str();
            while !rest.is_empty() && (email.is_readable || dice.below(3) > 0) {
                let piece;
                (piece, rest) = rest.split_at(rest.floor_char_boundary(dice.length(rest.len())));
                writer.push(section, piece);
            }
        }
        if email.is_readable {
            writer.finish();
        }
    }
    let mut file = Vec::new();
    let size = builder.finish(&Header { first, last, ..Header::default() }, &mut file).unwrap();
    assert_eq!(size, file.len() as u64);
    file
}

fn file_of(emails: &[Email]) -> Vec<u8> {
    build(&mut Dice::new(1, "pieces"), emails, 0, u64::MAX)
}

fn verdicts<S: Source>(segment: &Segment<S>, section: Section, query: &str) -> Vec<Verdict> {
    let answer = segment.ask(section, query).unwrap();
    segment.email_ids().map(|id| segment.verdict(&answer, id)).collect()
}

fn agrees(verdict: Verdict, is_met: bool) -> bool {
    verdict != if is_met { Verdict::No } else { Verdict::Yes }
}

/// Asks a random combination of queries, and evaluates it on the texts as well.
fn random_condition(
    dice: &mut Dice,
    segment: &Segment<Vec<u8>>,
    emails: &[Email],
    depth: usize,
) -> (Answer, Vec<bool>) {
    if depth == 0 {
        let section = [Section::Body, Section::ALL[dice.below(6)]][dice.below(2)];
        let query = random_query(dice, emails, section);
        let answer = segment.ask(section, &query).unwrap();
        let is_decidable = !query.is_empty()
            && !query.contains('\n')
            && (section.keeps_lines()
                || query.chars().count() == 1
                || query.bytes().all(|it| it.is_ascii_alphanumeric()));
        let scan = |email: &Email| {
            let is_met = email.texts[section as usize].contains(&query);
            let verdict = segment.verdict(&answer, email.id);
            assert!(agrees(verdict, is_met), "{verdict:?} for {query:?} in {section:?} {email:?}");
            if is_decidable || !email.is_readable {
                assert_eq!(verdict != Verdict::Maybe, email.is_readable, "{query:?} {email:?}");
            }
            is_met
        };
        let scanned = emails.iter().map(scan).collect();
        return (answer, scanned);
    }
    let (mut answer, mut scanned) = random_condition(dice, segment, emails, depth - 1);
    let (other, other_scanned) = random_condition(dice, segment, emails, depth - 1);
    let is_and = dice.below(2) == 0;
    if is_and {
        answer.and(&other);
    } else {
        answer.or(&other);
    }
    for (is_met, other) in scanned.iter_mut().zip(other_scanned) {
        *is_met = if is_and { *is_met && other } else { *is_met || other };
    }
    (answer, scanned)
}

fn check_against_scan(dice: &mut Dice, segment: &Segment<Vec<u8>>, all: &[Email]) {
    let range = segment.header().first..=segment.header().last;
    let emails = Vec::from_iter(all.iter().filter(|it| range.contains(&it.id)).cloned());
    assert!(segment.email_ids().eq(emails.iter().map(|email| email.id)));
    segment.verify().unwrap();
    for _ in 0..4 {
        let (answer, scanned) = random_condition(dice, segment, &emails, 2);
        let verdicts = emails.iter().map(|email| (email.id, segment.verdict(&answer, email.id)));
        assert!(verdicts.clone().zip(scanned).all(|((_, it), is_met)| agrees(it, is_met)));
        assert_eq!(segment.candidates(&answer).count(), answer.possible());
        assert!(segment.candidates(&answer).eq(verdicts.filter(|(_, it)| *it != Verdict::No)));
    }
}

#[test]
fn index_and_scan_agree_for_any_texts_queries_splits_and_merges() {
    for seed in 0..400 {
        std::println!("seed {seed}");
        let dice = &mut Dice::new(seed, "agreement");
        // Some cases have enough terms for a filter, and some enough emails for lists of gaps.
        let (count, words) = match seed % 40 {
            0 => (60, 300),
            1 => (700, 0),
            _ => (dice.length(40), 0),
        };
        let mut emails = random_emails(dice, count, words);
        let (mut segments, mut rest, mut first) = (Vec::new(), &emails[..], 0);
        while segments.is_empty() || !rest.is_empty() {
            let part;
            (part, rest) = rest.split_at(dice.below(rest.len() + 1).max(1).min(rest.len()));
            let last = rest.first().map_or(u64::MAX, |next| next.id - 1);
            segments.push(Segment::open(build(dice, part, first, last)).unwrap());
            first = last.wrapping_add(1);
        }
        segments.iter().for_each(|segment| check_against_scan(dice, segment, &emails));
        loop {
            let start = dice.below(segments.len());
            let end = start + 1 + dice.below(segments.len() - start);
            let range = segments[start].header().first..=segments[end - 1].header().last;
            let removed_tenths = [0, 1, 1, 5, 10][dice.below(if count > 40 { 3 } else { 5 })];
            emails.retain(|it| !range.contains(&it.id) || dice.below(10) >= removed_tenths);
            let (mut keep, mut file) = (|id: u64| emails.iter().any(|it| it.id == id), Vec::new());
            let merged = merge(&segments[start..end], 0, &mut keep, &mut file).unwrap();
            assert_eq!(merged.bytes, file.len() as u64);
            let segment = Segment::open(file).unwrap();
            assert_eq!((merged.header, merged.emails), (*segment.header(), segment.emails()));
            check_against_scan(dice, &segment, &emails);
            segments.drain(start..end);
            segments.insert(start, segment);
            if segments.len() == 1 {
                break;
            }
        }
        // The history leaves no trace, so nothing of a removed email remains.
        assert!(*segments[0].source() == file_of(&emails));
    }
}

#[test]
fn words_pairs_and_single_characters_are_decided_and_longer_queries_are_narrowed() {
    use Verdict::{Maybe, No, Yes};
    let texts = ["INVOICE FOR ANNA@EXAMPLE.ORG!", "日本語のメール", "VOICE 本 ANNAS EXAMPLE", ""];
    let emails = Vec::from_iter((1..).zip(texts).map(|(id, text)| email(id, text)));
    let segment = Segment::open(file_of(&emails)).unwrap();
    for (section, query, expected) in [
        (Section::Body, "VOIC", [Yes, No, Yes, No]),
        (Section::Body, "本", [No, Yes, Yes, No]),
        (Section::Body, "本語", [No, Yes, No, No]),
        (Section::Body, "日本語", [No, Maybe, No, No]),
        (Section::Body, "日本の", [No, No, No, No]),
        (Section::Body, "!", [Yes, No, No, No]),
        (Section::Body, "!@", [Maybe, No, No, No]),
        (Section::Body, "NNA@EXA", [Maybe, No, No, No]),
        (Section::Body, "", [Maybe; 4]),
        (Section::From, "NNA@EXA", [Yes, No, No, No]),
        (Section::From, "ANNA EXAMPLE", [No; 4]),
        (Section::Subject, "日本語のメ", [No, Yes, No, No]),
    ] {
        assert_eq!(verdicts(&segment, section, query), expected, "{query:?} in {section:?}");
    }
    assert_eq!(segment.verdict(&segment.constant(No), 5), Maybe);
}

#[test]
fn a_section_with_too_many_terms_is_left_to_the_scan_and_takes_no_space() {
    use Verdict::{Maybe, No, Yes};
    let longest_word = "L".repeat(terms::SECTION_BYTES_MAX - 1);
    let mut emails = Vec::from_iter((1..=4).map(|id| email(id, "SMALL")));
    emails[0].texts[0] = (0..1_000_000).map(|number| format!("W{number} ")).collect();
    emails[1].texts[0] = longest_word.clone() + "LX";
    emails[2].texts[0] = longest_word.clone();
    let file = file_of(&emails);
    assert!(file.len() < longest_word.len() + 1_000, "{}", file.len());
    let mut rewritten = Vec::new();
    merge(&[Segment::open(file).unwrap()], 0, &mut |_| true, &mut rewritten).unwrap();
    let segment = Segment::open(rewritten).unwrap();
    assert_eq!(verdicts(&segment, Section::Body, "W999999"), [Maybe, Maybe, No, No]);
    assert_eq!(verdicts(&segment, Section::Body, &longest_word), [Maybe, Maybe, Yes, No]);
    assert_eq!(verdicts(&segment, Section::From, "SMALL"), [Yes; 4]);
}

#[test]
fn a_builder_becomes_full_and_refuses_what_a_segment_cannot_hold() {
    let mut builder = Builder::new(0);
    let mut id = 0;
    while !builder.is_full() {
        let mut email = builder.email(id).unwrap();
        email.push(Section::Body, if id % 2 == 1 { "ODD" } else { "EVEN" });
        email.finish();
        id += 1;
    }
    assert_eq!(builder.emails(), crate::plan::EMAILS_MAX);
    assert!(matches!(builder.email(id), Err(Fault::Invalid(_))));
    let mut file = Vec::new();
    builder.finish(&Header { last: id, ..Header::default() }, &mut file).unwrap();
    let segment = Segment::open(file).unwrap();
    let answer = segment.ask(Section::Body, "DD").unwrap();
    assert!(segment.candidates(&answer).eq((1..id).step_by(2).map(|id| (id, Verdict::Yes))));

    let (mut builder, dice) = (Builder::new(0), &mut Dice::new(1, "full"));
    for id in 0..40 {
        builder.email(id).unwrap().push(Section::Body, &random_words(dice, 20_000));
    }
    assert!(builder.is_full());
    assert!(matches!(builder.email(39), Err(Fault::Invalid(_))));
    assert!(matches!(builder.finish(&Header::default(), &mut Vec::new()), Err(Fault::Invalid(_))));
}

#[test]
fn only_adjacent_segments_of_one_origin_are_merged() {
    let first = Header { position: 9, first: 1, last: 5, ..Header::default() };
    let second = Header { position: 3, first: 6, last: 8, ..first };
    assert_eq!(Header::merged([first, second], 7), Ok(Header { last: 8, ..first }));
    assert_eq!(Header::merged([first], 12).unwrap().position, 12);
    for other in [
        Header { first: 7, ..second },
        Header { first: 5, ..second },
        Header { rule: 1, ..second },
        Header { incarnation: 1, ..second },
    ] {
        assert!(matches!(Header::merged([first, other], 0), Err(Fault::Invalid(_))));
    }
}

/// A file that records the offset and length of each read.
struct Recorder<'a> {
    file: &'a Vec<u8>,
    reads: RefCell<Vec<(usize, usize)>>,
}

impl Source for Recorder<'_> {
    fn size(&self) -> u64 {
        self.file.size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), Fault> {
        assert!(offset + buffer.len() as u64 <= self.size(), "a read beyond the file");
        self.reads.borrow_mut().push((offset as usize, buffer.len()));
        self.file.read_at(buffer, offset)
    }
}

fn recorded(file: &Vec<u8>) -> Result<Segment<Recorder<'_>>, Fault> {
    Segment::open(Recorder { file, reads: RefCell::default() })
}

#[test]
fn a_search_reads_little_of_a_large_segment() {
    let dice = &mut Dice::new(1, "large");
    let mut emails = Vec::from_iter((0..400).map(|id| email(id, "")));
    emails.iter_mut().for_each(|email| email.texts[0] = random_words(dice, 1_000));
    let file = file_of(&emails);
    let segment = recorded(&file).unwrap();
    assert!(segment.layout(Section::Body).pages.len() > filter::GROUP_PAGES + 8);
    for email in emails.iter().step_by(10) {
        segment.source().reads.take();
        let word = email.texts[0].split(' ').find(|word| word.len() == 12).unwrap();
        let answer = segment.ask(Section::Body, &word[1..]).unwrap();
        assert_eq!(Vec::from_iter(segment.candidates(&answer)), [(email.id, Verdict::Yes)]);
        let read: usize = segment.source().reads.take().iter().map(|(_, length)| length).sum();
        assert!(read < file.len() / 20, "{read} of {}", file.len());
    }
    assert_eq!(verdicts(&segment, Section::Body, "A"), [Verdict::Yes; 400]);
    assert!(segment.source().reads.take().iter().all(|(_, length)| *length < 64 << 10));

    let long_phrase = random_words(dice, 10_000);
    assert_eq!(segment.ask(Section::Body, &long_phrase).unwrap().possible(), 0);
    assert_eq!(segment.ask(Section::Body, &emails[7].texts[0]).unwrap().possible(), 1);
    assert!(segment.source().reads.take().len() < 400);
}

const FUZZ_QUERIES: [&str; 6] = ["A", "AB", "B A", "日本", ".", "12AB"];

/// A small file, and one with a filter.
fn fuzz_files() -> [Vec<u8>; 2] {
    let dice = &mut Dice::new(1, "samples");
    [file_of(&random_emails(dice, 20, 0)), file_of(&random_emails(dice, 20, 350))]
}

fn fuzz_answers<S: Source>(segment: &Segment<S>) -> Vec<Result<Answer, Fault>> {
    let ask_all = |section| FUZZ_QUERIES.map(|query| segment.ask(section, query));
    [Section::Body, Section::From, Section::Headers].into_iter().flat_map(ask_all).collect()
}

/// Every answer from a changed file is the original one or an error, and verification notices the change.
fn check_damaged(damaged: &Vec<u8>, intact: &[u8], expected: &[Result<Answer, Fault>]) -> u64 {
    let segment = match recorded(damaged) {
        Ok(segment) => segment,
        Err(fault) => return fuzzing::answer(&fault),
    };
    assert_eq!(segment.verify().is_ok(), damaged == intact);
    let answers = fuzz_answers(&segment);
    for (answer, expected) in answers.iter().zip(expected) {
        assert!(answer == expected || matches!(answer, Err(Fault::Damaged(_))));
    }
    let mut merged = Vec::new();
    if merge(&[segment], 0, &mut |_| true, &mut merged).is_ok() {
        assert!(merged == intact);
    }
    answers.iter().filter(|answer| answer.is_ok()).count() as u64
}

#[test]
fn every_cut_and_every_flipped_byte_is_detected() {
    for (intact, step) in fuzz_files().into_iter().zip([1, 499]) {
        let expected = fuzz_answers(&recorded(&intact).unwrap());
        for at in (0..intact.len()).step_by(step) {
            assert!(matches!(Segment::open(intact[..at].to_vec()), Err(Fault::Damaged(_))));
            let mut flipped = intact.clone();
            flipped[at] ^= 1 << (at % 8);
            check_damaged(&flipped, &intact, &expected);
        }
    }
}

#[test]
fn fuzz_damaged_files() {
    let [intact, _] = fuzz_files();
    let expected = fuzz_answers(&recorded(&intact).unwrap());
    let samples = vec![intact.clone()];
    let target = Target { name: "damaged word segment", samples, words: &[], longest: 16 << 10 };
    fuzzing::run(target, |input| check_damaged(&input.to_vec(), &intact, &expected));
}

#[test]
fn fuzz_malformed_files_with_valid_checksums() {
    for intact in fuzz_files() {
        let segment = recorded(&intact).unwrap();
        segment.verify().unwrap();
        let mut reads = segment.source().reads.take();
        reads.sort_unstable();
        let content = |(offset, length): &(usize, usize)| {
            intact[*offset..offset + length - CHECKSUM_BYTES].to_vec()
        };
        let blocks = Vec::from_iter(reads[1..reads.len() - 1].iter().map(content));
        // An input replaces the block that its first byte names. The last block is the directory.
        let sample = |(number, block): (u8, &Vec<u8>)| [&[number][..], &block[..]].concat();
        let mut samples = Vec::from_iter((0..=u8::MAX).zip(&blocks).take(20).map(sample));
        samples.extend(vec![sample(((blocks.len() - 1) as u8, blocks.last().unwrap())); 10]);
        let words: &[&[u8]] =
            &[b"\n", b"\n\n", b"\xff\xff\x03", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"];
        let target = Target { name: "malformed word segment", samples, words, longest: 16 << 10 };
        fuzzing::run(target, |input| {
            let Some((number, replacement)) = input.split_first() else { return 0 };
            let (mut blocks, number) = (blocks.clone(), usize::from(*number) % blocks.len());
            let length = blocks[number].len();
            blocks[number] = replacement.to_vec();
            if number + 1 < blocks.len() {
                blocks[number].resize(length, b'\n');
            }
            let (directory, mut file) = (blocks.pop().unwrap(), Vec::new());
            let mut writer = Writer::new(&mut file, MAGIC, segment.header()).unwrap();
            for block in &blocks {
                writer.block(block).unwrap();
            }
            writer.finish(&directory).unwrap();
            use_everything(&file)
        });
    }
}

fn use_everything(file: &Vec<u8>) -> u64 {
    let segment = match recorded(file) {
        Ok(segment) => segment,
        Err(fault) => return fuzzing::answer(&fault),
    };
    assert!(segment.emails() <= crate::plan::EMAILS_MAX);
    let answers = fuzz_answers(&segment);
    for answer in answers.iter().flatten() {
        assert!(segment.candidates(answer).all(|(id, it)| segment.verdict(answer, id) == it));
    }
    let (verified, mut rewritten) = (segment.verify(), Vec::new());
    let merged = merge(&[segment], 0, &mut |id| id % 3 > 0, &mut rewritten);
    if merged.is_ok() {
        Segment::open(rewritten).unwrap().verify().unwrap();
    }
    fuzzing::answer(&(verified, merged.err(), answers.iter().find_map(|it| it.clone().err())))
}
