//! Databases that are made and removed.
//!
//! A database is removed in two steps: it is closed in its own log, where nothing can come between, and then
//! forgotten by the control group. A stop in between leaves a closed database, which a repetition removes.

use active_manager::control::command::RemoveDatabase;
use active_manager::control::{
    ControlState, CreateDatabase, DatabaseRecord, Order, Outcome, check_new_database,
};
use active_manager::old_copy::has_no_current_copy;
use active_manager::reform::cannot_serve;
use active_manager::report::CopyReport;
use active_manager::restore::{COPIES_READABLE, copies_readable};
use active_manager::{both_sites, founding};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_node::mailboxes::directory::mailboxes_in;
use dag_node::request::named::{check_mailbox_database, named};
use dag_node::request::status;
use dag_node::store::machine::View;
use dag_types::{CopyStatus, DatabaseId, NodeId};
use mailbox::command::CloseDatabase;
use tokio::time::Instant;

use super::orders::{outcome, refuse, unreadable};
use super::witness::check_choice;
use super::{Caller, Leader};

impl Leader {
    /// Makes a database.
    pub async fn create_database(
        &self,
        request: api::CreateDatabaseRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::CreateDatabaseResponse, Problem> {
        if request.survive != 0 {
            check_choice(request.survive())?;
        }
        let order = CreateDatabase {
            holding: request.holding,
            canary: false,
            spool: false,
            survive: request.survive,
            request_id: request.request_id.clone(),
            name: request.name,
            nodes: request.copy_nodes,
            site: String::new(),
        };
        let state = self.confirm(deadline).await?.state;
        let mut checks = Vec::new();
        if !order.nodes.is_empty() && !order.holding {
            checks.push(both_sites::has_copies(&state, order.nodes.iter().copied().map(NodeId)));
        }
        // The control group gives its own rejections, and recognises a repeated request.
        if let Ok(placed) = check_new_database(&state, &order) {
            let reports = self.node.cluster_reports(STALE);
            checks.push(founding::first_node_runs(&state, &reports, placed.copies[0].node));
        }
        for check in &mut checks {
            check.skipped = request.skip.iter().any(|name| name == check.name);
        }
        refuse(&checks, &order.name)?;
        let order = Order::CreateDatabase(order);
        let answer = self.propose(&request.request_id, order, &caller, deadline).await?;
        self.await_other_site().await?;
        let token = answer.token;
        let Outcome::DatabaseCreated(created) = outcome(answer)? else { return Err(unreadable()) };
        let record = created.database.ok_or_else(unreadable)?;
        Ok(api::CreateDatabaseResponse {
            database: Some(self.node.api_database(&record)),
            token: Some(token.into()),
            replayed: created.replayed,
        })
    }

    /// Removes a database that holds no mailbox.
    pub async fn remove_database(
        &self,
        request: api::RemoveDatabaseRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::RemoveDatabaseResponse, Problem> {
        let lead = self.confirm(deadline).await?;
        let record = named(&lead.state, &request.database_name)?;
        let database = record.id();
        check_mailbox_database(database)?;
        let anywhere = self.anywhere();
        if lead.state.is_fenced(database) || self.node.reports.active(database).is_none() {
            self.leave_to_a_data_node(&lead.state).await?;
        }
        if lead.state.is_fenced(database) {
            anywhere.level_directory(deadline).await?;
            if !self.node.is_emptied(&lead.state, database)? {
                let text = "some of its mailboxes have not been restored yet; repeat the `dagctl \
                            db restore` command first";
                let problem = Problem::new(dag_api::Reason::CheckFailed, text);
                return Err(problem.check("restore-finished").database(database));
            }
            if !request.skip.iter().any(|check| check == COPIES_READABLE) {
                let reports = self.node.ask_all(STALE).await;
                refuse(&[copies_readable(&lead.state, &reports, record)], &record.name)?;
            }
        } else if !self.is_lost(&lead.state, record, deadline).await?
            && !self.is_abandoned(&lead.state, record)
        {
            self.check_not_stranded(&lead.state, record)?;
            let anywhere = match record.holding {
                true => anywhere,
                false => anywhere.in_both_sites(&record.name)?,
            };
            let closed = anywhere.mailbox(database, CloseDatabase {}.into(), deadline).await?;
            if let (mailbox::Outcome::Rejected(rejection), _) = closed {
                if record.spool {
                    let why = "the spool is in use: it holds the shadows of Postfix's queues";
                    return Err(Problem::new(Reason::CheckFailed, why).next("dagctl status"));
                }
                let list = format!("dagctl mailbox list --db {}", request.database_name);
                return Err(status::mailbox(&rejection, database).next(list));
            }
        }
        let order = Order::RemoveDatabase(RemoveDatabase { database: database.0 });
        self.order(order, &caller).await?;
        self.await_other_site().await?;
        Ok(api::RemoveDatabaseResponse {})
    }

    /// Only the directory knows whether a database without an active copy is empty, and a witness has none. It therefore
    /// steps down, and the caller retries at the next leader.
    async fn leave_to_a_data_node(&self, state: &ControlState) -> Result<(), Problem> {
        if !state.node(self.node.id()).is_some_and(|it| it.witness) {
            return Ok(());
        }
        tracing::info!(
            "the witness is stepping down as control leader to let a database be removed"
        );
        if let Err(error) = self.node.group(DatabaseId::CONTROL)?.give_way().await {
            tracing::error!(%error, "failed to step down as control leader");
        }
        Err(status::not_active(DatabaseId::CONTROL, None))
    }

    /// No copy can run, and the directory has no entry for it, as after a restore of its mailboxes from a backup. It
    /// must be removed before its nodes return, or they would serve the old mailboxes again.
    fn is_abandoned(&self, state: &ControlState, database: &DatabaseRecord) -> bool {
        let reports = self.node.cluster_reports(STALE);
        let is_unlisted = |directory: replication::Group| {
            let rows = directory.view();
            directory::query::count(&View(&*rows), database.id()).is_ok_and(|it| it == 0)
        };
        // A copy of the directory that lags could lack the mailboxes that were last created there.
        let directories =
            || reports.copies.iter().filter(|it| it.database == DatabaseId::DIRECTORY);
        let is_current = |copy: &CopyReport| match copy.status {
            CopyStatus::Mounted => true,
            CopyStatus::Healthy => {
                copy.copy_queue + copy.replay_queue == 0
                    && directories().any(|it| it.status == CopyStatus::Mounted)
            }
            _ => false,
        };
        has_no_current_copy(state, &reports, database)
            && directories().any(|it| it.node == self.node.id() && is_current(it))
            && self.node.group(DatabaseId::DIRECTORY).is_ok_and(is_unlisted)
    }

    /// Every copy has failed or is blank, and no mailbox is known to be there: its own log cannot be asked.
    async fn is_lost(
        &self,
        state: &ControlState,
        database: &DatabaseRecord,
        deadline: Instant,
    ) -> Result<bool, Problem> {
        let (reports, id) = (self.node.cluster_reports(STALE), database.id());
        if !database.replicas.iter().all(|copy| cannot_serve(state, &reports, id, copy)) {
            return Ok(false);
        }
        self.anywhere().level_directory(deadline).await?;
        Ok(mailboxes_in(&self.node, id)?.0.is_empty())
    }

    /// Rejects the removal of a database that has mailboxes and no copy that could say so itself.
    fn check_not_stranded(
        &self,
        state: &ControlState,
        database: &DatabaseRecord,
    ) -> Result<(), Problem> {
        if !has_no_current_copy(state, &self.node.cluster_reports(STALE), database)
            || mailboxes_in(&self.node, database.id())?.0.is_empty()
        {
            return Ok(());
        }
        let text =
            "it has mailboxes, and none of its copies can serve them; recover or restore it first";
        let problem = Problem::new(dag_api::Reason::CheckFailed, text).check("mailboxes");
        Err(problem.database(database.id()).next("dagctl status"))
    }
}
