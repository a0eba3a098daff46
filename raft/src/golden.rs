//! Golden file tests, which ensure that everything a released version has stored or sent stays readable forever.
//!
//! `tests/golden/<level>/` has a file for each stored or sent type that changed at that format [level](crate::level),
//! with each variant as `Debug` text and as bytes. Every file must decode to its text and encode back to its bytes. A
//! type's newest file must also cover all of its variants. Each decoder is also [fuzzed](fuzz).
//!
//! `MOIM_GOLDEN=write cargo test --lib golden` writes the changed files for the highest level. It refuses to touch a
//! released level, because changing those bytes needs a new variant and a new level.

mod access_samples;
mod availability_samples;
mod backend_samples;
mod chat_samples;
mod export_samples;
mod fuzz;
mod history_samples;
mod index_samples;
mod peer_message_samples;
mod storage_samples;
mod team_samples;
mod worker_samples;

use std::{
    env,
    fmt::Debug,
    fs,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};

use crate::{codec, error::Result, level};

/// The highest released level. Raise it with each release.
const RELEASED_LEVEL: level::Level = 21;
const HEX_BYTES_PER_LINE: usize = 48;
/// Renamed types: the current name, and the released name that golden files still use.
const RELEASED_NAMES: &[(&str, &str)] = &[
    ("AppliedPoint", "Point"),
    ("AwayUser", "Away"),
    ("DrainToken", "Drain"),
    ("DrainedNode", "Drained"),
    ("EmojiTally", "Emoji"),
    ("EndedSession", "End"),
    ("MemberEventCounts", "MemberEvents"),
    ("MembershipSpan", "Span"),
    ("MembershipSpans", "Spans"),
    ("MidRecord", "Mid"),
    ("MidSummary", "MidsOf"),
    ("ProbeResponse", "Probed"),
    ("ReadMark", "Mark"),
    ("SessionEpoch", "Holder"),
    ("SilencedRange", "Silence"),
    ("StoredBroadcast", "KeptBroadcast"),
    ("StoredIdentity", "Stored"),
    ("StoredReadMark", "KeptMark"),
];

struct GoldenCase<T, E, D> {
    name: &'static str,
    samples: Vec<T>,
    encode: E,
    decode: D,
}

/// Checks a type as bare bincode, without the checksummed envelope that files and messages add.
fn check_golden_body<T: Serialize + DeserializeOwned + Debug>(name: &'static str, samples: Vec<T>) {
    GoldenCase { name, samples, encode: encode_body::<T>, decode: codec::from_body::<T> }.check();
}

/// Like [`check_golden_body`], for an enum. Every variant must have a sample.
fn check_golden_variants<T: Serialize + DeserializeOwned + Debug>(name: &'static str, samples: Vec<T>) {
    let variant_index = |sample: &T| encode_body(sample)[0];
    let seen: Vec<u8> = samples.iter().map(variant_index).collect();
    let missing: Vec<u8> = (0..variant_count::<T>()).filter(|variant| !seen.contains(variant)).collect();
    assert!(
        missing.is_empty(),
        "{name}: variants {missing:?} have no sample: add them in raft/src/golden, then {}",
        golden_rewrite_hint()
    );
    check_golden_body(name, samples);
}

fn encode_body<T: Serialize>(value: &T) -> Vec<u8> {
    codec::body(value).expect("plain data")
}

impl<T: Debug, E: Fn(&T) -> Vec<u8>, D: Fn(&[u8]) -> Result<T>> GoldenCase<T, E, D> {
    fn check(self) {
        let current: String =
            self.samples.iter().map(|sample| format_golden_sample(sample, &(self.encode)(sample))).collect();
        if env::var_os("MOIM_GOLDEN").is_some_and(|what| what == "write") {
            write_golden_file(&golden_dir(), self.name, level::KNOWN.max, &current);
        }
        let path = newest_golden_path(&golden_dir(), self.name, level::KNOWN.max);
        let written = read_golden_file(self.name, &path);
        assert!(
            written == current,
            "{} is not written as before. What is stored or sent only grows at its end: make it a new variant. If no version \
             with these bytes was released yet, {}\n--- {}\n{written}\n+++ now\n{current}",
            self.name,
            golden_rewrite_hint(),
            path.display(),
        );
        self.check_all_levels();
        self.fuzz_decoder();
    }

    /// Checks that the samples of every level decode, and encode back to the same bytes.
    fn check_all_levels(&self) {
        for level_dir in fs::read_dir(golden_dir()).expect("the golden directory").flatten() {
            let path = level_dir.path().join(format!("{}.txt", self.name));
            let Ok(text) = fs::read_to_string(&path) else { continue };
            for sample in text.split("\n\n").filter(|sample| !sample.is_empty()) {
                let (debug_text, hex) = sample.split_once('\n').expect("a line of text above the bytes");
                let bytes = parse_hex(hex);
                let value = (self.decode)(&bytes).unwrap_or_else(|e| panic!("{}: {debug_text}: {e}", path.display()));
                assert_eq!(released_debug_text(&value), debug_text, "{}", path.display());
                assert_eq!((self.encode)(&value), bytes, "{}: {debug_text}", path.display());
            }
        }
    }
}

