//! In these trees the subject of each message is the name of its owner.

use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::*;
use crate::files::read::tests::{assert_left_out, listed, read_in, tree};

/// Each path is a Maildir with one message of its owner, or a file if it has no owner.
fn server(paths: &[(&str, &str)]) -> TempDir {
    let file = |(path, owner): &(&str, &str)| match *owner {
        "" => ((*path).to_owned(), "data\n".to_owned()),
        _ => (format!("{path}/cur/1"), format!("Subject: {owner}\n\n")),
    };
    let files: Vec<(String, String)> = paths.iter().map(file).collect();
    tree(&files.iter().map(|(path, text)| (path.as_str(), text.as_str())).collect::<Vec<_>>())
}

/// What each mailbox would get, and what is left out. Every file must be counted exactly once.
fn imported(root: &Path, map: &[(&str, &str)]) -> (Vec<String>, Vec<LeftOut>) {
    let assignment =
        |(path, to): &(&str, &str)| Assignment { path: root.join(path), address: (*to).to_owned() };
    let map: Vec<Assignment> = map.iter().map(assignment).collect();
    let Users { users, outside, scope } =
        find_users(&[root.to_path_buf()], &map, &Scope::default());
    let (mut mails, mut left_out, mut files) = (Vec::new(), Vec::new(), outside.tally.found);
    for item in outside.items {
        if let Item::LeftOut(it) = item {
            left_out.push(it);
        }
    }
    for user in users {
        let read = read_in(&scope, &user.paths);
        mails.extend(listed(&read).iter().map(|mail| format!("{} {mail}", user.address)));
        left_out.extend(read.left_out);
        files += read.files;
    }
    assert_eq!(files, listing::files_at(root), "{}: {mails:?} {left_out:?}", root.display());
    (mails, left_out)
}

const BOTH: [&str; 3] =
    ["alex@example.org INBOX: alex", "ann.m@example.org INBOX: ann", "ann.m@example.org Sent: ann"];

/// The Maildirs of two users, and a file of the server's own.
const LAYOUTS: [[&str; 3]; 9] = [
    ["vmail/example.org/ann.m", "vmail/example.org/alex", "vmail/example.org/alex/maildirsize"],
    // iRedMail, today and in its first releases
    [
        "vmail/vmail1/example.org/a/n/n/ann.m-2021.03.04.10.11.12/Maildir",
        "vmail/vmail1/example.org/a/l/e/alex-2022.01.02.03.04.05/Maildir",
        "vmail/sieve/dovecot.sieve",
    ],
    ["v/example.org/a/an/ann/ann.m/Maildir", "v/example.org/a/al/ale/alex/Maildir", "v/.bashrc"],
    // cPanel
    [
        "home/shop/mail/example.org/ann.m",
        "home/shop/mail/example.org/alex",
        "home/shop/public_html/a",
    ],
    // Plesk
    [
        "mailnames/example.org/ann.m/Maildir",
        "mailnames/example.org/alex/Maildir",
        "mailnames/example.org/alex/.spamassassin/user_prefs",
    ],
    // mailcow
    [
        "d/example.org/ann.m/Maildir",
        "d/example.org/alex/Maildir",
        "d/_garbage/17_b_example_org/cur/1",
    ],
    // vpopmail
    [
        "domains/0/example.org/b/ann.m/Maildir",
        "domains/0/example.org/alex/Maildir",
        "domains/0/example.org/vpasswd",
    ],
    // Virtualmin
    [
        "home/example.org/homes/ann.m/Maildir",
        "home/example.org/homes/alex/Maildir",
        "home/example.org/public_html/a",
    ],
    ["mail/ann.m@example.org", "mail/alex@example.org", "mail/.DS_Store"],
];

