//! Whatever a stranger types or a disk returns, the result is a clean value or a rejection.

use dag_admin::customer::{Customer, Domain};
use dag_admin::evidence::{Period, Time};
use fuzzing::Target;

use super::links::Token;
use super::{Census, Conditions, Wording};

#[test]
fn typed_customers_times_and_links() {
    let samples =
        ["Ann <ann@b\u{fc}cher.example>", "xn--bcher-kva.example.", "2026-12-01T09:30Z", "7d"];
    let samples = samples.map(|text| text.as_bytes().to_vec()).to_vec();
    let words: &[&[u8]] = &[b"@", b"xn--", b"<", b"..", b"://", b"\xe2\x80\xae", b"9999", b"w"];
    fuzzing::run(Target { name: "customers", samples, words, longest: 600 }, |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let domain = Domain::parse(&text);
        assert_eq!(Domain::parse(&format!("ann@{text}")), domain);
        if let Some(domain) = &domain {
            assert!(!domain.to_string().contains(['<', '&', '@', '\u{202e}']), "{domain}");
        }
        let period = Period::parse(&text, "", Time(1_800_000_000));
        assert!(period.iter().all(|period| period.seconds() > 0));
        assert!(Token::try_from(text.to_string()).iter().all(|token| !token.path().contains("..")));
        u64::from(domain.is_some())
            + 2 * u64::from(Customer::parse(&text).is_ok())
            + 4 * u64::from(period.is_ok())
    });
}

#[test]
fn saved_files() {
    let conditions = Conditions { good: vec![16], failing: vec![17], ..Conditions::default() };
    let samples = vec![
        Census::sample(&[("a.example", 16)], 0).encode(),
        serde_json::to_vec(&conditions).unwrap(),
    ];
    let words: &[&[u8]] = &[b"18446744073709551615", b"true", b"\"<\""];
    fuzzing::run(Target { name: "lookup files", samples, words, longest: 400 }, |bytes| {
        let census = Census::decode(bytes);
        let conditions = serde_json::from_slice::<Conditions>(bytes).ok();
        let wording = Wording::new(conditions.as_ref(), census.as_ref(), &[], Some("at x"), 0);
        assert!(conditions.is_some() || wording.headline.contains("cannot tell"));
        wording.to_string().len() as u64
    });
}
