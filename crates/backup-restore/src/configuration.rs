//! Gives a new DAG the databases, settings and grants of the saved one.

use std::time::Duration;

use dag_admin::admin::{Admin, Client};
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_api::admin::v1::{
    AccessChange, ChangeAccessRequest, ChangeSettingsRequest, CreateDatabaseRequest, DagSettings,
    Database, Grant, Survive,
};

const ATTEMPT: Duration = Duration::from_secs(15);
/// The most names that one change of access may have.
const GRANTS: usize = 10_000;

/// Creates a database. If the topology cannot survive the loss of a site, it gets the default instead.
pub async fn create_database(request: CreateDatabaseRequest, admin: &Admin) -> Result<Database> {
    let what = format!("Cannot create database {}.", request.name);
    let create = async |survive: Survive| {
        let request = CreateDatabaseRequest {
            survive: survive.into(),
            request_id: uuid::Uuid::new_v4().to_string(),
            reason: admin.way().reason.clone(),
            ..request.clone()
        };
        admin.change(&what, ATTEMPT, &request, Client::create_database).await
    };
    let created = match request.survive() {
        Survive::Site => match create(Survive::Site).await {
            Err(failure) if is_rejection(&failure) => create(Survive::Unspecified).await,
            created => created,
        },
        _ => create(Survive::Unspecified).await,
    };
    created?.database.ok_or_else(|| {
        Failure::new(Exit::Failed, &what).why("the node's response contains no database")
    })
}

/// Applies the saved settings. Returns a warning for each one that the new DAG rejects.
pub async fn restore_settings(saved: &DagSettings, admin: &Admin) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for (name, request) in changes(saved) {
        let request = ChangeSettingsRequest { reason: admin.way().reason.clone(), ..request };
        let what = format!("Cannot restore {name}.");
        match admin.change(&what, ATTEMPT, &request, Client::change_settings).await {
            Ok(_) => {}
            Err(failure) if is_rejection(&failure) => {
                warnings.push(format!("the DAG rejected {name}: {}", failure.why.join("; ")));
            }
            Err(failure) => return Err(failure),
        }
    }
    if saved.expunge_junk_ms() > 0 || saved.expunge_trash_ms() > 0 {
        warnings.push(format!(
            "Junk and Trash are not emptied by age, so that restored messages stay. To resume, run \
             `dagctl dag set --expunge-junk {}s --expunge-trash {}s`",
            saved.expunge_junk_ms() / 1000,
            saved.expunge_trash_ms() / 1000
        ));
    }
    Ok(warnings)
}

/// What depends on the topology or the nodes is changed separately, so that its rejection affects nothing else.
fn changes(saved: &DagSettings) -> Vec<(String, ChangeSettingsRequest)> {
    let nothing = ChangeSettingsRequest::default;
    let general = ChangeSettingsRequest {
        move_block_ms: Some(saved.move_block_ms),
        nag_after_ms: Some(saved.nag_after_ms),
        copy_queue_max: Some(saved.copy_queue_max),
        replay_queue_max: Some(saved.replay_queue_max),
        auto_balance: Some(saved.auto_balance),
        snapshot_every_ms: Some(saved.snapshot_every_ms),
        snapshots_kept: Some(saved.snapshots_kept),
        retention_ms: saved.retention_ms,
        quota_bytes: saved.quota_bytes,
        rehearsal_check_ms: saved.rehearsal_check_ms,
        asynchronous: Some(saved.asynchronous),
        ..nothing()
    };
    let failover =
        ChangeSettingsRequest { site_failover_ms: Some(saved.site_failover_ms), ..nothing() };
    let hooks = saved.hooks.iter().map(|hook| {
        let name = format!("the hook {} on {}", hook.program, hook.event);
        (name, ChangeSettingsRequest { add_hook: Some(hook.clone()), ..nothing() })
    });
    let settings = [("the settings", general), ("the setting site-failover", failover)];
    settings.map(|(name, request)| (name.to_owned(), request)).into_iter().chain(hooks).collect()
}

/// Blocks the names that were blocked, and then grants the saved roles.
pub async fn restore_grants(saved: &[Grant], admin: &Admin) -> Result {
    admin.way().check_key()?;
    let blocked = saved.iter().filter(|grant| grant.blocked);
    let blocked = blocked.map(|grant| Grant { name: grant.name.clone(), ..Grant::default() });
    let granted = saved.iter().filter(|grant| !grant.roles.is_empty()).cloned();
    let changes: [(_, Vec<Grant>); 2] =
        [(AccessChange::Block, blocked.collect()), (AccessChange::Grant, granted.collect())];
    for (change, grants) in changes {
        for grants in grants.chunks(GRANTS) {
            let request = ChangeAccessRequest {
                change: change.into(),
                grants: grants.to_vec(),
                // A new DAG has seen none of the names.
                skip: vec!["name-known".to_owned()],
                reason: admin.way().reason.clone(),
                ..ChangeAccessRequest::default()
            };
            admin
                .change("Cannot restore the grants.", ATTEMPT, &request, Client::change_access)
                .await?;
        }
    }
    Ok(())
}

/// Whether a node has judged the request, so that repeating it would not help.
fn is_rejection(failure: &Failure) -> bool {
    !failure.gave_up && matches!(failure.exit, Exit::Failed | Exit::Refused)
}
