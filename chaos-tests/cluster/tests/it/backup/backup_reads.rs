//! What the nodes offer to a backup agent, called directly: tokens, views, changes, bodies and reports.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use cluster::secured::Secured;
use cluster::work::database_id;
use cluster::{ANN, ask, mail};
use dag_api::admin::v1 as api;
use dag_api::admin::v1::backup_service_client::BackupServiceClient;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::limits::BACKUP_RESPONSE_BYTES_MAX;
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;
use mailbox::backup::{RowSum, body_of, mailbox_of};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::store::sent::{CALM, KIB, MIB, Sent, noise, text};

type Client = BackupServiceClient<Channel>;
type Rows = BTreeMap<Bytes, Bytes>;

const EVE: &str = "eve@example.org";
const DIRECTORY: u64 = DatabaseId::DIRECTORY.0;

fn client(cluster: &ScratchCluster, node: &str) -> anyhow::Result<Client> {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.node(node)?.admin))?;
    let client = Client::new(endpoint.timeout(CALM).connect_lazy());
    Ok(client.max_decoding_message_size(BACKUP_RESPONSE_BYTES_MAX))
}

fn reason<T>(result: Result<T, Status>) -> Option<Reason> {
    Problem::from_status(&result.err()?).map(|problem| problem.reason)
}

