//! Any mailbox that is exported and imported again is the same: folders, numbers, flags, dates and every byte.

use std::time::Duration;

use anyhow::ensure;
use cluster::{ask, setup, trial};
use dag_client::v1::{CreateFolderRequest, Folder, MessageMeta, SpecialUse};
use dag_client::{Append, Client, Timestamp};
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use testkit::scratch::Scratch;

use crate::store::snapshots;

const MAILBOXES: usize = 12;

#[derive(Debug, Clone)]
struct Mail {
    folder: usize,
    flags: u32,
    keywords: Vec<String>,
    second: i64,
    content: Vec<u8>,
}

/// Names that people give, and some that a file system, an mbox or another program takes for something else.
fn folder_name() -> impl Strategy<Value = String> {
    prop_oneof![
        "[A-Za-z0-9 äöüß&.'~_-]{1,20}[a-z]",
        prop::sample::select(vec![
            "cur",
            "new",
            "tmp",
            "Sent",
            "Trash",
            "Entwürfe",
            "folders",
            "a.mbox",
            ".hidden",
            "..a",
            "~",
            "Inbox.index.json",
            "com1",
            "e\u{301}te",
            "日本語",
            "a:2,S",
            "100%",
            "INBOX.x",
        ])
        .prop_map(str::to_owned),
        "[a-zä]{100,127}",
    ]
}

/// Lines that mean something to some format.
fn line() -> impl Strategy<Value = Vec<u8>> {
    let known = vec![
        "From ann@example.org Tue Mar 12 09:14:02 2024",
        "From here on",
        ">From there",
        ">>From both",
        "Subject: one more",
        "Content-Length: 7",
        "Status: RO",
        "X-Keywords: none",
        "X-Mozilla-Status: 0009",
        "--boundary",
        "",
        ".",
        "\u{feff}",
    ];
    prop_oneof![
        4 => prop::sample::select(known).prop_map(|line| line.as_bytes().to_vec()),
        2 => "[ -~]{0,80}".prop_map(String::into_bytes),
        1 => vec(any::<u8>(), 0..40),
    ]
}

fn content() -> impl Strategy<Value = Vec<u8>> {
    let ends = prop::sample::select(vec!["\r\n", "\n", "\r\n", "\r"]);
    let header = prop::sample::select(vec![
        "Subject: a",
        "From: ann@example.org",
        "Date: Tue, 12 Mar 2024 09:14:02 +0000",
        "Content-Length: 3",
        "X-Mozilla-Status: 0009",
        "X-Gmail-Labels: Inbox,Work",
        "Status: RO",
    ]);
    (vec(header, 0..4), vec((line(), ends), 0..12), any::<bool>()).prop_map(
        |(header, lines, whole)| {
            let mut content: Vec<u8> = header.join("\r\n").into_bytes();
            content.extend_from_slice(b"\r\n\r\n");
            for (line, end) in lines {
                content.extend(line);
                content.extend_from_slice(end.as_bytes());
            }
            if !whole {
                content.pop();
            }
            content
        },
    )
}

fn mailbox() -> impl Strategy<Value = (Vec<String>, Vec<Mail>)> {
    let mail =
        (0..7_usize, 0..32_u32, btree_set("[a-d$][a-p]", 0..40), 0..2_000_000_000_i64, content());
    let mail = mail.prop_map(|(folder, flags, keywords, second, content)| Mail {
        folder,
        flags,
        keywords: keywords.into_iter().collect(),
        second,
        content,
    });
    (btree_set(folder_name(), 0..6).prop_map(|it| it.into_iter().collect()), vec(mail, 1..30))
}

/// Makes it, each folder within the one before or beside it.
async fn make(
    client: &Client,
    address: &str,
    folders: &[String],
    mails: &[Mail],
) -> anyhow::Result<()> {
    client.create_mailbox(address).await?;
    let mut ids = vec![client.inbox(address).await?.folder_id];
    for (place, name) in folders.iter().enumerate() {
        let request = CreateFolderRequest {
            parent_id: if place % 2 == 1 { ids[place].clone() } else { String::new() },
            display_name: name.clone(),
            special_use: if place == 0 { SpecialUse::Archive.into() } else { 0 },
            ..CreateFolderRequest::default()
        };
        let made = client.make_folder(address, request).await?;
        ids.push(made.folder.unwrap_or_default().folder_id);
    }
    for mail in mails {
        let append = Append {
            folder_id: ids[mail.folder % ids.len()].clone(),
            content: mail.content.clone().into(),
            system_flags: mail.flags,
            keywords: mail.keywords.clone(),
            internal_date: Some(Timestamp { seconds: mail.second, nanos: 0 }),
            ..Append::default()
        };
        client.append(address, append).await?;
    }
    Ok(())
}

/// All that a mailbox has, but for what only this one can have: ids, MODSEQs, the time of saving.
/// `next` turns each UIDNEXT into the one to compare.
async fn all(client: &Client, address: &str, next: fn(u32) -> u32) -> anyhow::Result<Vec<String>> {
    let folders = client.folders(address).await?;
    let mut lines = Vec::new();
    for folder in &folders {
        let path = snapshots::path(folder, &folders);
        let Folder { uid_validity, uid_next, subscribed, special_use, .. } = folder;
        let uid_next = next(*uid_next);
        lines.push(format!("{path:?} {uid_validity} {uid_next} {subscribed} {special_use}"));
        for message in client.list_all(address, &folder.folder_id).await? {
            let MessageMeta { uid, system_flags, keywords, internal_date, blake3, .. } = message;
            lines.push(format!(
                "{path:?} {uid} {system_flags} {keywords:?} {internal_date:?} {blake3:?}"
            ));
        }
    }
    lines.sort();
    Ok(lines)
}

#[tokio::test(flavor = "multi_thread")]
async fn any_mailbox_comes_back_as_it_was() -> anyhow::Result<()> {
    let scratch = tempfile::tempdir()?;
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let client = trial::client(&cluster, Duration::from_secs(20))?;
    let mut runner = TestRunner::deterministic();
    for number in 0..MAILBOXES {
        let tree = mailbox().new_tree(&mut runner).map_err(|why| anyhow::anyhow!("{why}"))?;
        let (folders, mails) = tree.current();
        let address = format!("m{number}@example.org");
        make(&client, &address, &folders, &mails).await?;
        // A copy leaves room for the UIDs that the original assigns later.
        let was = all(&client, &address, |next| (next / 100_000 + 2) * 100_000).await?;
        for form in ["eml", "mbox", "maildir"] {
            let out = scratch.path().join(format!("{form}-{number}"));
            let (out, copy) = (out.display(), format!("{form}{number}@example.org"));
            ask::json(
                &cluster,
                &format!("mail export {address} {out} --all-folders --form {form}"),
            )?;
            ask::json(&cluster, &format!("mail import {out} --to {copy} --create"))?;
            let is = all(&client, &copy, |next| next).await?;
            let lost: Vec<&String> = was.iter().filter(|line| !is.contains(line)).collect();
            let new: Vec<&String> = is.iter().filter(|line| !was.contains(line)).collect();
            ensure!(
                lost.is_empty() && new.is_empty(),
                "{form} {number}: {lost:#?} came back as {new:#?}"
            );
        }
    }
    Ok(())
}
