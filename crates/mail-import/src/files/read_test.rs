use std::fs;
use std::sync::Arc;

use tempfile::TempDir;

use super::*;
use crate::files::tree::{Scope, survey};

const LIMIT: u64 = 1 << 20;

/// A tree of files, by their names.
pub(crate) fn tree(files: &[(&str, &str)]) -> TempDir {
    let root = tempfile::tempdir().expect("a folder");
    for (name, text) in files {
        let path = root.path().join(name);
        match name.strip_suffix('/') {
            Some(_) => fs::create_dir_all(path).expect("a folder"),
            None => {
                fs::create_dir_all(path.parent().expect("a folder")).expect("folders");
                fs::write(path, text).expect("a file");
            }
        }
    }
    root
}

/// What a tree has in it.
#[derive(Debug, Default)]
pub(crate) struct Read {
    mails: Vec<Mail>,
    pub left_out: Vec<LeftOut>,
    passed_over: u64,
    pub ignored: Vec<String>,
    pub files: u64,
}

fn read(path: &Path) -> Read {
    let read = read_in(&Scope::default(), &[path.to_path_buf()]);
    assert_eq!(read.files, crate::files::listing::files_at(path), "{read:?}");
    read
}

/// Reads these paths, and checks that every file that was found has an outcome.
pub(crate) fn read_in(scope: &Scope, paths: &[std::path::PathBuf]) -> Read {
    let mut read = Read::default();
    let tally = scope.survey(paths).read(Kind::Auto, LIMIT, |item| {
        match item {
            Item::Mail(mail, _) => read.mails.push(*mail),
            Item::LeftOut(left_out) | Item::Skipped(left_out) => read.left_out.push(left_out),
            Item::Metadata(count) | Item::Deleted(count) => read.passed_over += count,
            Item::Excluded(name) | Item::Foreign(name) => read.ignored.push(name),
        }
        true
    });
    assert_eq!(tally.found, tally.read + tally.ignored + tally.skipped, "{read:?}");
    assert!(tally.skipped == 0 || !read.left_out.is_empty(), "{read:?}");
    Read { files: tally.found, ..read }
}

/// Checks that exactly these were left out: the end of each origin, and a part of its reason.
pub(crate) fn assert_left_out(left_out: &[LeftOut], wanted: &[(&str, &str)]) {
    for (origin, why) in wanted {
        let is_it = |it: &LeftOut| it.origin.ends_with(origin) && it.why.contains(why);
        assert!(left_out.iter().any(is_it), "{origin}: {why} is not in {left_out:#?}");
    }
    assert_eq!(left_out.len(), wanted.len(), "{left_out:#?}");
}

/// Folder and subject of each mail.
pub(crate) fn listed(read: &Read) -> Vec<String> {
    let subject = |mail: &Mail| {
        let text = String::from_utf8_lossy(&mail.content).into_owned();
        let line = text.lines().find_map(|line| line.strip_prefix("Subject: ").map(str::to_owned));
        line.expect("a subject")
    };
    let folders =
        |mail: &Mail| mail.folders.iter().map(|it| it.join("/")).collect::<Vec<_>>().join("+");
    read.mails.iter().map(|mail| format!("{}: {}", folders(mail), subject(mail))).collect()
}

fn mbox(subjects: &[&str]) -> String {
    let mail = |subject| format!("From a Tue Mar 12 09:14:02 2024\nSubject: {subject}\n\ntext\n\n");
    subjects.iter().map(mail).collect()
}

#[test]
fn a_maildir_of_a_server_keeps_folders_flags_keywords_and_order() {
    let root = tree(&[
        ("cur/9.b:2,RSa", "Subject: b\n\n"),
        ("cur/10.c:2,", "Subject: c\n\n"),
        ("new/8.a", "Subject: a\n\n"),
        ("tmp/1", "Subject: half"),
        ("dovecot-keywords", "0 $Forwarded \r"),
        ("dovecot-uidlist", "3 V1 N4\n1 :10.c\n2 :9.b:2,S\n"),
        (".Archive.2023/cur/1", "Subject: d\n\n"),
        (".Entw&APw-rfe/cur/1", "Subject: e\n\n"),
        (".Sent/cur/", ""),
    ]);
    let read = read(root.path());
    assert_eq!(
        listed(&read),
        ["INBOX: c", "INBOX: b", "INBOX: a", "Archive/2023: d", "Entwürfe: e"]
    );
    let folders = survey(&[root.path().to_path_buf()]).folders;
    assert!(folders.iter().any(|(levels, _)| levels == &["Sent"]), "without mail: {folders:?}");
    let uids: Vec<Option<u32>> =
        read.mails.iter().map(|it| it.numbers.map(|(_, uid)| uid)).collect();
    assert_eq!(uids, [Some(1), Some(2), Some(0), None, None]);
    assert_eq!(
        read.mails[0].numbers.expect("numbers").0,
        Numbers { uid_validity: 1, uid_next: 4, highest_modseq: 0 }
    );
    let marks = &read.mails[1].marks;
    assert!(marks.seen && marks.answered && marks.keywords == ["$Forwarded"], "{marks:?}");
    assert!(read.left_out.is_empty(), "{:?}", read.left_out);
}

