//! The operator's Sieve scripts.

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_node::cluster::access::Caller;
use dag_node::request::status;
use dag_node::store::machine::View;
use dag_types::MailboxId;
use directory::Order;
use directory::accounts::scripts::{self, ScriptRecord, SetScript};
use tokio::time::Instant;

use super::DIRECTORY;
use crate::scripts::select;
use crate::{MailboxServer, Seen};

impl MailboxServer {
    pub(super) async fn operator_scripts(
        &self,
        api::ListOperatorScriptsRequest { name }: api::ListOperatorScriptsRequest,
        end: Instant,
    ) -> Result<api::ListOperatorScriptsResponse, Problem> {
        let wanted = name.clone();
        let read = move |view: &View<'_>| Ok((scripts::all(view)?, scripts::text(view, &wanted)?));
        let Seen { value: (all, text), token, .. } = self.read_directory(end, read).await?;
        let all = all.into_iter().map(|(name, size)| {
            let active = scripts::AUTOMATIC.contains(&&*name);
            api::Script { name, size: size as u64, active, text: String::new() }
        });
        let mut scripts = select(all, &name)?;
        if let Some((script, text)) = scripts.first_mut().zip(text) {
            script.text = text;
        }
        Ok(api::ListOperatorScriptsResponse { scripts, token })
    }

    pub(super) async fn change_operator_script(
        &self,
        request: api::SetOperatorScriptRequest,
        caller: &Caller,
        end: Instant,
    ) -> Result<api::SetOperatorScriptResponse, Problem> {
        let api::SetOperatorScriptRequest { name, text, only_new, dry_run } = request;
        mailbox::check_script_name(&name).map_err(|it| status::mailbox(&it, DIRECTORY))?;
        if let Some(text) = &text {
            self.check_script(MailboxId::NIL, text, end).await?;
        }
        let set = SetScript {
            script: ScriptRecord {
                name,
                text,
                at: self.node.account_stamp(),
                id: Default::default(),
            },
            only_new,
        };
        let audit = (caller, "set script", "scripts");
        let (changed, token) =
            self.change_row(Order::SetScript(set), dry_run, audit, "script", end).await?;
        Ok(api::SetOperatorScriptResponse { changed, token })
    }
}