/// Repeats a call that fails during an election or while a copy catches up.
async fn insist<T>(mut call: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let end = std::time::Instant::now() + CALM;
    loop {
        match call().await {
            Err(_) if std::time::Instant::now() < end => {}
            result => return result,
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

/// Asks one node, and follows its hint.
async fn token(mut asked: Client, database_id: u64) -> anyhow::Result<api::BackupToken> {
    let request = api::GetTokenRequest { database_id };
    let response = match asked.get_token(request).await {
        Ok(response) => response,
        Err(status) => {
            let hint = Problem::from_status(&status).and_then(|it| it.facts.active_endpoint);
            Client::connect(hint.ok_or(status)?).await?.get_token(request).await?
        }
    };
    response.into_inner().token.context("a token")
}

/// A view that includes everything acknowledged before it was opened.
struct View {
    client: Client,
    view: Option<api::BackupView>,
    cursor: api::BackupCursor,
}

impl View {
    async fn open(cluster: &ScratchCluster, node: &str, database: u64) -> anyhow::Result<Self> {
        let mut client = client(cluster, node)?;
        let opened = insist(async || {
            let token = Some(token(client.clone(), database).await?);
            Ok(client.open_view(api::OpenViewRequest { token }).await?.into_inner())
        });
        let api::OpenViewResponse { view, cursor } = opened.await?;
        Ok(Self { client, view, cursor: cursor.context("a cursor")? })
    }

    /// All rows, which must match the digests.
    async fn rows(&mut self) -> anyhow::Result<Rows> {
        let mut digests = Vec::new();
        if self.view.is_some_and(|view| view.database_id != DIRECTORY) {
            let request = api::ListDigestsRequest { view: self.view, ..Default::default() };
            digests = self.client.list_digests(request).await?.into_inner().digests;
        }
        let mailbox_ids = digests.iter().map(|digest| digest.mailbox_id.clone()).collect();
        let request = api::ReadRowsRequest { view: self.view, mailbox_ids, ..Default::default() };
        let page = self.client.read_rows(request).await?.into_inner();
        ensure!(page.next_page_token.is_empty(), "these few rows fit one page");
        let rows = page.rows.into_iter().map(|row| Some((row.key, row.value?)));
        let rows: Rows = rows.collect::<Option<_>>().context("every row has a value")?;
        for digest in digests {
            let is_own =
                |key: &Bytes| mailbox_of(key).is_some_and(|it| it.0 == digest.mailbox_id[..]);
            let sum = RowSum::of(rows.iter().filter(|(key, _)| is_own(key)));
            ensure!(sum.digest() == digest.digest[..], "the rows do not match {digest:?}");
        }
        Ok(rows)
    }

    async fn changes(
        &mut self,
        since: &api::BackupCursor,
    ) -> Result<api::ReadChangesResponse, Status> {
        let (view, since) = (self.view, Some(since.clone()));
        let request = api::ReadChangesRequest { view, since, ..Default::default() };
        Ok(self.client.read_changes(request).await?.into_inner())
    }

    /// Fails unless the journal alone leads from an earlier view's rows to this one's.
    async fn expect_to_follow(
        &mut self,
        earlier: &(api::BackupCursor, Rows),
    ) -> anyhow::Result<()> {
        let (changes, mut rows) = (self.changes(&earlier.0).await?, earlier.1.clone());
        ensure!(changes.accepted && changes.next_page_token.is_empty(), "{changes:?}");
        for api::BackupRow { key, value } in changes.rows {
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
        ensure!(rows != earlier.1 && rows == self.rows().await?, "the changes are incomplete");
        Ok(())
    }

    async fn state(mut self) -> anyhow::Result<(api::BackupCursor, Rows)> {
        let rows = self.rows().await?;
        Ok((self.cursor, rows))
    }

    /// The bodies that its rows reference, by their hashes.
    async fn bodies(&mut self) -> anyhow::Result<BTreeMap<Bytes, Vec<u8>>> {
        let mut hashes = Vec::new();
        for (key, value) in self.rows().await? {
            hashes.extend(body_of(&key, &value)?.map(|it| Bytes::from(it.digest.to_vec())));
        }
        let (mut bodies, mut offset) = (BTreeMap::<_, Vec<u8>>::new(), 0);
        while !hashes.is_empty() {
            let request =
                api::ReadBodiesRequest { view: self.view, hashes: hashes.clone(), offset };
            let page = self.client.read_bodies(request).await?.into_inner();
            for chunk in page.chunks {
                let plain = match chunk.compressed {
                    true => compression::expand_all(&chunk.data, chunk.length as usize)?,
                    false => chunk.data,
                };
                bodies.entry(chunk.hash).or_default().extend_from_slice(&plain);
            }
            hashes.drain(..page.finished as usize);
            offset = page.next_offset;
        }
        Ok(bodies)
    }
}

/// Reports a backup that is complete until now, and returns what the DAG then knows.
pub async fn report(
    channel: Channel,
    id: &str,
    mailboxes: u64,
) -> anyhow::Result<api::BackupStatus> {
    let progress = api::BackupProgress {
        newest_dag_version: dag_types::ReadableVersions::OURS.newest.0,
        location: format!("s3://{id}"),
        complete_until_ms: u64::MAX,
        mailboxes,
        ..Default::default()
    };
    let request = api::ReportBackupRequest {
        dag_id: dag_id(&channel).await?,
        repository_id: id.into(),
        progress: Some(progress),
        forwarded: false,
    };
    Client::new(channel).report_backup(request).await?.into_inner().backup.context("a backup")
}

async fn status_at(channel: &Channel) -> anyhow::Result<api::GetStatusResponse> {
    let mut client = DagAdminServiceClient::new(channel.clone());
    Ok(client.get_status(api::GetStatusRequest {}).await?.into_inner())
}

async fn dag_id(channel: &Channel) -> anyhow::Result<Bytes> {
    Ok(status_at(channel).await?.dag_id)
}

/// Creates DB1 with mailboxes for Ann and Eve, and returns its id.
async fn with_mail(cluster: &ScratchCluster) -> anyhow::Result<(Sent, u64)> {
    let mut sent = Sent::to_new_database(cluster)?;
    ask::json(cluster, &format!("mailbox create {EVE} --db DB1"))?;
    sent.deliver(EVE, text(0, 4 * KIB)).await?;
    Ok((sent, database_id(&ask::status(cluster)?, "DB1")?.0))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_copy_gives_all_changed_rows_and_whole_bodies_also_after_a_failover()
-> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    let ((mut sent, database), names) = (with_mail(&cluster).await?, cluster.names());
    // Only one node is read at first. The others start their journals because of the report.
    let channel = |name: &str| {
        let address = format!("http://{}", cluster.node(name)?.admin);
        anyhow::Ok(Endpoint::from_shared(address)?.connect_lazy())
    };
    report(channel(&names[0])?, "first", 2).await?;
    for name in &names {
        insist(async || status_at(&channel(name)?).await?.backups.pop().context("no backup"))
            .await?;
    }
    let passive = ask::passive(&cluster, "DB1")?;
    let mail = View::open(&cluster, &passive, database).await?.state().await?;
    let directory = View::open(&cluster, &passive, DIRECTORY).await?.state().await?;
    ensure!(directory.1.len() == 2, "{directory:?}");

    sent.deliver_all((1..40).map(|number| text(number, 4 * KIB)), 8).await?;
    sent.deliver_all([text(40, 9 * MIB), noise(41, 5 * MIB)], 1).await?;
    // The sweeps of a purge remove rows without a new MODSEQ.
    mail::purge(&cluster, EVE)?;
    let lost = ask::active(&cluster, "DB1")?;
    View::open(&cluster, &lost, database).await?.expect_to_follow(&mail).await?;
    cluster.kill(&lost)?;
    sent.deliver(ANN, text(42, 4 * KIB)).await?;

    let of_ann = sent.messages.iter().filter(|message| message.address == ANN);
    let hashed = |body: &Bytes| (blake3::hash(body).as_bytes().to_vec().into(), body.to_vec());
    let expected: BTreeMap<Bytes, _> = of_ann.map(|message| hashed(&message.content)).collect();
    for name in names.iter().filter(|name| **name != lost) {
        View::open(&cluster, name, DIRECTORY).await?.expect_to_follow(&directory).await?;
        let mut view = View::open(&cluster, name, database).await?;
        view.expect_to_follow(&mail).await?;
        let bodies = view.bodies().await?;
        ensure!(expected.iter().all(|(hash, body)| bodies.get(hash) == Some(body)), "on {name}");
        let forked = api::BackupCursor { digest: vec![7; 16].into(), ..mail.0.clone() };
        ensure!(view.changes(&forked).await? == Default::default(), "another history on {name}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_witness_nor_an_isolated_or_lagging_copy_passes_for_current() -> anyhow::Result<()>
{
    let mut cluster = Scratch::shape("two-servers").formed().await?;
    let (_, database_id) = with_mail(&cluster).await?;
    let (active, passive) = (ask::active(&cluster, "DB1")?, ask::passive(&cluster, "DB1")?);
    let witness = cluster.nodes().iter().find(|it| it.witness).context("a witness")?.name.clone();
    let good = insist(async || token(client(&cluster, &witness)?, database_id).await).await?;
    let request = api::GetTokenRequest { database_id };
    for node in [&witness, &passive] {
        let refusal = reason(client(&cluster, node)?.get_token(request).await);
        ensure!(refusal == Some(Reason::NotActiveCopy), "{node}: {refusal:?}");
    }
    let later = good.entry.map(|it| api::LogEntryId { index: it.index + 1_000, ..it });
    let other_term = good.entry.map(|it| api::LogEntryId { term: it.term + 1, ..it });
    for (node, token, expected) in [
        (&witness, good.clone(), Reason::NotActiveCopy),
        (&passive, api::BackupToken { entry: later, ..good.clone() }, Reason::CopyBehind),
        (&passive, api::BackupToken { entry: other_term, ..good.clone() }, Reason::CopyBehind),
        (&passive, api::BackupToken { generation: 2, ..good.clone() }, Reason::CopyBehind),
        (&passive, api::BackupToken { dag_id: Bytes::new(), ..good.clone() }, Reason::WrongDag),
        (&passive, api::BackupToken { database_id: 0, ..good.clone() }, Reason::InvalidRequest),
    ] {
        let request = api::OpenViewRequest { token: Some(token) };
        let refusal = reason(client(&cluster, node)?.open_view(request.clone()).await);
        ensure!(refusal == Some(expected), "{node}: {refusal:?} for {request:?}");
    }
    // The active copy does not know yet that it is alone.
    cluster.kill_all(&[passive, witness])?;
    let refusal = reason(client(&cluster, &active)?.get_token(request).await);
    ensure!(refusal.is_some_and(Reason::is_retryable), "{refusal:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_delays_neither_an_erasure_nor_a_stop() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("single-node").formed().await?;
    let ((mut sent, database), node) = (with_mail(&cluster).await?, cluster.names().remove(0));
    let secret = crate::store::scanner::word("read by a backup");
    let message =
        [&text(1, 200 * KIB), secret.as_bytes(), b" ", secret.as_bytes(), b"\r\n"].concat();
    sent.deliver(EVE, message).await?;
    let is_stored = || {
        anyhow::Ok(
            crate::store::scanner::scan(cluster.folder())?.iter().any(|it| it.word == secret),
        )
    };
    let mut view = View::open(&cluster, &node, database).await?;
    mail::purge(&cluster, EVE)?;
    ensure!(view.bodies().await?.len() == 2 && is_stored()?, "the view keeps its bodies");
    // This is less than the time after which an unused view ends.
    ask::json(&cluster, "db erase DB1 --apply --timeout 45")?;
    let cursor = view.cursor.clone();
    ensure!(reason(view.changes(&cursor).await) == Some(Reason::ViewExpired));
    ensure!(!is_stored()?, "erased content is left");

    let _open = View::open(&cluster, &node, database).await?;
    ensure!(cluster.stop(&node)?, "the node had to be killed");
    Ok(())
}

fn lint_codes(cluster: &ScratchCluster) -> anyhow::Result<Vec<String>> {
    let shown: Value = serde_json::from_slice(&cluster.try_dagctl(["lint", "-o", "json"])?.stdout)?;
    let findings = shown["findings"].as_array().context("findings")?.iter();
    let codes = findings.filter_map(|finding| finding["code"].as_str());
    Ok(codes.filter(|code| code.contains("BACKUP")).map(str::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_reach_every_node_and_survive_a_restart_without_filling_the_log()
-> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.admit("backup", "vault", "backup")?;
    ensure!(lint_codes(&cluster)? == ["NO_BACKUP"]);
    let (names, leader) = (cluster.names(), ask::control_leader(&cluster)?);
    let follower = names.iter().find(|name| **name != leader).context("a follower")?;
    let channel = cluster.channel_as("vault", cluster.node(follower)?.admin)?;
    let log_index = async || {
        anyhow::Ok(status_at(&channel).await?.control.context("a control group")?.applied_index)
    };
    let before = log_index().await?;
    for mailboxes in 1..=200 {
        report(channel.clone(), "main", mailboxes).await?;
    }
    ensure!(log_index().await? < before + 20, "each report is an entry");
    for node in cluster.nodes() {
        let channel = cluster.channel_as("vault", node.admin)?;
        insist(async || {
            let backup = status_at(&channel).await?.backups.pop().context("no backup")?;
            ensure!(backup.progress.is_some_and(|it| it.mailboxes == 200), "an older report");
            Ok(())
        })
        .await?;
    }
    ensure!(lint_codes(&cluster)? == ["BACKUP_NOT_LOCKED", "BACKUP_NOT_DRILLED"]);

    let drill = api::BackupDrill { failure: "no\u{1b}[2J key\n".into(), ..Default::default() };
    let request = api::ReportDrillRequest {
        dag_id: dag_id(&channel).await?,
        repository_id: "main".into(),
        drill: Some(drill),
        ..Default::default()
    };
    let mut client = Client::new(channel.clone());
    let stranger = api::ReportDrillRequest { dag_id: vec![1; 16].into(), ..request.clone() };
    ensure!(reason(client.report_drill(stranger).await) == Some(Reason::WrongDag));
    client.report_drill(request).await?;
    let described = client.describe_dag(api::DescribeDagRequest { with_audit: true }).await?;
    let api::DescribeDagResponse { definition, databases, grants, audit, .. } =
        described.into_inner();
    ensure!(definition.is_some_and(|it| it.nodes.len() == 3) && databases.len() == 2);
    ensure!(grants.iter().any(|it| it.name == "vault" && it.roles == ["backup"]), "{grants:?}");
    ensure!(audit.iter().any(|it| it.action == "grant"), "{audit:?}");
    ensure!(audit.iter().all(|it| !it.action.contains("backup")), "{audit:?}");

    cluster.kill_all(&names)?;
    cluster.restart(&names).await?;
    let status = ask::wait_healthy(&cluster, CALM)?;
    let backup = &status["backups"][0];
    ensure!(backup["mailboxes"] == 200 && backup["age_ms"].is_u64(), "{backup}");
    ensure!(backup["last_drill"]["passed"] == false, "{backup}");
    ensure!(status["verdict"]["advice"].to_string().contains("dagctl backup drill"), "{status}");
    let page = cluster.dagctl(["status"])?;
    ensure!(
        page.contains("s3://main") && page.contains("FAILED") && !page.contains('\u{1b}'),
        "{page}"
    );

    cluster.refused_as("vault", "backup forget main", Reason::RoleMissing)?;
    ask::json(&cluster, "backup forget s3://main")?;
    ask::wait_for(&cluster, "it is forgotten", CALM, |status| status["backups"][0].is_null())?;
    cluster.events("forget backup", 1).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_who_reads_like_an_agent_is_audited() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    cluster.admit("backup", "vault", "backup")?;
    let database = database_id(&ask::status(&cluster)?, "DB1")?.0;
    for name in ["vault", "operator"] {
        let mut client = Client::new(cluster.channel_as(name, cluster.nodes()[0].admin)?);
        let token = Some(token(client.clone(), database).await?);
        client.open_view(api::OpenViewRequest { token }).await?;
    }
    let events = cluster.events("read all mail", 1)?;
    ensure!(events.len() == 1 && events[0]["who"] == "operator", "{events:?}");
    Ok(())
}