#[test]
fn thunderbirds_folders_are_found_below_its_accounts() {
    let removed = mbox(&["gone"]).replace("Subject", "X-Mozilla-Status: 0009\nSubject");
    let root = tree(&[
        ("Mail/pop.example.org/Inbox", &(mbox(&["a"]) + &removed)),
        ("Mail/pop.example.org/Inbox.msf", "// <!-- <mdb:mork:z v=\"1.4\"/> -->"),
        ("Mail/pop.example.org/Archives", ""),
        ("Mail/pop.example.org/Archives.sbd/2023", &mbox(&["b"])),
        ("Mail/pop.example.org/popstate.dat", "# POP3 State File\n"),
        ("Mail/Local Folders/Sent", &mbox(&["c"])),
        ("Mail/Local Folders/Inbox", ""),
    ]);
    let read = read(root.path());
    assert_eq!(listed(&read), ["Sent: c", "INBOX: a", "Archives/2023: b"]);
    assert!(read.left_out.is_empty() && read.passed_over == 5, "{read:?}");
}

#[test]
fn apples_packages_are_folders_without_what_is_around_the_mails() {
    let mail = "Subject: a\n\nb\n";
    let emlx = format!("{}      \n{mail}<?xml?><key>flags</key><integer>1</integer>", mail.len());
    let root = tree(&[
        ("V10/6B1C/INBOX.mbox/9E77/Data/Messages/1.emlx", &emlx),
        ("V10/6B1C/INBOX.mbox/9E77/Data/Messages/2.partial.emlx", &emlx),
        ("V10/6B1C/INBOX.mbox/9E77/Data/Attachments/1/2/told.eml", "Subject: attached\n\n"),
        ("V10/6B1C/INBOX.mbox/Info.plist", "<?xml?>"),
        ("V10/6B1C/Sent.mbox/9E77/Data/Messages/3.emlx", &emlx),
        ("V10/6B1C/Old.mbox/mbox", &mbox(&["exported"])),
    ]);
    let read = read(root.path());
    assert_eq!(listed(&read), ["INBOX: a", "Old: exported", "Sent: a"]);
    assert!(read.mails[0].marks.seen && read.mails[0].content == mail.as_bytes());
    assert!(read.left_out.len() == 1 && read.left_out[0].why.contains("attachments"), "{read:?}");
}

#[test]
fn what_no_program_put_in_an_order_goes_to_the_inbox() {
    let root = tree(&[
        ("a.mbox", &mbox(&["1", "2"])),
        ("letters/b.eml", "\r\nSubject: 3\r\n\r\n"),
        ("letters/notes.txt", "Dear all\n"),
        ("letters/empty.eml", ""),
        ("letters/store.pst", "!BDN"),
    ]);
    let named = read(&root.path().join("letters/notes.txt"));
    assert_eq!(
        named.left_out[0].why,
        Defect::NoHeader.to_string(),
        "somebody thinks that it is mail"
    );
    let read = read(root.path());
    assert_eq!(listed(&read), ["INBOX: 1", "INBOX: 2", "INBOX: 3"]);
    let wanted = [("empty.eml", EMPTY), ("notes.txt", UNKNOWN), ("store.pst", "readpst")];
    assert_left_out(&read.left_out, &wanted);
}

