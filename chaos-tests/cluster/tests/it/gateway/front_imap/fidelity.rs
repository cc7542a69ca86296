//! Bytes, names and flags come back as they were given.

use std::time::Duration;

use anyhow::ensure;
use cluster::front::{Front, with_literal};
use cluster::wait;
use dag_client::v1::ListFoldersRequest;

use super::play;

#[tokio::test(flavor = "multi_thread")]
async fn what_was_given_comes_back() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    play(&front, include_str!("fidelity.txt"))?;
    a_path_is_found_without_the_other_folders(&front).await?;
    the_mail_of_a_deleted_folder_is_soon_recoverable(&front)?;
    binary_and_eight_bit(&front)?;
    keywords_make_room(&front)?;
    a_download_survives_a_move(&front)
}

async fn a_path_is_found_without_the_other_folders(front: &Front) -> anyhow::Result<()> {
    front.login("ann")?.ok("CREATE a/b/c")?;
    let client = cluster::trial::client(&front.cluster, Duration::from_secs(20))?;
    for (path, names) in [("a/b", "a b"), ("a/x/c", "a"), ("inbox", "INBOX"), ("A", "")] {
        let request = ListFoldersRequest { path: path.into(), ..Default::default() };
        let found = client.list_folders("ann@example.org", request).await?.folders;
        let found: Vec<String> = found.into_iter().map(|it| it.display_name).collect();
        ensure!(found.join(" ") == names, "{path}: {found:?}");
    }
    let mut ann = front.login("ann")?;
    for (path, attribute) in [("a", "Has"), ("a/b", "Has"), ("a/b/c", "HasNo")] {
        let listed = format!("* LIST (\\{attribute}Children) \"/\" \"{path}\"");
        ensure!(ann.command(&format!("LIST \"\" {path}"))? == [&*listed, "OK done"], "{path}");
    }
    ensure!(ann.command("LIST a/ x")? == ["OK done"]);
    Ok(())
}

fn the_mail_of_a_deleted_folder_is_soon_recoverable(front: &Front) -> anyhow::Result<()> {
    let mut ann = front.login("ann")?;
    ann.ok("APPEND a/b/c (ProjectY) {13+}\r\nSubject: Lost").and(ann.ok("DELETE a/b/c"))?;
    wait::until(Duration::from_secs(30), || {
        wait::expect(
            front.cluster.dagctl(["mail", "recoverable", "ann@example.org"])?.contains("Lost"),
            || "the folder was not swept",
        )
    })?;
    front.cluster.dagctl(["mail", "recover", "ann@example.org", "--all"])?;
    let listed =
        front.cluster.dagctl(["mail", "list", "ann@example.org", "--folder", "Recovered"])?;
    ensure!(listed.contains("ProjectY"), "{listed}");
    Ok(())
}

fn binary_and_eight_bit(front: &Front) -> anyhow::Result<()> {
    let mut bob = front.login("bob")?;
    // RFC 3516 4.4
    let binary = b"Content-Type: a/b\r\nContent-Transfer-Encoding: binary\r\n\r\nA\nB\0C";
    bob.expect_bytes(with_literal("APPEND INBOX ~", binary), "t OK")?;
    bob.expect_bytes("SELECT INBOX", "t OK")?;
    let wanted = format!("RFC822.SIZE {} BINARY[1] ~{{5}}\r\nA\nB\0C)", binary.len());
    bob.expect_bytes("FETCH 1 (RFC822.SIZE BINARY.PEEK[1])", wanted)?;

    // Windows-1252, and KOI8-R that only the text declares.
    bob.expect_bytes(
        with_literal("APPEND INBOX ", b"From: J\xf6rg <j@x>\r\nSubject: R\xfcckfrage\r\n\r\n"),
        "t OK",
    )?;
    let russian = b"Subject: \xf0\xc5\xd4\xd2\r\nContent-Type: text/plain; charset=koi8-r\r\n\r\n";
    bob.expect_bytes(with_literal("APPEND INBOX ", russian), "t OK")?;
    bob.expect_bytes("FETCH 2 ENVELOPE", b"(({4}\r\nJ\xf6rg NIL \"j\" \"x\"))")?;
    bob.expect_bytes(
        "SEARCH CHARSET UTF-8 SUBJECT \"rück\" FROM \"jörg\" TEXT \"Rück\"",
        "* SEARCH 2\r\n",
    )?;
    bob.expect_bytes("SEARCH CHARSET UTF-8 SUBJECT \"петр\"", "* SEARCH 3\r\n")?;
    // Read as Windows-1252, the third subject would sort before the fourth.
    bob.expect_bytes(with_literal("APPEND INBOX ", "Subject: Анна\r\n\r\n".as_bytes()), "t OK")?;
    bob.expect_bytes("SORT (SUBJECT) UTF-8 ALL", "* SORT 1 2 4 3\r\n")?;
    let listed = cluster::ask::json(&front.cluster, "mail list bob@example.org")?.to_string();
    ensure!(listed.contains("Rückfrage") && listed.contains("Петр"), "{listed}");
    Ok(())
}

/// RFC 9051 7.1, PERMANENTFLAGS.
fn keywords_make_room(front: &Front) -> anyhow::Result<()> {
    let mut bob = front.login("bob")?;
    let all: Vec<String> = (0..128).map(|number| format!("k{number}")).collect();
    bob.ok(&format!("APPEND Trash ({}) {{1+}}\r\nx", all.join(" ")))?;
    bob.expect("SELECT Trash", "k127)] kept")?;
    bob.expect("STORE 1 +FLAGS (More)", "NO [LIMIT] the folder would have more than 128 keywords")?;
    bob.expect("STORE 1 FLAGS (k7)", "k127 \\*)] kept")?;
    bob.ok("SELECT INBOX").and(bob.ok("STORE 1 +FLAGS (Moved)")).and(bob.ok("MOVE 1 Trash"))?;
    bob.ok("SELECT Trash")?;
    bob.expect("FETCH 1:2 FLAGS", "* 1 FETCH (FLAGS (k7))\n* 2 FETCH (FLAGS (Moved))")
}

/// RFC 2180 4.1. The message is larger than the buffers between the gateway and its reader.
fn a_download_survives_a_move(front: &Front) -> anyhow::Result<()> {
    let (mut reader, mut filter) = (front.login("cat")?, front.login("cat")?);
    let text: String = (0..150_000).map(|number| format!("{number:070}ABCD\n")).collect();
    let message =
        format!("Content-Transfer-Encoding: quoted-printable\n\n{}", text.replace('A', "=41"));
    reader.expect_bytes(with_literal("APPEND INBOX ", message.as_bytes()), "t OK")?;
    reader.expect_bytes("SELECT INBOX", "t OK")?;
    let wanted = "BINARY[1]<70> {6}\r\nABCD\r\n BINARY[1]<11399988> {12}\r\n149999ABCD\r\n)";
    reader.expect_bytes("FETCH 1 (BINARY.PEEK[1]<70.6> BINARY.PEEK[1]<11399988.99>)", wanted)?;

    reader.send_bytes(b"t FETCH 1 BINARY.PEEK[1]")?;
    let start = reader.line_bytes()?;
    filter.ok("SELECT INBOX").and(filter.ok("MOVE 1 Junk"))?;
    ensure!(reader.literal(&start)? == text.replace('\n', "\r\n").as_bytes());
    ensure!(reader.line_bytes()? == b")\r\n");
    Ok(())
}
