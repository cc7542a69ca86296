//! From the SIGKILL of the active node to the first acknowledgement of a write that was sent after
//! it. Writes are sent to every surviving node every ten milliseconds, as front ends that know no
//! better would.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use dag_admin::dag_file::Timeouts;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::mailbox::v1::{DeliverHeader, DeliverMessageRequest};
use local_cluster::Lifetime;
use local_cluster::mail::Pool;
use tokio::sync::mpsc;
use tonic::Request;

use crate::arena::{Arena, Layout};
use crate::report::Report;
use crate::statistics::millis;

const EVERY: Duration = Duration::from_millis(10);
const GIVE_UP: Duration = Duration::from_secs(30);

/// Kills the active node so many times.
pub async fn run(
    folder: &Path,
    shape: &str,
    trials: u32,
    timeouts: Timeouts,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut arena = Arena::of(folder, Layout::new(shape, 1, 1)?.timeouts(timeouts)).await?;
    let database = arena.databases[0].database;
    let (mut all_ms, mut in_site) = (Vec::new(), 0);
    for trial in 0..trials {
        let victim = arena.active(database).await?;
        all_ms.push(millis(one(&mut arena, &victim, trial).await?));
        let now = arena.active(database).await?;
        let site = |node: &str| Ok::<_, anyhow::Error>(arena.cluster.node(node)?.site.clone());
        in_site += usize::from(site(&now)? == site(&victim)?);
        arena.cluster.start(&victim, Lifetime::WithParent).await?;
        arena.dagctl(&["status", "--wait-healthy", "--timeout", "60"])?;
    }
    arena.verify()?;
    let subject =
        format!("`kill -9` of the active node of `{shape}`, timeouts `{}`", timeouts.name());
    report.series(format!("{subject}, until the next acknowledged write, ms"), all_ms)?;
    report.figures(&subject, &[("failovers within the site", in_site as f64)])
}

/// Kills a node, and gives the time until a write to the first mailbox is acknowledged.
pub async fn one(arena: &mut Arena, victim: &str, trial: u32) -> anyhow::Result<Duration> {
    let target = arena.databases[0].clone();
    let survivors = arena.cluster.names().into_iter().filter(|name| name != victim);
    let mut services = Vec::new();
    for name in survivors {
        services.push(MailboxServiceClient::new(arena.channel(&name).await?));
    }
    let pool = Pool::new(1, 4_096);
    arena.cluster.kill(victim)?;
    let killed = Instant::now();
    let (first, mut acknowledged) = mpsc::unbounded_channel();
    for count in 0_u64.. {
        for (place, service) in services.iter().enumerate() {
            let header = DeliverHeader {
                delivery_id: format!("gap-{trial}-{count}-{place}"),
                database_id: target.database,
                recipients: vec![target.mailboxes[0].clone()],
                size: 4_096,
                ..DeliverHeader::default()
            };
            let content = pool.mail(u64::from(trial) << 32 | count << 8 | place as u64).into();
            let mut request = Request::new(DeliverMessageRequest { header: Some(header), content });
            request.set_timeout(Duration::from_secs(2));
            let (mut service, first) = (service.clone(), first.clone());
            tokio::spawn(async move {
                if service.deliver_message(request).await.is_ok() {
                    let _ = first.send(Instant::now());
                }
            });
        }
        if let Ok(Some(at)) = tokio::time::timeout(EVERY, acknowledged.recv()).await {
            return Ok(at - killed);
        }
        ensure!(killed.elapsed() < GIVE_UP, "nobody took over within {GIVE_UP:?}");
    }
    unreachable!("the loop ends by an answer or by giving up")
}