#[test]
fn folders_of_other_programs_are_found_by_their_inbox() {
    let root = tree(&[
        ("Outlook/Inbox.mbox", &mbox(&["readpst"])),
        ("Outlook/Sent Items.mbox", &mbox(&["sent"])),
        ("mh/inbox/.mh_sequences", "unseen: 10\n"),
        ("mh/inbox/10", "Subject: ten\n\n"),
        ("mh/inbox/9", "Subject: nine\n\n"),
        ("mh/lists/rust/.mh_sequences", ""),
        ("mh/lists/rust/1", "Subject: rust\n\n"),
    ]);
    let read = read(root.path());
    let wanted =
        ["INBOX: readpst", "Sent Items: sent", "INBOX: nine", "INBOX: ten", "lists/rust: rust"];
    assert_eq!(listed(&read), wanted);
    let seen: Vec<bool> = read.mails.iter().map(|mail| mail.marks.seen).collect();
    assert_eq!(seen, [false, false, true, false, true]);
}

#[test]
fn labels_of_takeout_are_folders() {
    let text = mbox(&["a"]).replace("Subject", "X-Gmail-Labels: Inbox,Work\nSubject");
    let root = tree(&[("Takeout/Mail/All mail Including Spam and Trash.mbox", &text)]);
    assert_eq!(listed(&read(root.path())), ["INBOX+Work: a"]);
}

#[test]
fn a_link_that_leads_back_is_followed_once() {
    let root = tree(&[("a/1.eml", "Subject: a\n\n")]);
    std::os::unix::fs::symlink("..", root.path().join("a/up")).expect("a link");
    std::os::unix::fs::symlink("nowhere", root.path().join("a/gone")).expect("a link");
    let read = read(root.path());
    assert_eq!(listed(&read), ["INBOX: a"]);
    assert_left_out(&read.left_out, &[("a/gone", DANGLING)]);
}

#[test]
fn dates_come_from_the_best_that_is_known() {
    let root = tree(&[
        (
            "1.eml",
            "Received: by a; Tue, 12 Mar 2024 09:14:02 +0000\nDate: Mon, 11 Mar 2024 08:00:00 +0000\n\n",
        ),
        ("2.eml", "Date: Mon, 11 Mar 2024 08:00:00 +0000\nTo: a\n\n"),
        (
            "3.mbox",
            &mbox(&["a"]).replace("\nSubject", "\nDate: Thu, 1 Jan 1970 00:00:00 +0000\nSubject"),
        ),
    ]);
    let dates: Vec<String> = read(root.path())
        .mails
        .iter()
        .map(|mail| mail.marks.received.expect("a date").to_string())
        .collect();
    assert_eq!(dates, ["2024-03-12T09:14:02Z", "2024-03-11T08:00:00Z", "2024-03-12T09:14:02Z"]);
}

#[test]
fn a_file_that_cannot_be_read_is_named_and_ends_nothing() {
    let root = tree(&[("1.eml", "Subject: a\n\n")]);
    let missing = root.path().join("missing");
    let read = read_in(&Scope::default(), &[missing, root.path().to_path_buf()]);
    assert_left_out(&read.left_out, &[("missing", "no such file")]);
    assert_eq!(listed(&read), ["INBOX: a"]);
}

#[test]
fn what_is_not_a_whole_message_in_a_maildir_is_named() {
    let root = tree(&[
        ("cur/1,S=12:2,S", "Subject: a\n\n"),
        ("cur/2,S=14:2,S", "Subject: b\n\n"),
        ("cur/3,S=900:2,S", "Subject: cut\n\nThe fir"),
        ("cur/4", ""),
        ("cur/5", "CRYPTED\x03\x07\x02\0\0"),
        ("cur/6", "\0\0\0\0"),
        ("cur/.7.Xa1b", "Subject: hidden\n\n"),
        ("cur/old/8", "Subject: below\n\n"),
        ("cur/.DS_Store", "\0"),
    ]);
    let blocks: [&[u8]; 2] = [b"Subject: c\n\n", b"text\n"];
    let lz4 = crate::files::packed::tests::dovecot_lz4;
    fs::write(root.path().join("cur/10,S=17"), lz4(&blocks)).expect("a file");
    fs::write(root.path().join("cur/11,S=17"), lz4(&blocks[..1])).expect("a file");
    let read = read(root.path());
    assert_eq!(listed(&read), ["INBOX: a", "INBOX: b", "INBOX: c"]);
    assert_eq!(read.mails[2].content, blocks.concat());
    let wanted = [
        ("3,S=900:2,S", "truncated"),
        ("cur/4", "empty"),
        ("cur/5", "mail_crypt"),
        ("cur/6", "binary"),
        (".7.Xa1b", "hidden"),
        ("cur/old", "directory"),
        ("11,S=17", "truncated"),
    ];
    assert_left_out(&read.left_out, &wanted);
}

