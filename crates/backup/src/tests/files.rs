//! The key file and the settings, as people save and type them.

use std::path::Path;
use std::time::Duration;

use crate::{Key, Settings};

const MINIMAL: &str = "key = 'backup.key'\n[repository]\nlocation = 'store'\n";

fn parse(text: &str) -> Result<Settings, String> {
    Settings::parse(text, Path::new("/etc/holdfast/backup.toml")).map_err(|error| error.to_string())
}

fn secret(key: &Key) -> String {
    key.file_text().lines().last().unwrap().to_owned()
}

#[test]
fn a_key_is_read_however_it_was_saved_or_typed() {
    let key = Key::generate();
    let (text, secret) = (key.file_text(), secret(&key));
    let variants = [
        text.clone(),
        format!("\u{feff}{}", text.replace('\n', "\r\n")),
        text.replace('\n', "\r"),
        format!("\n  {}\t\n\n", secret.to_lowercase()),
        format!("{} {}\n{}", &secret[..20], &secret[20..40], &secret[40..]),
        format!("{text}{text}"),
    ];
    for variant in variants {
        assert_eq!(Key::parse(&variant), Ok(key.clone()), "{variant:?}");
    }
}

#[test]
fn a_wrong_key_file_is_explained_and_never_quoted() {
    let key = Key::generate();
    let secret = secret(&key);
    let typo = if secret.ends_with('Q') { 'P' } else { 'Q' };
    let cases = [
        (String::new(), "no key"),
        (key.public(), "only the public key"),
        (secret[..60].to_owned(), "incomplete or has a typing error"),
        (format!("{}{typo}", &secret[..secret.len() - 1]), "incomplete or has a typing error"),
        (format!("{secret}\n{}", Key::generate().file_text()), "more than one key"),
        (secret.replace("KEY-1", "KEY-PQ-1"), "only an unencrypted X25519 key"),
        (format!("key = {secret}"), "does not start with"),
    ];
    for (text, cause) in cases {
        let error = Key::parse(&text).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains(&secret[20..40]), "{error}");
    }
    assert!(!format!("{key:?}").contains(&secret[20..40]));
    assert!(!parse(&key.file_text()).unwrap_err().contains(&secret[20..40]));
    let missing = Key::read(Path::new("/nonexistent/backup.key")).unwrap_err();
    assert!(missing.to_string().contains("/nonexistent/backup.key: No such file"));
}

#[test]
fn settings_have_their_defaults_and_paths_start_at_the_file() {
    let repository = backup_target::Settings::directory("/etc/holdfast/store");
    let expected = Settings::new(repository, "/etc/holdfast/backup.key".into());
    assert_eq!(parse(MINIMAL), Ok(expected.clone()));
    assert_eq!(parse(&format!("\u{feff}{}", MINIMAL.replace('\n', "\r\n"))), Ok(expected.clone()));
    assert_eq!(expected.lock_period(), Duration::from_secs(65 * 86_400));
}

#[test]
fn written_settings_are_read_back() {
    let tls = "[tls]\nauthority = 'a.pem'\ncertificate = '/c.pem'\nkey = 'k.pem'\n";
    let more =
        "nodes = ['a:7403']\ninterval = '1500ms'\nkeep = '2 weeks'\nmetrics = '[::1]:7406'\n";
    let settings = parse(&format!("{more}{MINIMAL}{tls}")).unwrap();
    assert_eq!(settings.tls.as_ref().unwrap().authority, Path::new("/etc/holdfast/a.pem"));
    let text = settings.to_toml().unwrap();
    assert!(text.contains("keep = \"14d\"") && text.contains("interval = \"1500ms\""), "{text}");
    assert_eq!(parse(&text), Ok(settings));
}

#[test]
fn a_wrong_setting_is_named_with_its_line() {
    let cases = [
        ("\nkeep = 30\n", "line 2: invalid duration \"30\": the unit is missing"),
        ("cycle = '1 month'\n", "months and years have no fixed length"),
        ("keep = '0'\n", "`keep` must be between 100ms and 36500d"),
        ("interval = '99999w'\n", "`interval` must be between"),
        ("retention = '30d'\n", "line 1: unknown field `retention`"),
        ("mirror = ''\n", "`mirror` must not be empty"),
    ];
    for (line, cause) in cases {
        let error = parse(&format!("{line}{MINIMAL}")).unwrap_err();
        assert!(error.contains("/etc/holdfast/backup.toml") && error.contains(cause), "{error}");
    }
    assert!(parse("key = 'k'").unwrap_err().contains("missing field `repository`"));
}
