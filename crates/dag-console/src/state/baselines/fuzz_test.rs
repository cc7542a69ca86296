//! Whatever `baselines.json` holds, it is rejected, or the console can continue to learn from it.

use fuzzing::Target;

use super::file::tests::TEXT;
use super::file::{decode, encode};
use super::meter::{Step, Traffic};
use crate::groups::Groups;
use crate::settings::baselines::Settings;

/// In the hour 1,504, three weeks after the sample's first.
const NOW: u64 = 1_504 * 3_600;

#[test]
fn baselines_json() {
    let learned = TEXT
        .replace("[[1000,7,3600]]", "[[1000,700,3600],[1168,900,3600],[1336,800,3600]]")
        .replace("[[9,8,7]]", "[[5,8,604800],[6,8,604800],[7,8,604800]]");
    let samples = vec![TEXT.into(), learned.into_bytes()];
    let words: &[&[u8]] = &[b"18446744073709551615", b"0", b"null", b"Asia/Tokyo", b"\xef\xbb\xbf"];
    let settings = Settings::default();
    fuzzing::run(Target { name: "baselines.json", samples, words, longest: 600 }, |bytes| {
        let Ok(mut learned) = decode(bytes, &settings, NOW) else { return 0 };
        for from in (NOW..NOW + 1_800).step_by(300) {
            let expunges = Some((from, 2_000));
            let traffic = Traffic { id: 16, name: "DB1".into(), deliveries: Some(0), expunges };
            let step = Step { from, now: from + 300, databases: vec![traffic] };
            learned.observe(&step, &settings, &Groups::default());
        }
        assert!(decode(&encode(&learned, &settings), &settings, NOW).is_ok());
        1 + learned.quiet_findings().len() as u64 + 2 * learned.deletion_findings().len() as u64
    });
}