#[test]
fn a_name_alone_does_not_make_mail_disappear() {
    let root = tree(&[
        ("cur/1", "X-Gmail-Labels: Other\nSubject: a\n\n"),
        ("dovecot", &mbox(&["list"])),
        ("dovecot-acl", "anyone lr\n"),
        (".Sent/new/1", "Subject: b\n\n"),
        (".Archive.Inbox/cur/1", "Subject: c\n\n"),
        (".Empty/maildirfolder", ""),
        (".old/saved.mbox", &mbox(&["hidden"])),
    ]);
    let read = read(root.path());
    assert_eq!(listed(&read), ["INBOX: a", "dovecot: list", "Archive/Inbox: c", "Sent: b"]);
    assert_left_out(&read.left_out, &[(".old", "hidden directory")]);
}

#[test]
fn the_settings_in_a_profile_are_metadata() {
    let root = tree(&[
        ("prefs.js", "user_pref();\n"),
        ("places.sqlite", "SQLite format 3\0"),
        ("extensions/a.xpi", "PK\x03\x04"),
        ("cache2/entries/1", "Content-Type: text/html\n\n"),
        ("Mail/Local Folders/Inbox", &mbox(&["a"])),
    ]);
    let read = read(root.path());
    assert!(listed(&read) == ["INBOX: a"] && read.left_out.is_empty(), "{read:?}");
}

#[test]
fn the_last_message_of_a_cut_mbox_is_named() {
    let line = "From a Tue Mar 12 09:14:02 2024\n";
    let multipart = "Subject: b\nContent-Type: multipart/mixed; boundary=x\n\n--x\n\ntext";
    let whole = format!("{multipart}\n--x--");
    for (last, is_whole) in [("Subject: b\nFro", false), (multipart, false), (&whole, true)] {
        let root = tree(&[("a.mbox", &format!("{}{line}{last}", mbox(&["a"])))]);
        let read = read(root.path());
        assert_eq!(read.mails.len(), 1 + usize::from(is_whole), "{last}");
        assert_left_out(&read.left_out, &[("mail 2", UNFINISHED)][usize::from(is_whole)..]);
    }
}

#[test]
fn an_export_that_lacks_listed_messages_is_named() {
    let index = "{\"uid\":1}\n{\"uid\":2}\n";
    let root = tree(&[
        ("A/00000002.eml", "Subject: a\n\n"),
        ("A.index.json", index),
        ("B.mbox", &mbox(&["b"])),
        ("B.mbox.index.json", &format!("\u{feff}{index} \r\n")),
        ("C.index.json", "[]"),
    ]);
    let read = read(root.path());
    assert_eq!(read.mails.len(), 2);
    assert_left_out(
        &read.left_out,
        &[("/A", "lacks 1"), ("B.mbox", "lacks 1"), ("C.index.json", "not an index")],
    );
}

#[test]
fn a_message_that_moves_into_a_folder_that_has_been_read_is_noticed() {
    let root = tree(&[("cur/1", "Subject: a\n\n"), (".Work/cur/2", "Subject: b\n\n")]);
    for part in ["cur", ".Work/cur"] {
        let part = fs::File::open(root.path().join(part)).expect("a directory");
        part.set_modified(std::time::UNIX_EPOCH).expect("dated");
    }
    let mut left_out = Vec::new();
    survey(&[root.path().to_path_buf()]).read(Kind::Auto, LIMIT, |item| {
        match item {
            Item::LeftOut(it) => left_out.push(it),
            _ => fs::rename(root.path().join(".Work/cur/2"), root.path().join("cur/2"))
                .expect("moved"),
        }
        true
    });
    assert_left_out(&left_out, &[("", CHANGED), (".Work", CHANGED)]);
}

