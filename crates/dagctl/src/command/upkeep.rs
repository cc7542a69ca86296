//! `dagctl upkeep`: the service that renews certificates, applies shared files and looks after Postfix's queue.

use std::time::Duration;

use daemon::members::Members;
use dag_api::limits::TAKEOVER_MS_MIN;

use crate::enrol::place::Place;
use crate::enrol::profile;
use crate::enrol::services::Service;
use crate::failure::Result;
use crate::target::TargetArgs;
use crate::upkeep::renewer::Renewer;
use crate::upkeep::spool::Spool;
use crate::upkeep::{Upkeep, alerts, filters, holdings, known, monitoring, postfix};

const INTERVAL: Duration = Duration::from_secs(5);

/// The arguments of `dagctl upkeep`.
#[derive(Debug, clap::Args)]
pub struct UpkeepArgs {
    /// Report mail that has waited in Postfix's queue for this long
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = units::duration::seconds)]
    queue_limit: Duration,
    /// Take over the queue of a server that has been silent for this long; at least 30s
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = takeover)]
    takeover_after: Duration,
}

fn takeover(text: &str) -> Result<Duration, String> {
    let time = units::duration::seconds(text).map_err(|error| error.to_string())?;
    let is_enough = time >= Duration::from_millis(TAKEOVER_MS_MIN);
    is_enough.then_some(time).ok_or_else(|| "use at least 30s".into())
}

/// Runs until the process is stopped, or the machine's configuration is gone.
pub async fn run(args: &UpkeepArgs, target: &TargetArgs) -> Result {
    let place = target.cluster.as_deref().map_or(Ok(Place::system()), Place::below)?;
    daemon::log::install("info")?;
    // The package starts the service before the machine belongs to a cluster.
    while place.config("").exists() && matches!(holdings::identity(&place), Ok(None)) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let _lock = place.lock("upkeep", "`dagctl upkeep`")?;
    let (mut upkeep, mut watch) = (Upkeep::new(place.clone(), false), postfix::Watch::default());
    let spool = Spool::start(place.clone(), args.takeover_after);
    let mut logged = Vec::new();
    while place.config("").exists() {
        let done = round(&place, &mut upkeep, &mut watch, &spool, args.queue_limit).await;
        let mut problems = upkeep.problems.clone();
        problems.extend(done.unwrap_or_else(|failure| {
            vec![format!("{} {}", failure.what, failure.why.join("; "))]
        }));
        for problem in problems.iter().filter(|it| !logged.contains(*it)) {
            tracing::warn!(problem, "upkeep is incomplete; retrying");
        }
        logged = problems;
        tokio::time::sleep(INTERVAL).await;
    }
    Ok(())
}

/// Returns the certificates that are due and may not be renewed, with the reasons.
async fn round(
    place: &Place,
    upkeep: &mut Upkeep,
    watch: &mut postfix::Watch,
    spool: &Spool,
    limit: Duration,
) -> Result<Vec<String>> {
    let _services = place.lock_services().await?;
    let Some((mut target, address_of)) = holdings::identity(place)? else { return Ok(Vec::new()) };
    if !place.authorities().join("authority.key").exists() {
        upkeep.renewer = None;
    } else if upkeep.renewer.is_none() {
        let opened = Renewer::open(&place.authorities()).map(|it| upkeep.renewer = Some(it));
        upkeep.note(opened);
    }
    let looked = watch.look(place, limit).await.map(|it| upkeep.postfix = it);
    upkeep.note(looked);
    upkeep.problems.extend(upkeep.postfix.as_mut().and_then(|state| spool.describe(state)));
    if upkeep.postfix.is_some() {
        upkeep.note(filters::hold(place).await);
    }
    if Service::Gateway.settings(place).exists() {
        let rounds = upkeep.gateway_stopped.unwrap_or(0).saturating_add(1);
        upkeep.gateway_stopped =
            Some(if Service::Gateway.is_running(place).await { 0 } else { rounds });
    }
    let mut members =
        Members::open(Some(&place.state("")), target.nodes.iter().map(|it| &it.admin));
    target.nodes = known(members.all());
    let round = upkeep.round(&target, address_of).await?;
    spool.learn(&round.members);
    members.learn(round.members.iter().map(|it| address_of(it).to_owned()).collect());
    upkeep.note(postfix::offer_certificates(place).await);
    // Only a machine with an operator's profile can pass files on.
    if upkeep.postfix.is_some() && place.profile().join(profile::FILE).exists() {
        upkeep.note(alerts::follow(place).await);
        upkeep.note(filters::follow(place, &round).await);
    }
    upkeep.note(monitoring::follow_servers(place, &round.members).await);
    let refused = round.judgements.iter().filter_map(|it| Some((it, it.outcome.err()?)));
    Ok(refused
        .map(|(it, why)| format!("{} on {} is not renewed: {why}", it.name, it.machine))
        .collect())
}
