//! Deliveries through the gateway's `listen.api`, in turn with `dag-client`, and its memory under the largest messages.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use bytes::Bytes;
use cluster::api_socket::{ApiSocket, BUDGET_BYTES, delivery};
use dag_api::limits::MESSAGE_BYTES_MAX;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_client::Delivery;
use futures::future::try_join_all;
use local_cluster::Lifetime;
use local_cluster::mail::Pool;
use tonic::Code;
use tonic::transport::Channel;

use crate::arena::Arena;
use crate::load::{self, Supply, Window};
use crate::report::Report;

const ROUNDS: u64 = 5;
const CALLERS: usize = 64;
const LARGE_CALLERS: usize = 16;

/// Measures the rates, the delay after a kill, and the memory.
pub async fn run(folder: &Path, seconds: Duration, report: &mut Report) -> anyhow::Result<()> {
    let mut arena = Arena::up(folder, "three-node", 1, CALLERS).await?;
    let socket =
        ApiSocket::start(&arena.cluster, &testkit::scratch::bins()?, "log_level = 'warn'")?;
    let (stub, client) = (socket.connect().await?, arena.client()?);
    let (session, target) = (client.session(), arena.databases[0].clone());
    let count = Cell::new(0_u64);
    let next = |caller: usize| {
        (format!("api-{}", count.replace(count.get() + 1)), &*target.mailboxes[caller].address)
    };
    let through_socket = async |caller: usize, mail: Bytes| {
        let (id, address) = next(caller);
        deliver(stub.clone(), &id, address, mail).await
    };
    let through_client = async |caller: usize, mail: Bytes, is_session: bool| {
        let (id, address) = next(caller);
        let delivery = Delivery::new(id, [address], mail);
        let done = if is_session {
            session.deliver(delivery).await
        } else {
            client.deliver(delivery).await
        };
        ensure!(done?.all_stored(), "a message was not stored");
        anyhow::Ok(())
    };

    let mut rates = [const { Vec::new() }; 3];
    for run in 0..3 * ROUNDS {
        let (way, supply) = (run as usize % 3, Supply::new(4_096, run));
        let deliver = async |caller, mail| match way {
            0 => through_socket(caller, mail).await,
            _ => through_client(caller, mail, way == 2).await,
        };
        let tally =
            load::closed_by(&supply, CALLERS, Window::after_warm_up(seconds), deliver).await?;
        rates[way].push(tally.acknowledged as f64 / seconds.as_secs_f64());
    }
    for (way, values) in
        ["listen.api", "calls of dag-client", "a session of dag-client"].iter().zip(&rates)
    {
        report.series(
            format!("4 KB deliveries a second by {CALLERS} callers, {way}"),
            values.clone(),
        )?;
    }
    for (way, values) in ["calls", "a session"].iter().zip(&rates[1..]) {
        let ratios = rates[0].iter().zip(values).map(|(socket, client)| socket / client).collect();
        report.series(format!("Rate of listen.api as a share of {way} of dag-client"), ratios)?;
    }

    let (pool, mut delays) = (Pool::new(1, 4_096), Vec::new());
    for round in 0..ROUNDS {
        let victim = arena.active(target.database).await?;
        let mail = || Bytes::from(pool.mail(round));
        tokio::try_join!(through_socket(0, mail()), through_client(1, mail(), false))?;
        arena.cluster.kill(&victim)?;
        let killed = Instant::now();
        let (socket, client) = tokio::try_join!(
            async { through_socket(0, mail()).await.map(|()| killed.elapsed()) },
            async { through_client(1, mail(), false).await.map(|()| killed.elapsed()) },
        )?;
        delays.push(socket.as_secs_f64() - client.as_secs_f64());
        arena.cluster.start(&victim, Lifetime::WithParent).await?;
        arena.dagctl_beside(&["status", "--wait-healthy", "--timeout", "90"]).await?;
    }
    report.series("Seconds that listen.api adds to a failover of dag-client".to_owned(), delays)?;

    let pool = Pool::new(1, MESSAGE_BYTES_MAX as usize);
    let mails: Vec<Bytes> = (0..LARGE_CALLERS).map(|it| pool.mail(it as u64).into()).collect();
    let (before, begin) = (socket.peak_bytes()?, Instant::now());
    try_join_all(mails.into_iter().enumerate().map(|(caller, mail)| through_socket(caller, mail)))
        .await?;
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let figures = [
        ("seconds", begin.elapsed().as_secs_f64()),
        ("peak of the gateway before, MiB", mib(before)),
        ("peak of the gateway, MiB", mib(socket.peak_bytes()?)),
        ("budget, MiB", mib(BUDGET_BYTES)),
    ];
    report.figures(&format!("{LARGE_CALLERS} callers of listen.api with 64 MiB each"), &figures)
}

/// Follows the socket's one rule.
async fn deliver(
    mut stub: MailboxServiceClient<Channel>,
    id: &str,
    address: &str,
    mail: Bytes,
) -> anyhow::Result<()> {
    let begin = Instant::now();
    loop {
        match stub.deliver_message(delivery(id, &[address], mail.clone())).await {
            Err(status)
                if status.code() == Code::Unavailable && begin.elapsed().as_secs() < 600 =>
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            result => return Ok(result.map(drop)?),
        }
    }
}