#[test]
fn every_layout_gives_each_user_their_own_mail_from_any_level() {
    for [ann, alex, own] in LAYOUTS {
        let sent = format!("{ann}/.Sent");
        let root = server(&[(ann, "ann"), (&sent, "ann"), (alex, "alex"), (own, "")]);
        for level in Path::new(ann).ancestors() {
            let (mails, left_out) = imported(&root.path().join(level), &[]);
            let has_both = Path::new(alex).starts_with(level);
            assert_eq!(mails, BOTH[usize::from(!has_both)..], "{}", level.display());
            assert_left_out(&left_out, &[]);

            let one = Scope::default().survey(&[root.path().join(level)]);
            assert_eq!(one.mixed.len() >= 2, has_both, "{}", level.display());
        }
    }
}

#[test]
fn cpanels_outer_maildir_needs_an_address_and_never_gets_the_others_mail() {
    let root = server(&[
        ("mail", "shop"),
        ("mail/.Sent", "shop"),
        ("mail/example.org/ann.m", "ann"),
        ("mail/example.org/ann.m/.Sent", "ann"),
        ("mail/example.org/alex", "alex"),
    ]);
    let mail = root.path().join("mail");
    symlink("example.org/alex", mail.join(".alex@example_org")).expect("a link");
    let (mails, left_out) = imported(&mail, &[]);
    assert_eq!(mails, BOTH);
    assert_left_out(&left_out, &[("/mail", NO_ADDRESS)]);

    let (mails, left_out) = imported(&mail, &[("", "shop@example.org")]);
    assert_eq!(mails[3..], ["shop@example.org INBOX: shop", "shop@example.org Sent: shop"]);
    assert_left_out(&left_out, &[]);

    let one = read_in(&Scope::default(), &[mail]);
    assert_eq!(listed(&one), ["INBOX: shop", "Sent: shop"]);
    assert_left_out(&one.left_out, &[("/alex", "separate"), ("/ann.m", "separate")]);
}

#[test]
fn what_has_no_certain_owner_is_named_until_the_operator_assigns_it() {
    let root = server(&[
        ("example.org/a/n/n/ann-2020.01.01.00.00.00/Maildir", "old"),
        ("example.org/a/n/n/ann-2024.01.01.00.00.00/Maildir", "ann"),
        ("example.org/staff/bob/Maildir", "bob"),
        ("example.org/notes.txt", ""),
        ("shop/homes/eve/Maildir", "eve"),
    ]);
    let (mails, left_out) = imported(root.path(), &[]);
    assert!(mails.is_empty(), "{mails:?}");
    let wanted = [
        ("ann-2020.01.01.00.00.00", "another directory"),
        ("ann-2024.01.01.00.00.00", "another directory"),
        ("bob", NO_ADDRESS),
        ("eve", NO_ADDRESS),
        ("notes.txt", NO_USER),
    ];
    assert_left_out(&left_out, &wanted);
    let map = [
        ("example.org/a/n/n/ann-2020.01.01.00.00.00", "old@example.org"),
        ("example.org/staff/bob/Maildir", "bob@example.org"),
        ("shop", "@shop.example"),
    ];
    let (mails, left_out) = imported(root.path(), &map);
    let wanted = [
        "ann@example.org INBOX: ann",
        "bob@example.org INBOX: bob",
        "eve@shop.example INBOX: eve",
        "old@example.org INBOX: old",
    ];
    assert_eq!(mails, wanted);
    assert_left_out(&left_out, &[("notes.txt", NO_USER)]);
}

#[test]
fn users_may_be_called_like_folders_levels_or_domains() {
    let users = ["a", "ann.miller", "inbox", "mail", "sieve"];
    let paths = users.map(|user| format!("mail.example.net/example.org/{user}"));
    let root = server(&paths.iter().map(String::as_str).zip(users).collect::<Vec<_>>());
    let (mails, left_out) = imported(&root.path().join("mail.example.net"), &[]);
    assert_eq!(mails, users.map(|user| format!("{user}@example.org INBOX: {user}")));
    assert_left_out(&left_out, &[]);
}

