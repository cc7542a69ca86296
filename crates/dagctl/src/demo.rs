//! `dagctl demo`: the whole story in a minute, on this machine, with real processes.
//!
//! Two sites of two nodes and a witness; mails on their way in; the node that serves them killed
//! in the middle; every mail fetched again and compared byte for byte; all copies compared with one
//! another.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dag_admin::connect::{connect, failure};
use dag_admin::databases::{await_mounted, create_one};
use dag_admin::reader;
use dag_api::limits::MESSAGE_BYTES_MAX;
use dag_client::Client;
use futures::TryStreamExt as _;
use local_cluster::{Lifetime, LocalCluster, UpOptions};
use serde::Serialize;

use crate::admin::Admin;
use crate::command::{dag, db, local, status};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::deliver::{Mail, Report, deliver};
use crate::names::{self, Names};
use crate::output::{Form, bytes};
use crate::progress::{BYTES, Progress};
use crate::suggestion::quoted;
use crate::target;
use crate::way::Way;

/// What the demonstration does.
#[derive(Debug, clap::Args)]
pub struct DemoArgs {
    /// Mail to import: a directory, an mbox file or a Maildir [default: generated messages]
    #[arg(long, value_name = "PATH")]
    mail: Option<PathBuf>,
    /// Number of messages to generate
    #[arg(long, default_value_t = 5_000)]
    count: u64,
    /// Directory for the cluster's files [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
    /// Leave the cluster running afterwards. Requires --folder
    #[arg(long, requires = "folder")]
    keep: bool,
    /// Directory that contains the Holdfast binaries [default: the directory of dagctl]
    #[arg(long, value_name = "DIR")]
    bins: Option<PathBuf>,
}

/// What is held in memory for the comparison at the end.
const MAIL_BYTES_MAX: u64 = 1 << 30;
const PATIENCE: Duration = Duration::from_secs(120);
const DATABASES: [&str; 2] = ["DB1", "DB2"];
const MAILBOXES: u64 = 8;

/// The times of a demonstration.
#[derive(Debug, Default, Serialize)]
struct Times {
    cluster_up_seconds: f64,
    dag_created_seconds: f64,
    databases_created_seconds: f64,
    import: Report,
    killed_node: String,
    new_active_node: String,
    failover_ms: u64,
    mails_compared: u64,
    bytes_compared: u64,
    compare_seconds: f64,
    node_back_seconds: f64,
    digests_equal: bool,
    total_seconds: f64,
}

/// Runs the demonstration; ends and removes the cluster, whatever happens.
pub async fn run(args: DemoArgs, form: Form) -> Result {
    let begin = Instant::now();
    let scratch = tempfile::Builder::new().prefix("holdfast-demo-").tempdir()?;
    let folder = args.folder.clone().unwrap_or_else(|| scratch.path().join("cluster"));
    let lifetime = if args.keep { Lifetime::Detached } else { Lifetime::WithParent };
    form.say("A DAG with two sites of two nodes each, and a witness at a third site.");
    let mut cluster = LocalCluster::up(UpOptions {
        shape: local::find_shape("two-site-witness")?,
        folder,
        bins: args.bins.clone().map_or_else(local::own_folder, Ok)?,
        lifetime,
        settings: Vec::new(),
        timeouts: None,
        tls: false,
    })
    .await?;
    let mut times = Times { cluster_up_seconds: begin.elapsed().as_secs_f64(), ..Times::default() };
    let told = Story { args: &args, form, lifetime }.tell(&mut cluster, &mut times).await;
    if told.is_err() {
        for name in cluster.names() {
            let tail = cluster.log_tail(&name).unwrap_or_default();
            let lines: Vec<&str> = tail.lines().rev().take(5).collect();
            let lines: Vec<&str> = lines.into_iter().rev().collect();
            form.say(format!("--- the last lines of node {name}:\n{}", lines.join("\n")));
        }
    }
    if !args.keep {
        cluster.down()?;
    }
    told?;
    times.total_seconds = begin.elapsed().as_secs_f64();
    form.print(&times, |times| summary(times, args.keep.then(|| cluster.folder())))
}

struct Story<'a> {
    args: &'a DemoArgs,
    form: Form,
    lifetime: Lifetime,
}