#[test]
fn excluded_folders_and_paths_are_ignored_with_their_faults() {
    let root = tree(&[
        ("cur/1", "Subject: a\n\n"),
        ("notes.txt", "Dear all\n"),
        (".Trash/cur/1", ""),
        (".Trash/cur/old/2", "Subject: b\n\n"),
        ("all.mbox", &mbox(&["c"]).replace("Subject", "X-Gmail-Labels: Trash,Work\nSubject")),
    ]);
    let scope = Scope {
        excludes_folder: Arc::new(|folder| folder == ["Trash"]),
        excludes_path: Arc::new(|path| path.ends_with("notes.txt")),
        ..Scope::default()
    };
    let read = read_in(&scope, &[root.path().to_path_buf()]);
    assert_eq!(listed(&read), ["INBOX: a", "Work: c"]);
    assert!(read.left_out.is_empty() && read.files == 5 && read.ignored.len() == 2, "{read:?}");
}

#[test]
fn a_part_of_a_maildir_keeps_its_flags_and_names_the_rest() {
    let root = tree(&[("M/cur/1:2,S", "Subject: a\n\n"), ("M/new/2", "Subject: b\n\n")]);
    let parts = ["M/cur", "M/new"].map(|part| root.path().join(part));
    let one = read(&parts[0]);
    assert!(listed(&one) == ["INBOX: a"] && one.mails[0].marks.seen, "{one:?}");
    assert_left_out(&one.left_out, &[("/M", "import the whole Maildir")]);
    assert_left_out(&read_in(&Scope::default(), &parts).left_out, &[]);
}

#[test]
fn the_next_uid_follows_from_the_last_line_of_dovecots_list() {
    let root = tree(&[("cur/a", "Subject: a\n\n"), ("dovecot-uidlist", "3 V7 N1 G0\n5 :a\n")]);
    let numbers = Numbers { uid_validity: 7, uid_next: 6, highest_modseq: 0 };
    assert_eq!(read(root.path()).mails[0].numbers, Some((numbers, 5)));
}

#[test]
fn a_translated_name_is_the_inbox_only_if_there_is_no_other() {
    let (a, b) = ("Subject: a\n\n", "Subject: b\n\n");
    let maildir =
        tree(&[("M/cur/1", a), ("M/.Posteingang/cur/1", b), ("M/.Posteingang.Alt/cur/1", b)]);
    assert_eq!(listed(&read(maildir.path())), ["INBOX: a", "Posteingang: b", "Posteingang/Alt: b"]);
    let (a, b) = (mbox(&["a"]), mbox(&["b"]));
    let both = tree(&[("Bandeja de entrada", &a), ("inbox", &b)]);
    assert_eq!(listed(&read(both.path())), ["Bandeja de entrada: a", "INBOX: b"]);
    let alone = tree(&[("Posteingang", &a), ("Sent", &b)]);
    assert_eq!(listed(&read(alone.path())), ["INBOX: a", "Sent: b"]);
}

#[test]
fn couriers_keywords_and_dovecots_escapes_are_read() {
    let root = tree(&[
        ("cur/1.a,S=12:2,S", "Subject: a\n\n"),
        ("cur/2.b:2,", "Subject: b\n\n"),
        ("cur/3.c:2,", "Subject: c\n\n"),
        ("courierimapkeywords/:list", "\u{feff}$Label1\r\nlater\n\n1.a,S=12:0 1\n2.b:1\n3.c:0\n"),
        ("courierimapkeywords/.9.2.b", "old\n"),
        ("courierimapkeywords/.10.2.b", "n\0e\0w\0\n\0"),
        ("courierimapkeywords/.10.3.c", "old\n"),
        ("courierimapkeywords/3.c", ""),
        (".example\\2ecom.A\\2024/cur/1", "Subject: d\n\n"),
    ]);
    let read = read(root.path());
    let keywords: Vec<String> = read.mails.iter().map(|it| it.marks.keywords.join(" ")).collect();
    assert_eq!(keywords, ["$Label1 later", "new", "", ""]);
    assert_eq!(listed(&read)[3], "example.com/A\\2024: d");
}

#[test]
fn the_index_of_an_mbox_called_new_is_not_a_maildir() {
    let root = tree(&[
        (".subscriptions", "inbox\n"),
        ("inbox", &mbox(&["a"])),
        ("Projects/new", &mbox(&["b"])),
        ("Projects/.imap/new/dovecot.index.log", "x"),
        ("Projects/.imap/cur/dovecot.index.log", "x"),
    ]);
    let read = read(root.path());
    assert_eq!(listed(&read), ["INBOX: a", "Projects/new: b"]);
    assert_left_out(&read.left_out, &[]);
}
