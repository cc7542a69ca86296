//! No server can start, and the witness and the backup are all that is left.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_advice_saves_all_mail_when_no_server_can_start() -> anyhow::Result<()> {
    let mut old = cluster::setup::with_mailbox(Scratch::shape("two-servers"), ANN).await?;
    let mail = client(&old, CALM)?;
    deliver(&mail, "saved", ANN).await?;
    let backup = Backup::init(&old)?;
    backup.once()?;
    deliver(&mail, "everywhere", ANN).await?;
    ask::expect_equal(&old, "DB1", 2)?;
    old.kill("n1")?;
    deliver(&mail, "only-on-n2", ANN).await?;
    old.kill("n2")?;
    let servers = ["n1", "n2"].map(String::from);
    let advises = |text: &'static str| {
        move |status: &Value| status["verdict"]["advice"].to_string().contains(text)
    };
    ask::wait_for(&old, "the way out", CALM, advises("export their mail, restore the backup"))?;

    let mut exports = Vec::new();
    for name in &servers {
        let (root, out) = (&old.node(name)?.folder, old.folder().join(format!("rescued-{name}")));
        fs::write(root.join("node.meta"), [0; 200])?;
        let from = format!("--from-data-dir {} --form maildir", root.display());
        ask::json(&old, &format!("mail export all {} {from}", out.display()))?;
        cluster::node::wipe(&old, name)?;
        exports.push(out.join(ANN));
    }
    old.restart(&servers).await?;
    let status = ask::wait_for(&old, "the empty nodes", CALM, advises("n1, n2 are empty"))?;
    ensure!(
        advises("files-lost.md")(&status) && !advises("start the unreachable")(&status),
        "{status:#}"
    );
    let names = old.names();
    old.kill_all(&names)?;

    let new = Scratch::shape("two-servers").up().await?;
    restore(&backup, &new, "dag restore")?;
    for export in exports {
        ask::json(&new, &format!("mail import {} --to {ANN} --create", export.display()))?;
    }
    let found = client(&new, CALM)?.inbox(ANN).await?.exists;
    ensure!(found == 3, "{found} messages instead of 3");
    Ok(())
}