#[test]
fn a_link_does_not_lead_into_another_users_mail() {
    let root = server(&[
        ("example.org/ann", "ann"),
        ("example.org/bob", "bob"),
        ("example.org/bob/.Team", "bob"),
    ]);
    symlink("../bob/.Team", root.path().join("example.org/ann/.Team")).expect("a link");
    symlink("example.org", root.path().join("alias.org")).expect("a link");
    let (mails, left_out) = imported(root.path(), &[]);
    let wanted =
        ["ann@example.org INBOX: ann", "bob@example.org INBOX: bob", "bob@example.org Team: bob"];
    assert_eq!(mails, wanted);
    assert_left_out(&left_out, &[]);

    let ann = [root.path().join("example.org/ann")];
    assert_left_out(&read_in(&Scope::default(), &ann).left_out, &[(".Team", "--merge")]);
    let merged = read_in(&Scope { merge: true, ..Scope::default() }, &ann);
    assert_eq!(listed(&merged), ["INBOX: ann", "Team: bob"]);
}

#[test]
fn the_maildirs_of_one_account_are_its_folders() {
    for (inbox, below) in [("INBOX", "Lists/rust"), (".", "Lists/rust")] {
        let root = server(&[(inbox, "ann"), ("Work", "ann"), (below, "ann")]);
        let mut mails = listed(&read_in(&Scope::default(), &[root.path().to_path_buf()]));
        mails.sort();
        assert_eq!(mails, ["INBOX: ann", "Lists/rust: ann", "Work: ann"]);
    }
}

#[test]
fn no_link_brings_another_users_mail_into_a_mailbox() {
    let root = server(&[("example.org/ann", "ann"), ("example.org/bob", "bob")]);
    let (ann, bob) = (root.path().join("example.org/ann"), root.path().join("example.org/bob"));
    std::fs::create_dir(ann.join(".Shared")).expect("a directory");
    for (target, link) in [("cur", ".Shared/cur"), ("cur/1", "cur/2"), ("cur/1", "loose")] {
        symlink(bob.join(target), ann.join(link)).expect("a link");
    }
    let (mails, left_out) = imported(root.path(), &[]);
    assert_eq!(mails, ["ann@example.org INBOX: ann", "bob@example.org INBOX: bob"]);
    assert_eq!(left_out.len(), 2, "{left_out:?}");
    assert!(left_out.iter().all(|it| it.why.contains("belongs to another user")), "{left_out:?}");

    let alone = read_in(&Scope::default(), &[ann]);
    assert!(alone.left_out.iter().any(|it| it.origin.ends_with(".Shared/cur")));
}

#[test]
fn a_users_link_to_a_file_that_they_do_not_own_is_not_followed() {
    let root = server(&[("example.org/ann", "ann")]);
    let link = root.path().join("example.org/ann/cur/2");
    symlink("/etc/passwd", &link).expect("a link");
    // This fails unless the test runs as root, and then the link has an ordinary owner anyway.
    let _ = std::os::unix::fs::lchown(&link, Some(65_534), None);
    let (mails, left_out) = imported(root.path(), &[]);
    assert_eq!(mails, ["ann@example.org INBOX: ann"]);
    assert!(matches!(&left_out[..], [it] if it.why.contains("another user")), "{left_out:?}");
}

#[test]
fn the_mbox_files_of_two_users_do_not_go_into_one_mailbox() {
    let mbox = "From a Tue Mar 12 09:14:02 2024\nSubject: a\n\n";
    for (one, next, mixed) in [
        ("example.org/ann/inbox", "example.org/bob/inbox", 2),
        ("home/ann/mail/Sent", "home/bob/mail/Sent", 2),
        ("ann@example.org/INBOX", "bob@example.org/INBOX", 2),
        ("example.org/ann/inbox", "example.org/ann/mail/Sent", 0),
        ("ann/mail/Sent", "ann/old/mail/Sent", 0),
        ("Mail/pop.example.org/Inbox", "Mail/Local Folders/Inbox", 0),
    ] {
        let root = tree(&[(one, mbox), (next, mbox)]);
        let found = Scope::default().survey(&[root.path().to_path_buf()]);
        assert_eq!(found.mixed.len(), mixed, "{one} and {next}");
    }
}
