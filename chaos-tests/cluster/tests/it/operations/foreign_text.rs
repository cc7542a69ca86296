//! What strangers write never reaches the operator's terminal as control characters.

use anyhow::{Context as _, ensure};
use cluster::secured::{CALM, Secured};
use cluster::{ANN, ask};

/// Sets the window's title, clears the screen in two ways, and reverses the text.
const STEERING: &str = "\x1b]0;x\x07\x1b[2J\u{9b}2J\u{202e}";

#[tokio::test(flavor = "multi_thread")]
async fn control_characters_are_shown_as_escapes_and_kept_in_the_data() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    let mail = format!("Message-ID: <a{STEERING}@x>\r\nSubject: s{STEERING}\r\n\r\n{STEERING}\r\n");
    let delivery = dag_client::Delivery::new("d1", [ANN], mail.clone());
    ensure!(cluster.client_as("operator")?.deliver(delivery).await?.all_stored());
    let snapshot = ask::json(&cluster, "snapshot create DB1")?;
    let snapshot = snapshot["snapshot_id"].as_str().context("its id")?;
    cluster.dagctl(["node", "limit", "n1", "--maximum-active", "5", "--reason", STEERING])?;
    let missing = cluster.folder().join(format!("f{STEERING}")).display().to_string();
    let cursor = cluster.folder().join("cursor");
    for (command, is_quoted) in [
        (format!("mail trace --to {ANN}"), true),
        (format!("mail list {ANN}"), false),
        (format!("mail list {ANN} --folder {STEERING}"), true),
        (format!("snapshot messages {snapshot} {ANN} INBOX"), false),
        (format!("mail import {missing} --to {ANN}"), true),
        (format!("mail fetch {ANN} {STEERING}"), false),
        ("events".to_owned(), false),
        (format!("events --cursor {}", cursor.display()), false),
    ] {
        for form in ["table", "json"] {
            let _ = std::fs::remove_file(&cursor);
            let typed = cluster.command(command.split(' ').chain(["-o", form]));
            let words = ask::within(typed, CALM)?.words;
            let steers = |it: char| (it.is_control() && it != '\n') || it == '\u{202e}';
            ensure!(!words.contains(steers), "{command:?} as {form}: {words:?}");
            let escape = if form == "json" { r"\u001b[2J" } else { r"\x1b[2J" };
            ensure!(!is_quoted || words.contains(escape), "{command:?} as {form}: {words}");
        }
    }
    ensure!(cluster.dagctl(["mail", "fetch", ANN, "1"])? == mail, "a pipe gets the exact bytes");
    Ok(())
}