impl Story<'_> {
    async fn tell(&self, cluster: &mut LocalCluster, times: &mut Times) -> Result {
        let admin = Admin::new(target::of(cluster)?, Some(PATIENCE));
        self.form(cluster, &admin, times).await?;
        let client = connect(&admin).await?;
        create_mailboxes(&client, &admin).await?;
        let mails = self.mails()?;
        self.deliver(cluster, &admin, &client, &mails, times).await?;
        self.compare(&client, &mails, times).await?;
        self.bring_back(cluster, times).await?;
        self.verify(&admin, times).await?;
        status::wait_healthy(&admin).await?;
        // Programs get the summary alone.
        let shown = dag_admin::view::status::shown(&admin.survey().await?);
        self.form.say(format!("\n{}", status::show(&shown)));
        Ok(())
    }

    async fn form(&self, cluster: &LocalCluster, admin: &Admin, times: &mut Times) -> Result {
        let begin = Instant::now();
        dag::create(&cluster.dag_file(), &Way::default(), false, PATIENCE, Form::Quiet).await?;
        times.dag_created_seconds = begin.elapsed().as_secs_f64();
        let begin = Instant::now();
        for name in DATABASES {
            create_one(name, &[], None, admin).await?;
        }
        times.databases_created_seconds = begin.elapsed().as_secs_f64();
        await_mounted(&DATABASES, admin).await?;
        status::wait_healthy(admin).await?;
        self.form.say(format!(
            "DAG created in {:.1} s, databases {} in {:.1} s.",
            times.dag_created_seconds,
            DATABASES.join(" and "),
            times.databases_created_seconds
        ));
        Ok(())
    }

    fn mails(&self) -> Result<Vec<Mail>> {
        let Some(path) = &self.args.mail else {
            let mail = |number| {
                let content = local_cluster::mail::mixed(number).into();
                Mail { origin: format!("generated mail {number}"), content }
            };
            return Ok((0..self.args.count).map(mail).collect());
        };
        let found = mail_import::files::Scope { merge: true, ..Default::default() }
            .survey(std::slice::from_ref(path));
        let size = found.bytes;
        if size > MAIL_BYTES_MAX {
            let what = "Cannot use these messages for the demonstration.";
            return Err(Failure::new(Exit::Failed, what)
                .why(format!(
                    "{} has {}; the demonstration compares at most {}",
                    path.display(),
                    bytes(size),
                    bytes(MAIL_BYTES_MAX)
                ))
                .next("dagctl mail import    (has no such limit)"));
        }
        let mut mails = Vec::new();
        found.read(mail_import::files::Kind::Auto, MESSAGE_BYTES_MAX, |item| {
            if let mail_import::files::Item::Mail(mail, _) = item {
                mails.push(Mail { origin: mail.origin, content: mail.content.into() });
            }
            true
        });
        Ok(mails)
    }

    /// Delivers all mails; when a third is in, kills the node that serves the first database.
    async fn deliver(
        &self,
        cluster: &mut LocalCluster,
        admin: &Admin,
        client: &Client,
        mails: &[Mail],
        times: &mut Times,
    ) -> Result {
        let victim = active_of(DATABASES[0], admin).await?;
        let size: u64 = mails.iter().map(|mail| mail.content.len() as u64).sum();
        self.form.say(format!(
            "Delivering {} messages ({}) to {MAILBOXES} mailboxes; node {victim} serves {}.",
            mails.len(),
            bytes(size),
            DATABASES[0]
        ));
        let killing_at = mails.len() as u64 / 3;
        let mut killed = None;
        let progress = Progress::new(BYTES, size, self.form);
        let acknowledged = |size, count| {
            progress.add(size);
            progress.tell(count);
            if count >= killing_at && killed.is_none() {
                killed = Some(cluster.kill(&victim));
            }
        };
        let recipient = |number| address(number % MAILBOXES);
        times.import = deliver(client, mails, recipient, acknowledged).await?;
        progress.end();
        killed.ok_or_else(|| {
            Failure::new(
                Exit::Failed,
                "There were too few messages to kill a node during delivery.",
            )
        })??;
        times.failover_ms = times.import.longest_gap_ms;
        times.new_active_node = active_of(DATABASES[0], admin).await?;
        self.form.say(format!(
            "kill -9 of node {victim} during delivery: the longest pause was {} ms; node {} took \
             over {}.\n{} messages acknowledged in {:.1} s, {:.0} per second.",
            times.failover_ms,
            times.new_active_node,
            DATABASES[0],
            times.import.stored + times.import.already_there,
            times.import.seconds,
            times.import.rate
        ));
        times.killed_node = victim;
        Ok(())
    }

    /// Fetches every mail again. Each original must come back once, byte for byte, and nothing else.
    async fn compare(&self, client: &Client, mails: &[Mail], times: &mut Times) -> Result {
        let begin = Instant::now();
        let mut expected: HashMap<(String, Bytes), u64> = HashMap::new();
        for (number, mail) in (0..).zip(mails) {
            let content = Bytes::copy_from_slice(&mail.content);
            *expected.entry((address(number % MAILBOXES), content)).or_default() += 1;
        }
        for number in 0..MAILBOXES {
            let address = address(number);
            let inbox = reader::folder(client, &address, None).await?;
            let messages = reader::list(client, &address, &inbox).await?;
            let mut take = |fetched: dag_client::Fetched| {
                times.mails_compared += 1;
                times.bytes_compared += fetched.content.len() as u64;
                match expected.get_mut(&(address.clone(), fetched.content)) {
                    Some(left) if *left > 0 => {
                        *left -= 1;
                        Ok(())
                    }
                    _ => Err(Failure::new(
                        Exit::Failed,
                        format!(
                            "Message {} of {address} was never sent, or is a duplicate.",
                            fetched.message.uid
                        ),
                    )),
                }
            };
            let fetched = reader::fetch_all(client, &address, &inbox, &messages);
            fetched.try_for_each(|it| std::future::ready(take(it))).await?;
        }
        let missing: u64 = expected.values().sum();
        if missing > 0 {
            return Err(Failure::new(Exit::Failed, format!("{missing} messages are missing.")));
        }
        times.compare_seconds = begin.elapsed().as_secs_f64();
        self.form.say(format!(
            "All {} messages ({}) were read back byte for byte in {:.1} s; none is missing or \
             duplicated.",
            times.mails_compared,
            bytes(times.bytes_compared),
            times.compare_seconds
        ));
        Ok(())
    }

    async fn bring_back(&self, cluster: &mut LocalCluster, times: &mut Times) -> Result {
        let begin = Instant::now();
        cluster.start(&times.killed_node, self.lifetime).await?;
        let admin = Admin::new(target::of(cluster)?, Some(PATIENCE));
        status::wait_healthy(&admin).await?;
        times.node_back_seconds = begin.elapsed().as_secs_f64();
        self.form.say(format!(
            "Node {} restarted, and its copies were healthy again after {:.1} s.",
            times.killed_node, times.node_back_seconds
        ));
        Ok(())
    }

    async fn verify(&self, admin: &Admin, times: &mut Times) -> Result {
        for name in DATABASES {
            let verdict = db::verify::verify_one(name, Duration::from_secs(30), admin).await?;
            if !verdict.equal {
                return Err(Failure::new(
                    Exit::Unhealthy,
                    format!("The copies of {name} are not all equal: {}.", verdict.counts()),
                )
                .next("dagctl db verify"));
            }
            let copies = verdict.copies.len();
            self.form.say(format!(
                "{name}: all {copies} copies are identical at entry {}.",
                verdict.mark_index
            ));
        }
        times.digests_equal = true;
        Ok(())
    }
}

