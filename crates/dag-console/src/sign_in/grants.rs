//! The task that reads the roles of names from the nodes.
//!
//! A service reads the whole table whenever it changes and keeps it on disk, so that people can sign in when no node
//! responds. A personal console asks only about its own certificate.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dag_admin::failure::Failure;
use dag_admin::identity::who_am_i;
use dag_api::access::v1::WhoAmIRequest;
use dag_api::access::v1::identity_service_client::IdentityServiceClient;
use dag_api::admin::v1::ListAccessRequest;
use tokio::time::sleep;
use units::HostPort;

use crate::console::Console;
use crate::lock;
use crate::state::grants::{CURRENT_FOR, Table, own_unfitness, save};

const INTERVAL: Duration = Duration::from_secs(1);
const CALL: Duration = Duration::from_secs(2);

/// Begins to follow the grants. Fails if a node says that a service must not run; silent nodes do not stop it.
pub async fn follow_grants(console: Arc<Console>) -> Result<(), String> {
    let own = who_am_i(&console.admin(CALL)).await.ok();
    let is_service = !console.is_personal();
    if let Some(why) = own.as_ref().filter(|_| is_service).and_then(own_unfitness) {
        return Err(why);
    }
    let (begun, has_responded) = (Instant::now(), own.is_some());
    lock(&console.grants.knowledge).own = own;
    console.spawn(poll);
    // The first person should not be judged by an old table when a new one is on its way.
    while has_responded
        && begun.elapsed() < CURRENT_FOR
        && !lock(&console.grants.knowledge).is_current()
    {
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn poll(console: Arc<Console>) {
    let (mut unsaved, mut last_read) = (None, None::<(Option<(HostPort, u64)>, Instant)>);
    while !console.stopping.is_cancelled() {
        let turn = console.watch.current().turn;
        let revision = revision(&console);
        let is_known = last_read.as_ref().is_some_and(|(read, at)| {
            revision.is_some() && revision == *read && at.elapsed() < CURRENT_FOR / 2
        });
        if !is_known {
            let has_read = match console.is_personal() {
                true => read_own(&console).await,
                false => read_table(&console, &mut unsaved).await,
            };
            last_read = has_read.then(|| (revision, Instant::now()));
        }
        if let Some((revision, _)) = &last_read {
            sleep(if revision.is_some() { INTERVAL / 5 } else { INTERVAL }).await;
            continue;
        }
        // Nodes that refuse the console keep no connection with it, but they do say why.
        if let Ok(own) = who_am_i(&console.admin(CALL)).await {
            let mut knowledge = lock(&console.grants.knowledge);
            knowledge.own = Some(own);
            knowledge.heard = knowledge.heard.max(console.is_personal().then(Instant::now));
        }
        console.watch.changed(turn, INTERVAL).await;
    }
}

/// The node whose status is shown, with the number of its latest change of grants.
fn revision(console: &Console) -> Option<(HostPort, u64)> {
    let link = console.watch.links().into_iter().next().filter(|link| link.channel.is_some())?;
    Some((link.node.admin, link.access_revision?))
}

async fn read_own(console: &Console) -> bool {
    let link = console.watch.links().into_iter().next();
    let Some(channel) = link.and_then(|link| link.channel) else { return false };
    let mut client = IdentityServiceClient::new(channel);
    let Ok(own) = console.way().answer(CALL, client.who_am_i(WhoAmIRequest {})).await else {
        return false;
    };
    let mut knowledge = lock(&console.grants.knowledge);
    (knowledge.own, knowledge.heard) = (Some(own), Some(Instant::now()));
    true
}

/// Asks the node whose status is shown. A table that cannot be saved stays in `unsaved` for the next round.
async fn read_table(console: &Console, unsaved: &mut Option<Table>) -> bool {
    let (grants, snapshot) = (&console.grants, console.watch.current());
    let Some(mut client) = console.watch.links().first().and_then(|link| link.client()) else {
        return false;
    };
    let epoch = snapshot.best().and_then(|it| it.lineage.as_ref()).map_or(0, |it| it.epoch);
    let new = match console.way().answer(CALL, client.list_access(ListAccessRequest {})).await {
        Ok(response) => grants.learn(epoch, &response),
        Err(status) => {
            lock(&grants.knowledge).failure = Some(Failure::of_status("", &status).why.join("; "));
            return false;
        }
    };
    let is_new = new.is_some();
    if let Some(table) = &new {
        console.sessions.revoke(|name| table.grants.get(name).is_some_and(|grant| grant.blocked));
    }
    if let Some((table, file)) = new.or(unsaved.take()).zip(grants.file.clone()) {
        let saved = table.clone();
        let result = tokio::task::spawn_blocking(move || save(&file, &saved)).await;
        if let Err(error) = result.map_err(std::io::Error::other).flatten() {
            if is_new {
                tracing::warn!(%error, "cannot save the grants; a restart would need a node");
            }
            *unsaved = Some(table);
        }
    }
    true
}