/// A type's file at `level`, or else at the nearest lower level.
fn newest_golden_path(dir: &Path, name: &str, level: level::Level) -> PathBuf {
    let path = |level: level::Level| dir.join(format!("{level}/{name}.txt"));
    (level::BASE..=level).rev().map(path).find(|path| path.exists()).unwrap_or(path(level))
}

/// Writes a type's file at `level`, unless its newest file is already up to date.
fn write_golden_file(dir: &Path, name: &str, level: level::Level, text: &str) {
    if fs::read_to_string(newest_golden_path(dir, name, level)).is_ok_and(|written| written == text) {
        return;
    }
    assert!(
        level > RELEASED_LEVEL,
        "{name}: level {level} is released; give the feature a new one in raft/src/level.rs"
    );
    fs::create_dir_all(dir.join(level.to_string())).expect("a directory");
    fs::write(dir.join(format!("{level}/{name}.txt")), text).expect("a golden file");
}

fn read_golden_file(name: &str, path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|_| panic!("{name} has no golden file: {}", golden_rewrite_hint()))
}

fn golden_rewrite_hint() -> &'static str {
    "write it with `MOIM_GOLDEN=write cargo test --lib golden`"
}

fn golden_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

fn format_golden_sample(sample: &impl Debug, bytes: &[u8]) -> String {
    let to_hex = |line: &[u8]| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let hex_lines: Vec<String> = bytes.chunks(HEX_BYTES_PER_LINE).map(to_hex).collect();
    format!("{}\n  {}\n\n", released_debug_text(sample), hex_lines.join("\n  "))
}

fn parse_hex(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex.bytes().filter(u8::is_ascii_hexdigit).collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).expect("ASCII"), 16).expect("two digits");
    digits.chunks(2).map(byte).collect()
}

/// Counts an enum's variants by decoding one that does not exist. serde's error says "variant index 0 <= i < N".
fn variant_count<T: DeserializeOwned + Debug>() -> u8 {
    const HIGHEST_ONE_BYTE_INDEX: u8 = 250;
    let why = codec::from_body::<T>(&[HIGHEST_ONE_BYTE_INDEX]).expect_err("no enum here has 251 variants").to_string();
    let digits = |text: &str| text.chars().take_while(char::is_ascii_digit).collect::<String>();
    let count = why.rsplit("i < ").next().and_then(|rest| digits(rest).parse().ok());
    count.unwrap_or_else(|| panic!("not an enum: {why}"))
}

fn released_debug_text(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    let words = text.split_inclusive(|c: char| !c.is_alphanumeric());
    let released = words.map(|word| {
        let name = word.trim_end_matches(|c: char| !c.is_alphanumeric());
        match RELEASED_NAMES.iter().find(|(current, _)| *current == name) {
            Some((current, released)) => word.replace(current, released),
            None => word.to_owned(),
        }
    });
    released.collect()
}

#[test]
fn a_forgotten_variant_is_noticed() {
    #[derive(Debug, Serialize, serde::Deserialize)]
    enum EnumWithUnsampledVariant {
        Old,
        New(u8),
    }
    assert_eq!(variant_count::<EnumWithUnsampledVariant>(), 2);
    let Err(panic) = std::panic::catch_unwind(|| check_golden_variants("grown", vec![EnumWithUnsampledVariant::Old]))
    else {
        panic!("must be noticed")
    };
    let why = panic.downcast::<String>().expect("a text");
    assert!(why.contains("grown: variants [1] have no sample") && why.contains("MOIM_GOLDEN=write"), "{why}");
}

#[test]
fn a_missing_golden_file_is_noticed() {
    let missing = std::panic::catch_unwind(|| read_golden_file("grown", Path::new("no such file")));
    let why = missing.expect_err("there is no such file").downcast::<String>().expect("a text");
    assert!(why.contains("grown has no golden file: write it with"), "{why}");
}

#[test]
fn only_changed_files_of_an_unreleased_level_are_written() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let next = RELEASED_LEVEL + 1;
    let released = dir.join(format!("{RELEASED_LEVEL}/command.txt"));
    fs::create_dir(released.parent().unwrap()).unwrap();
    fs::write(&released, "old").unwrap();

    let overwrite_released = std::panic::catch_unwind(|| write_golden_file(dir, "command", RELEASED_LEVEL, "new"));
    assert!(overwrite_released.is_err());
    write_golden_file(dir, "command", next, "old");
    assert_eq!(newest_golden_path(dir, "command", next), released, "unchanged text gets no new file");
    write_golden_file(dir, "command", next, "new");
    assert_eq!(read_golden_file("command", &newest_golden_path(dir, "command", next)), "new");
    assert_eq!(read_golden_file("command", &released), "old");
}
