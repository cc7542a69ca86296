//! Exports, imports and restores carry what a mailbox has besides its messages, and let nobody in.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::front::{Front, Wire};
use cluster::{ANN, BOB, ask, trial};
use dag_admin::manifest::{FolderEntry, MANIFEST_FILE, Manifest, RECOVERABLE_FILE};
use dag_admin::rights;
use dag_client::Client;
use dag_client::v1::RightsOperation;
use serde_json::{Value, json};

const COPY: &str = "copy@example.org";

struct Scene {
    front: Front,
    client: Client,
    backup: Backup,
}

impl Scene {
    fn run(&self, command: &str) -> anyhow::Result<Value> {
        ask::json(&self.front.cluster, command)
    }

    fn with_backup(&self, command: &str) -> anyhow::Result<String> {
        self.backup.dagctl_on(&self.front.cluster, command)
    }

    fn imap(&self, commands: &[&str]) -> anyhow::Result<()> {
        let mut ann = self.front.login("ann")?;
        commands.iter().try_for_each(|command| ann.ok(command).map(drop))
    }

    fn place(&self, name: &str) -> String {
        self.backup.folder().join(name).display().to_string()
    }

    async fn manifest(&self, address: &str) -> anyhow::Result<Manifest> {
        let read = Manifest::read(&self.client, address).await;
        read.map_err(|failure| anyhow::anyhow!("{failure}"))
    }

    async fn folder(&self, address: &str, path: &str) -> anyhow::Result<FolderEntry> {
        let folders = self.manifest(address).await?.folders;
        folders
            .into_iter()
            .find(|it| it.path == path)
            .with_context(|| format!("{address} has no {path}"))
    }

    /// The number of a folder's messages, its rights, and its subscription.
    async fn expect(
        &self,
        address: &str,
        path: &str,
        wanted: (usize, &str, bool),
    ) -> anyhow::Result<()> {
        let folder = self.folder(address, path).await?;
        let messages = self.client.list_all(address, &folder.folder_id).await?.len();
        let found = (messages, &*folder.rights.to_string(), folder.subscribed);
        ensure!(found == wanted, "{address}, {path}: {found:?} instead of {wanted:?}");
        Ok(())
    }

