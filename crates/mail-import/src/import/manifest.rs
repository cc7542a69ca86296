//! Applies the manifest of an export: the places of its folders before the messages, and the rest after them.

use std::collections::HashSet;

use dag_admin::manifest::{Manifest, RECOVERABLE_FILE};
use dag_admin::rights;
use dag_client::v1::{
    ChangeMailboxAddressesRequest, Mailbox, ResolveAddressRequest, RightsOperation,
    UpdateMailboxRequest,
};
use dag_client::{Error, FieldMask, Problem, Reason};

use super::Work;
use super::changes::{Action, Change};
use super::report::Mode;

impl Work<'_> {
    /// Decides where the messages of each folder go, and what else is to change. It changes nothing.
    pub(super) async fn plan_manifest(
        &mut self,
        manifest: Option<Manifest>,
        excludes: &dyn Fn(&[String]) -> bool,
    ) -> Result<Vec<Change>, Error> {
        let (import, requested) = (self.import, self.import.requested);
        let levels = |path: &str| path.split('/').map(str::to_owned).collect::<Vec<_>>();
        let folders = manifest.iter().flat_map(|manifest| &manifest.folders);
        let folders =
            folders.map(|it| (levels(&it.path), it.rights.clone(), requested.granted(&it.rights)));
        let folders: Vec<_> = folders.filter(|(path, ..)| !excludes(path)).collect();
        self.target.guard_rights(&folders).await?;
        let Some(manifest) = manifest else { return Ok(Vec::new()) };
        let mailbox = match import.mailbox {
            Some(_) => import.client.mailbox(import.address).await?,
            None => Mailbox { addresses: vec![import.address.to_owned()], ..Mailbox::default() },
        };
        let mut changes = requested.of_mailbox(&manifest, &mailbox);
        if !manifest.scripts.is_empty() {
            changes.extend(requested.of_scripts(&manifest, &self.present_scripts().await?));
        }
        for (path, saved, _) in &folders {
            let number = self.target.destination(path);
            let (name, has) = (self.target.path(number), self.target.rights(number));
            changes.extend(requested.of_folder((number, &name), saved, &has));
            if import.mode == Mode::Verify
                && !self.target.is_beside(number)
                && self.target.find(number).is_none()
            {
                let why = "the mailbox has no folder of this name".to_owned();
                self.report.not_applied.push((format!("folder {name}"), why));
            }
        }
        if let count @ 1.. = manifest.recoverable.len() {
            let why =
                format!("expunged messages are never imported; they stay in {RECOVERABLE_FILE}");
            self.report.not_applied.push((format!("{count} recoverable items"), why));
        }
        Ok(changes)
    }

    /// A manifest with only the scripts that the mailbox has.
    async fn present_scripts(&self) -> Result<Manifest, Error> {
        let (import, mut has) = (self.import, Manifest::default());
        let list = async |name: String| {
            let request = dag_client::v1::ListScriptsRequest { name, ..Default::default() };
            match import
                .mailbox
                .is_some()
                .then(|| import.client.list_scripts(import.address, request))
            {
                Some(listed) => Ok::<_, Error>(listed.await?.scripts),
                None => Ok(Vec::new()),
            }
        };
        for listed in list(String::new()).await? {
            has.scripts
                .extend(list(listed.name.clone()).await?.into_iter().map(|it| (it.name, it.text)));
            has.active_script = has.active_script.or(listed.active.then_some(listed.name));
        }
        Ok(has)
    }

    /// Gives each change its outcome. This comes after the messages, so that a saved quota rejects none of them.
    pub(super) async fn apply(&mut self, changes: Vec<Change>) -> Result<(), Error> {
        // The rights on a folder are too wide without its denials, which come first.
        let mut failed = HashSet::new();
        for Change { name, action, missing_options, obstacle } in changes {
            let folder =
                if let Action::Grant { folder, .. } = action { Some(folder) } else { None };
            if folder.is_some_and(|it| self.target.is_unused_beside(it, &self.report)) {
                continue;
            }
            let has_failed = folder.is_some_and(|it| failed.contains(&it));
            let obstacle =
                obstacle.or(has_failed.then_some("another right on this folder has failed"));
            if let Some(options) = missing_options {
                let advice = || format!("use {options} if you trust the files");
                self.report.not_applied.push((name, obstacle.map_or_else(advice, str::to_owned)));
                continue;
            }
            let why = match obstacle {
                Some(why) => why.to_owned(),
                None => match self.execute(action).await {
                    Ok(()) if self.import.mode == Mode::Verify => {
                        "the mailbox does not have it".to_owned()
                    }
                    Ok(()) => {
                        self.report.applied.push(name);
                        continue;
                    }
                    Err(error) if error.problem().is_none() => return Err(error),
                    Err(error) => error.to_string(),
                },
            };
            failed.extend(folder);
            self.report.fail(name, why);
        }
        Ok(())
    }

    /// In a plan or a verification, it only checks.
    async fn execute(&mut self, action: Action) -> Result<(), Error> {
        let (client, address) = (self.import.client, self.import.address);
        if let Action::AddAddress(alias) = &action {
            let request = ResolveAddressRequest { address: alias.clone(), ..Default::default() };
            let resolved = client.resolve_address(request).await?;
            if resolved.mailbox.is_some() || resolved.forwarded {
                let text = "its mail goes to another mailbox, a forward or a catch-all";
                return Err(Problem::new(Reason::MailboxExists, text).into());
            }
        }
        match action {
            _ if self.import.mode != Mode::Import => Ok(()),
            Action::AddAddress(alias) => {
                let (mailbox, add) = (self.import.mailbox.clone().unwrap_or_default(), vec![alias]);
                let request = ChangeMailboxAddressesRequest { mailbox, add, remove: Vec::new() };
                client.change_mailbox_addresses(request).await.map(drop)
            }
            Action::Set(field, settings) => {
                let update_mask = Some(FieldMask { paths: vec![field.to_owned()] });
                let request = UpdateMailboxRequest {
                    settings: Some(settings),
                    update_mask,
                    ..Default::default()
                };
                client.update_mailbox(address, request).await.map(drop)
            }
            Action::Script(request) => client.change_script(address, *request).await.map(drop),
            Action::Grant { folder, identifier, letters } => {
                let id = self.target.folder(folder).await?.folder_id;
                let request = rights::change(&id, RightsOperation::Add, (&identifier, &letters));
                client.set_folder_rights(address, request).await.map(drop)
            }
        }
    }
}