fn address(number: u64) -> String {
    format!("reader{number}@example.org")
}

async fn create_mailboxes(client: &Client, admin: &Admin) -> Result {
    let status = admin.get_status().await?;
    let databases: Vec<_> = status.databases.iter().map(|db| db.database_id).collect();
    for number in 0..MAILBOXES {
        let database = dag_types::DatabaseId(databases[number as usize % databases.len()]);
        let id = uuid::Uuid::new_v4().to_string();
        let made = client.create_mailbox_in(&address(number), Some(database), id).await;
        made.map_err(|error| failure("Cannot create the mailboxes.", &error))?;
    }
    Ok(())
}

async fn active_of(database: &str, admin: &Admin) -> Result<String> {
    let status = await_mounted(&[database], admin).await?;
    Ok(Names::of(&status).name(names::database(&status, database)?.active_node))
}

/// `kept` is the directory of a cluster that is left running.
fn summary(times: &Times, kept: Option<&Path>) -> String {
    let end = match kept.map(|folder| quoted(&folder.to_string_lossy())) {
        None => "Nothing is left behind.".to_owned(),
        Some(folder) => format!(
            "The cluster is still running.\n\n\
             To add a gateway, which a console then probes: holdfast-front --local {folder}\n\
             To see it in a browser: dagctl console --cluster {folder}\n\
             To stop it and delete its data: dagctl local down --wipe --cluster {folder}"
        ),
    };
    format!(
        "\nDone in {:.1} s: startup {:.1} s, DAG {:.1} s, databases {:.1} s, {} messages at \
         {:.0}/s with a pause of {} ms at the kill, comparison {:.1} s, node recovery {:.1} s. \
         {end}",
        times.total_seconds,
        times.cluster_up_seconds,
        times.dag_created_seconds,
        times.databases_created_seconds,
        times.mails_compared,
        times.import.rate,
        times.failover_ms,
        times.compare_seconds,
        times.node_back_seconds,
    )
}
