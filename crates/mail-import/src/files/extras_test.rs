//! Manifests as customers may have edited them, and Dovecot's own files.

use std::fs;

use dag_admin::manifest::{MANIFEST_FILE, Manifest, RECOVERABLE_FILE};
use fuzzing::Target;

use crate::files::{Item, Kind, Survey, survey};

const MANIFEST: &str = r#"{"format": 1, "mailbox_id": "07", "addresses": ["ann@example.org"],
    "settings": {"quota_bytes": 9, "quota_messages": 0, "quota_folders": 0, "quota_recoverable_bytes": 0,
        "append_limit_bytes": 0, "retention_ms": 5, "litigation_hold": true, "owner": ""},
    "folders": [{"path": "Team/Empty", "folder_id": "f2", "special_use": "SPECIAL_USE_UNSPECIFIED",
        "subscribed": true, "rights": {"bob": "lr", "-cat": "r"}}],
    "subscribed_names": ["Gone"],
    "recoverable": [{"item": 1, "folder": null, "uid": 3, "flags": [], "size": 4, "expunged_ms": 1,
        "expunged_by": ""}]}"#;

fn surveyed(files: &[(&str, &[u8])]) -> (tempfile::TempDir, Survey) {
    let root = tempfile::tempdir().unwrap();
    for (name, content) in files {
        let path = root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    let found = survey(&[root.path().to_owned()]);
    (root, found)
}

fn subscriptions(found: &Survey) -> Vec<String> {
    found.extras.subscriptions.iter().map(|path| path.join("/")).collect()
}

#[test]
fn a_manifest_brings_empty_folders_and_its_files_are_never_mail() {
    let saved = format!("\u{feff}{}", MANIFEST.replace('\n', "\r\n"));
    let files = [(MANIFEST_FILE, saved.as_bytes()), (RECOVERABLE_FILE, b"Subject: a\n\n")];
    let (_root, found) = surveyed(&files);
    assert_eq!(found.folders[0].0, ["Team", "Empty"]);
    assert_eq!(subscriptions(&found), ["Gone", "Team/Empty"]);
    let tally = found.read(Kind::Auto, 1 << 20, |item| matches!(item, Item::Metadata(_)));
    assert_eq!((tally.found, tally.ignored), (2, 2));
}

#[test]
fn an_edited_manifest_is_rejected_with_its_cause() {
    let rejection =
        |content: &[u8]| surveyed(&[(MANIFEST_FILE, content)]).1.extras.rejected.unwrap().1;
    for (old, new, cause) in [
        (r#""format": 1"#, r#""format": 2, "scripts": []"#, "format 2"),
        (r#""format": 1"#, r#""format": 1, "notes": []"#, "unknown field `notes`"),
        (r#""quota_bytes": 9"#, r#""quota_bytes": -1"#, "line 2"),
        (r#""quota_bytes": 9"#, r#""quota_bytes": 1e99"#, "line 2"),
        (r#""retention_ms": 5"#, r#""retention_ms": 18446744073709551615"#, "retention_ms"),
        ("Team/Empty", "../../etc", "`..`"),
        ("Team/Empty", "/etc", "empty"),
        ("Team/Empty", r"a\u001b[2J", "control character"),
        ("SPECIAL_USE_UNSPECIFIED", "mine", "special use"),
        (r#""lr""#, r#""all""#, "letters"),
        (r#""-cat""#, r#""-""#, "needs a name"),
    ] {
        let why = rejection(MANIFEST.replace(old, new).as_bytes());
        assert!(why.contains(cause) && !why.contains('\u{1b}'), "{new}: {why}");
    }
    let utf16: Vec<u8> = MANIFEST.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert!(rejection(&utf16).contains("UTF-16") && rejection(b"").contains("EOF"));
}

#[test]
fn an_export_whose_manifest_is_not_read_still_counts_as_one() {
    let index = br#"{"path": "INBOX", "place": "INBOX", "has_manifest": true}"#;
    for file in [("folders.index.json", &index[..]), ("inner/.mailbox.json", MANIFEST.as_bytes())] {
        let extras = surveyed(&[file]).1.extras;
        assert!(extras.has_export && extras.manifest.is_none() && extras.not_applied.len() == 1);
    }
    let earlier = br#"{"path": "INBOX", "place": "INBOX"}"#;
    assert!(!surveyed(&[("folders.index.json", earlier)]).1.extras.has_export);
}

#[test]
fn dovecots_subscriptions_are_read_and_its_rights_and_quotas_are_named() {
    for list in ["V\t2\n\nINBOX\nA\tEntw&APw-rfe\nGone\n", "INBOX\nA.Entw&APw-rfe\nGone\n"] {
        let (_root, found) = surveyed(&[
            ("cur/1", b"Subject: a\n\n"),
            (".A.Entw&APw-rfe/cur/1", b"Subject: b\n\n"),
            (".Hidden/cur/1", b"Subject: c\n\n"),
            (".Hidden/dovecot-acl", b"user=bob lr\n"),
            ("maildirsize", b"100S\n"),
            ("subscriptions", list.as_bytes()),
        ]);
        assert_eq!(subscriptions(&found), ["A/Entwürfe", "Gone", "INBOX"]);
        let hidden = found.folders.iter().filter(|(_, facts)| facts.subscribed == Some(false));
        assert_eq!(hidden.map(|(path, _)| path.join("/")).collect::<Vec<_>>(), ["Hidden"]);
        assert_eq!(found.extras.not_applied.len(), 2);
    }
}

#[test]
fn any_list_of_a_server_decides_what_is_subscribed() {
    for (name, list, subscribed) in [
        ("courierimapsubscribed", "INBOX\nINBOX.A.B\n#shared.bob.C\n", &["A/B", "INBOX"][..]),
        ("subscriptions", "V\t2\n\n", &[]),
        ("subscriptions", "", &[]),
    ] {
        let (_root, found) =
            surveyed(&[("cur/1", b""), (".A.B/cur/1", b""), (name, list.as_bytes())]);
        assert_eq!(subscriptions(&found), subscribed);
        assert_eq!(found.extras.lists_subscriptions, Some(true));
    }
    assert_eq!(surveyed(&[("cur/1", b"")]).1.extras.lists_subscriptions, Some(false));
}

#[test]
fn fuzz_a_manifest_is_rejected_or_reads_back_unchanged() {
    let words: [&[u8]; 6] =
        [b"../", b"\\u0000", b"anyone", b"18446744073709551616", b"null", b"[["];
    let target = Target {
        name: "manifest",
        samples: vec![MANIFEST.into()],
        words: &words,
        longest: 4 << 10,
    };
    fuzzing::run(target, |input| match Manifest::parse(&String::from_utf8_lossy(input)) {
        Ok(manifest) => {
            assert_eq!(Manifest::parse(&serde_json::to_string(&manifest).unwrap()), Ok(manifest));
            0
        }
        Err(why) => {
            assert!(!why.contains(char::is_control), "{why:?}");
            1 + why.len() as u64 / 16
        }
    });
}
