//! What follows the set-up: growth, the backup and the console, certificates, and a restore.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use cluster::{ANN, wait};
use serde_json::Value;

use super::{Fleet, MACHINES, MAIL_AUTHORITY, PATIENCE, eventually};

/// The commands whose accepted plans are tested here.
pub const ACCEPTED: [&str; 2] = ["site add beta --server n3={n3}", "site remove beta"];

impl Fleet {
    fn json(&self, machine: &str, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(machine, &format!("{line} -o json"))?)?)
    }

    fn plans(&self, line: &str, text: &str) -> Result<()> {
        let (code, plan) = self.start("n1", &format!("{line} --plan"), "")?.end()?;
        ensure!(code == 10 && plan.contains(text), "{plan}");
        Ok(())
    }

    /// When each certificate of this purpose on a machine expires.
    fn expiries(&self, machine: &str, purpose: &str) -> Result<Vec<String>> {
        let all = self.json("n1", "cert list")?;
        let own = all.as_array().context("a list")?.iter();
        let own = own.filter(|it| it["machine"] == machine && it["purpose"] == purpose);
        let expiries: Vec<String> = own.map(|it| it["expires"].to_string()).collect();
        ensure!(!expiries.is_empty(), "no {purpose} on {machine} in {all}");
        Ok(expiries)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_added_and_removed_and_the_first_gateway_follows() -> Result<()> {
    let fleet = Fleet::new()?;
    fleet.run("n1", "init example.org --server n1={n1} --with-ca")?;
    fleet.add_ann_and_deliver("n1", "n1")?;
    let authority = fleet.root("n1").join(MAIL_AUTHORITY);
    fleet.invite("n1", "n2 --server --address {n2}", "n2")?;
    fleet.invite("n1", "w --witness --address {w}", "w")?;
    fleet.run("n1", "copy add DB1@n2 --follow")?;
    fleet.lints("n1", &["NO_BACKUP"])?;

    // The lease cannot grow while one node still has the short one.
    let [add, remove] = ACCEPTED;
    fleet.plans(add, "DB1@n3")?;
    ensure!(fleet.json("n1", "dag timeouts")?["profile"] == "default");
    fleet.power_off("w");
    let (code, output) = fleet.start("n1", "dag timeouts wan --timeout 15", "")?.end()?;
    ensure!(code == 5 && output.contains("w has not adopted it"), "{code}: {output}");
    fleet.serves("n1", &authority)?;
    fleet.invite("n1", "w --renew", "w")?;
    let mut interrupted = fleet.start("n1", add, "")?;
    fleet.run("n3", &format!("join {}", interrupted.token("n3")?))?;
    drop(interrupted);
    fleet.run("n1", add)?;
    ensure!(fleet.json("n1", "dag timeouts")?["profile"] == "wan");
    fleet.run("n1", "status --wait-healthy --timeout 120")?;
    ensure!(fleet.run("n1", "copies")?.contains("n3"));
    fleet.serves("n3", &authority)?;

    fleet.refuses("n1", "site remove main", "it is the active site")?;
    fleet.plans(remove, "DB1@n3")?;
    ensure!(fleet.run("n1", "access list")?.contains("root-n3"));
    // The removal revokes the roles of this very caller.
    fleet.run("n3", remove)?;
    ensure!(!fleet.run("n1", "access list")?.contains("-n3"));
    fleet.power_off("n3");
    ensure!(!fleet.run("n1", "site status")?.contains("beta"));
    fleet.run("n1", "status --wait-healthy --timeout 120")?;

    // The gateway's file lists only its own node.
    fleet.kill("n1", &["holdfastd"]);
    fleet.serves("n1", &authority)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_joins_admits_the_console_from_its_first_start() -> Result<()> {
    let fleet = Fleet::new()?;
    fleet.run("n1", "init example.org --server n1={n1} --with-ca")?;
    fleet.invite("n1", "console --console --address {w}", "w")?;
    let mut invite = fleet.start("n1", "invite n2 --server --address {n2}", "")?;
    fleet.run("n2", &format!("join {}", invite.token("n2")?))?;
    invite.succeeds()?;
    let root = fleet.root("n2");
    eventually(|| Ok(fs::metadata(root.join("etc/holdfast/enrolment/shared/consoles.state"))?))?;
    ensure!(fs::read_to_string(root.join("etc/holdfast/front.toml"))?.contains("probe_password"));
    let log = fs::read_to_string(root.join("var/log/holdfast/holdfast-front.log"))?;
    ensure!(log.matches(" listening").count() == 1, "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_production_guide_ends_with_restores_on_the_backups_machine() -> Result<()> {
    let fleet = Fleet::new()?;
    fleet.run("n1", "init example.org --server n1={n1} --with-ca")?;
    fleet.add_ann_and_deliver("n1", "n1")?;
    fleet.invite("n1", "vault --backup --address {n3}", "n3")?;
    fleet.run("n3", "backup init repository --spare-key spare.key")?;
    eventually(|| fleet.run("n3", &format!("backup drill {ANN}")))?;
    let message = format!("mail restore {ANN} --from-backup --folder INBOX --to Restored");
    fleet.refuses("n1", &message, "on its agent's machine")?;
    fleet.refuses("n3", &message, "dagctl invite NAME --operator")?;

    fleet.invite("n1", "restorer --operator --address {n3}", "n3")?;
    fleet.run("n3", &message)?;
    let restored = fleet.json("n3", &format!("mail list {ANN} --folder Restored"))?;
    ensure!(restored.as_array().is_some_and(|it| it.len() == 1), "{restored}");
    let at = jiff::Timestamp::now();
    fleet.run("n3", &format!("mailbox delete {ANN}"))?;
    fleet.run("n3", &format!("mailbox purge {ANN} --apply"))?;
    fleet.run("n3", &format!("mailbox restore {ANN} --from-backup --at {at} --apply"))?;
    ensure!(
        fleet.json("n3", &format!("mail list {ANN}"))?.as_array().is_some_and(|it| it.len() == 1)
    );
    // The agent keeps its own certificate.
    eventually(|| fleet.run("n3", "backup status")).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_renew_unless_blocked_and_the_backup_restores_through_init() -> Result<()> {
    let fleet = Fleet::new()?;
    let mut init =
        fleet.start("n1", "init example.org --server n1={n1},n2={n2} --witness w={w}", "")?;
    for machine in ["n2", "w"] {
        fleet.run(machine, &format!("join {}", init.token(machine)?))?;
    }
    init.succeeds()?;
    fleet.add_ann_and_deliver("n1", "n1")?;
    fleet.invite("n1", "n2 --renew --days 2m", "n2")?;
    fleet.invite("n1", "gone --backup --address {n4} --days 2m", "n4")?;
    fleet.invite("n1", "vault --backup --address {n3} --days 2m", "n3")?;
    fleet.invite("n1", "desk --operator --address {laptop} --with-ca --days 2m", "laptop")?;
    fleet.run("n3", "backup init repository --spare-key spare.key")?;
    let watched = [("n2", "node"), ("n2", "gateway"), ("n2", "operator"), ("vault", "backup")];
    let all = || watched.iter().map(|it| fleet.expiries(it.0, it.1)).collect::<Result<Vec<_>>>();
    // Until its next report, n2 is listed with the certificates that last a year. The new ones precede the vault's.
    let first = eventually(|| {
        let first = all()?;
        ensure!(first.iter().max() == first.last(), "{first:?}");
        Ok(first)
    })?;
    let blocked = fleet.root("n4").join("etc/holdfast/backup/client.pem");
    let key = fleet.root("n2").join("etc/holdfast/tls/node.key");
    let unchanged = [fs::read(&blocked)?, fs::read(&key)?];
    fleet.run("n1", "access block gone --reason stolen")?;

    let authority = fleet.issue_mail_certificate()?;
    fleet.refuses("n1", "cert install mail.pem public.key", "is not the key")?;
    fleet.refuses("n1", "cert install mail.pem mail.key --host mx.example.net", "not for mx")?;
    fleet.run("n1", "cert install mail.pem mail.key")?;
    ensure!(fleet.holders(&fleet.folder.path().join("mail.key"))? == ["n1", "n2"]);
    fleet.serves("n2", &authority)?;
    fleet.invite("n1", "console --console --address {w}", "w")?;
    fleet.refuses("n1", "domain remove example.org", "`auth.domain`")?;

    wait::for_success(PATIENCE, || {
        let now = all()?;
        ensure!(now.iter().zip(&first).all(|(now, first)| now > first), "{now:?} {first:?}");
        Ok(())
    })?;
    ensure!([fs::read(&blocked)?, fs::read(&key)?] == unchanged);
    fleet.serves("n2", &authority)?;
    // Nothing renews a person's certificate unasked, but the CA keys still help after its expiry.
    eventually(|| fleet.refuses("laptop", "cert list", "dagctl invite NAME --operator"))?;
    fleet.run("laptop", "invite desk --renew")?;
    fleet.run("laptop", "cert list")?;
    eventually(|| fleet.run("n3", "backup status"))?;
    fleet.run("n3", &format!("backup drill {ANN}"))?;

    MACHINES.into_iter().for_each(|machine| fleet.power_off(machine));
    let restore = "--restore n3/etc/holdfast/backup.toml";
    let init = "init example.org --server n1={n1},n2={n2} --witness w={w}";
    fleet.refuses("n1", &format!("{init} {restore}"), "without `--restore`")?;
    let line = format!("init example.org --server n1={{new-n1}} {restore} -o json");
    let output = fleet.run("new-n1", &line)?;
    let summary: Value = serde_json::from_str(output.lines().last().context("a summary")?)?;
    ensure!(summary.get("database") == Some(&Value::Null), "{summary}");
    fleet.serves("new-n1", &fleet.root("new-n1").join(MAIL_AUTHORITY))
}