    async fn grant(&self, address: &str, path: &str, entry: (&str, &str)) -> anyhow::Result<()> {
        let id = self.folder(address, path).await?.folder_id;
        let request = rights::change(&id, RightsOperation::Replace, entry);
        Ok(self.client.set_folder_rights(address, request).await.map(drop)?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mailbox_travels_whole_and_nobody_gains_access() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    drop((front.login("ann")?, front.login("bob")?));
    let client = trial::client(&front.cluster, Duration::from_secs(20))?;
    let backup = Backup::init(&front.cluster)?;
    let scene = Scene { front, client, backup };
    let mut lmtp = Wire::lmtp(scene.front.host)?;
    for subject in ["private", "shared", "trashed"] {
        lmtp.deliver(subject, ANN, &format!("Subject: {subject}"))?;
    }
    scene.imap(&[
        "CREATE Team/Private",
        "CREATE Team/Empty",
        "CREATE Gone",
        "SUBSCRIBE Gone",
        "DELETE Gone",
    ])?;
    scene.imap(&["SUBSCRIBE Team", "SUBSCRIBE Team/Private", "SUBSCRIBE Team/Empty"])?;
    scene.imap(&[
        "SELECT INBOX",
        "UID MOVE 1 Team/Private",
        "UID MOVE 2 Team",
        "UID MOVE 3 Trash",
    ])?;
    scene.imap(&["SELECT Trash", "STORE 1 +FLAGS \\Deleted", "EXPUNGE"])?;
    scene.grant(ANN, "Team", ("bob", "lr")).await?;
    scene.grant(ANN, "Team/Empty", ("cat", "l")).await?;
    scene.run(&format!("mailbox add-address {ANN} info@example.org"))?;
    scene.run(&format!("mailbox set-quota {ANN} --messages 50"))?;
    scene.backup.once()?;
    let saved_at = format!("{:.3}", jiff::Timestamp::now());
    let snapshot = scene.run("snapshot create DB1")?;
    let snapshot = snapshot["snapshot_id"].as_str().context("an ID")?;

    every_source_exports_the_same(&scene, snapshot).await?;
    an_import_applies_only_what_is_requested(&scene).await?;
    an_edited_manifest_lets_nobody_in(&scene).await?;
    ensure!(scene.backup.dagctl("backup drill --all --no-report")?.contains("PASSED"));
    recovered_mail_avoids_the_trash_and_shared_folders(&scene).await?;
    restored_folders_have_their_own_rights(&scene, snapshot, &saved_at).await?;
    later_denials_outlast_the_restore(&scene).await
}

async fn every_source_exports_the_same(scene: &Scene, snapshot: &str) -> anyhow::Result<()> {
    let live = scene.manifest(ANN).await?;
    ensure!(live.addresses.len() == 2 && live.settings.quota_messages == 50, "{live:?}");
    ensure!(live.subscribed_names == ["Gone"] && live.recoverable.len() == 1, "{live:?}");
    let mut items = Vec::new();
    let from_snapshot = format!("--from-snapshot {snapshot}");
    for (name, source) in [("live", ""), ("snapshot", &*from_snapshot), ("backup", "--from-backup")]
    {
        let export = format!("mail export {ANN} {} --all-folders {source}", scene.place(name));
        match name {
            "backup" => drop(scene.backup.dagctl(&export)?),
            _ => drop(scene.run(&export)?),
        }
        let top = scene.backup.folder().join(name);
        ensure!(Manifest::load(&top.join(MANIFEST_FILE)).as_ref() == Ok(&live), "{name}");
        items.push(fs::read_to_string(top.join(RECOVERABLE_FILE))?);
    }
    ensure!(items[0].lines().count() == 1 && items.iter().all(|it| *it == items[0]), "{items:?}");
    Ok(())
}

async fn an_import_applies_only_what_is_requested(scene: &Scene) -> anyhow::Result<()> {
    scene.run(&format!("mailbox create {COPY}"))?;
    scene.client.create_folder(COPY, "", "Team").await?;
    scene.grant(COPY, "Team", ("eve", "lr")).await?;
    let import = format!("mail import {} --to {COPY}", scene.place("live"));
    let report = scene.run(&import)?;
    let left = report["not_applied"].to_string();
    let named = ["--with-aliases", "--with-quotas", "--with-rights", "1 recoverable"];
    ensure!(report["stored"] == 2 && named.iter().all(|it| left.contains(it)), "{report:#}");
    ensure!(report["adapted"].to_string().contains("Team (recovered)"), "{report:#}");
    scene.expect(COPY, "Team", (0, "eve lr", true)).await?;
    scene.expect(COPY, "Team (recovered)", (1, "", true)).await?;
    scene.expect(COPY, "Team/Private", (1, "", true)).await?;
    scene.expect(COPY, "Team/Empty", (0, "", true)).await?;
    let copy = scene.manifest(COPY).await?;
    ensure!(copy.subscribed_names == ["Gone"] && copy.settings.quota_messages == 0, "{copy:?}");
    ensure!(copy.folders.iter().all(|it| !it.path.starts_with("Restoring")), "{copy:?}");

    let trusting = format!("{import} --with-rights --with-quotas");
    ask::exits_with(&scene.front.cluster, &format!("{trusting} --verify"), 3, "quota_messages")?;
    ask::expect_plan(&scene.front.cluster, &trusting, &["rights l of cat on Team/Empty"])?;
    ensure!(scene.run(&trusting)?["stored"] == 0);
    scene.expect(COPY, "Team (recovered)", (1, "bob lr", true)).await?;
    scene.expect(COPY, "Team/Private", (1, "", true)).await?;
    scene.run(&format!("{trusting} --verify")).map(drop)
}

async fn an_edited_manifest_lets_nobody_in(scene: &Scene) -> anyhow::Result<()> {
    let (cluster, file) =
        (&scene.front.cluster, scene.backup.folder().join("snapshot").join(MANIFEST_FILE));
    let mut manifest: Value = serde_json::from_slice(&fs::read(&file)?)?;
    let import = format!("mail import {} --to new@example.org --create", scene.place("snapshot"));
    manifest["format"] = json!(2);
    fs::write(&file, manifest.to_string())?;
    ask::exits_with(cluster, &import, 1, "format 2")?;
    ensure!(scene.client.locate("new@example.org").await.is_err(), "a refusal changes nothing");
    manifest["format"] = json!(1);
    manifest["addresses"] = json!([BOB, "free@example.org"]);
    manifest["settings"]["litigation_hold"] = json!(true);
    for folder in manifest["folders"].as_array_mut().context("a list")? {
        folder["rights"] = json!({ "anyone": "lrswipkxtea" });
    }
    fs::write(&file, manifest.to_string())?;
    ask::exits_with(
        cluster,
        &format!("{import} --with-aliases --with-rights --with-hold"),
        1,
        BOB,
    )?;
    let new = scene.manifest("new@example.org").await?;
    ensure!(new.addresses == ["free@example.org", "new@example.org"], "{new:?}");
    ensure!(
        new.settings.litigation_hold && new.folders.iter().all(|it| it.rights.is_private()),
        "{new:?}"
    );
    Ok(())
}

async fn recovered_mail_avoids_the_trash_and_shared_folders(scene: &Scene) -> anyhow::Result<()> {
    scene.imap(&["CREATE Recovered"])?;
    scene.grant(ANN, "Recovered", ("bob", "lr")).await?;
    let done = scene.run(&format!("mail recover {ANN} --all"))?;
    ensure!(done["folders"] == json!({ "Recovered (recovered)": 1 }), "{done:#}");
    scene.expect(ANN, "Recovered (recovered)", (1, "", true)).await
}

async fn restored_folders_have_their_own_rights(
    scene: &Scene,
    snapshot: &str,
    saved_at: &str,
) -> anyhow::Result<()> {
    let deletion = [
        "UNSUBSCRIBE Team/Private",
        "DELETE Team/Private",
        "UNSUBSCRIBE Team/Empty",
        "DELETE Team/Empty",
    ];
    // No point has this withdrawal.
    scene.grant(ANN, "Team/Empty", ("cat", "")).await?;
    scene.imap(&deletion)?;
    scene.backup.once()?;
    let undone = scene
        .with_backup(&format!("mail restore {ANN} --from-backup --deleted-since {saved_at}"))?;
    ensure!(undone.contains("had these rights: cat l"), "{undone}");
    scene.expect(ANN, "Team/Private", (1, "", true)).await?;
    scene.expect(ANN, "Team/Empty", (0, "", true)).await?;

    // A folder of the same name inherits Bob's right.
    scene.imap(&[&deletion[..], &["CREATE Team/Private"]].concat())?;
    let restore = format!("mail restore {ANN} --from-snapshot {snapshot}");
    ask::expect_plan(&scene.front.cluster, &restore, &["wider rights", "is private, although"])?;
    ensure!(scene.run(&restore)?["restored"] == 1 && scene.run(&restore)?["restored"] == 0);
    scene.expect(ANN, "Team/Private (recovered)", (1, "", true)).await?;
    scene.expect(ANN, "Team/Empty", (0, "", true)).await?;
    scene.run(&format!("{restore} --folder Team --to {BOB}"))?;
    scene.imap(&["CREATE Lunch"])?;
    scene.run(&format!("mailbox share {ANN} --folder Lunch --with {BOB} --rights lr"))?;
    let later = scene.run("snapshot create DB1")?;
    scene.imap(&["DELETE Lunch"])?;
    let later = later["snapshot_id"].as_str().context("an ID")?;
    let lunch = format!("mail restore {ANN} --from-snapshot {later} --folder Lunch");
    ask::expect_plan(&scene.front.cluster, &lunch, &[&format!("these rights: {BOB} lr")])?;
    scene.expect(BOB, "Team", (1, "", true)).await
}

async fn later_denials_outlast_the_restore(scene: &Scene) -> anyhow::Result<()> {
    let mailboxes = [
        ("at@example.org", "--at", "bob l"),
        ("trust@example.org", "--trust-until", "bob lr, cat l"),
    ];
    scene.run("mailbox create at@example.org trust@example.org")?;
    for (address, ..) in mailboxes {
        scene.grant(address, "INBOX", ("bob", "lr")).await?;
        scene.grant(address, "INBOX", ("cat", "l")).await?;
    }
    scene.backup.once()?;
    // A directory's clock is coarser than this one.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = format!("{:.3}", jiff::Timestamp::now());
    tokio::time::sleep(Duration::from_secs(1)).await;
    for (address, ..) in mailboxes {
        for entry in [("bob", "l"), ("cat", ""), ("dan", "lr")] {
            scene.grant(address, "INBOX", entry).await?;
        }
        scene.run(&format!("mailbox set-quota {address} --hold true"))?;
    }
    scene.backup.once()?;
    for (address, option, rights) in mailboxes {
        scene.run(&format!("mailbox set-quota {address} --hold false"))?;
        scene.run(&format!("mailbox delete {address}"))?;
        scene.run(&format!("mailbox purge {address} --apply"))?;
        let done = scene.with_backup(&format!(
            "mailbox restore {address} --from-backup {option} {before} --apply"
        ))?;
        ensure!(done.contains("withdrawn"), "{done}");
        ensure!(scene.manifest(address).await?.settings.litigation_hold, "{option}");
        let found = scene.folder(address, "INBOX").await?.rights.to_string();
        ensure!(found == rights, "{option}: {found}");
    }
    // The latest point no longer has this mailbox.
    scene.backup.once()?;
    let address = mailboxes[0].0;
    for command in ["set-quota {} --hold false", "delete {}", "purge {} --apply"] {
        scene.run(&format!("mailbox {}", command.replace("{}", address)))?;
        scene.backup.once()?;
    }
    scene.with_backup(&format!("mailbox restore {address} --from-backup --at {before} --apply"))?;
    let found = scene.folder(address, "INBOX").await?.rights.to_string();
    ensure!(found == "bob l", "{found}");
    Ok(())
}
