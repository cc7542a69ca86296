//! Decides which addresses, settings and rights of a manifest a mailbox gets.
//!
//! A customer may have written the manifest, so each kind needs the operator's request. Even then, an import only adds:
//! it removes no address, right or hold, and changes no setting in a way that purges recoverable items.

use dag_admin::manifest::{self, Manifest, Settings};
use dag_admin::rights::Rights;
use dag_client::v1::{ChangeScriptRequest, Mailbox, MailboxSettings, ScriptChange};

/// Identifiers that stand for everybody, in RFC 4314 and in Dovecot.
const PUBLIC: [&str; 3] = ["anyone", "anonymous", "authenticated"];

/// What the operator has asked to take from a manifest.
#[derive(Debug, Clone, Copy, Default)]
pub struct Requested {
    /// Its addresses.
    pub aliases: bool,
    /// Its quotas, limits and retention period.
    pub quotas: bool,
    /// Its litigation hold.
    pub hold: bool,
    /// The rights on its folders, and its owner.
    pub rights: bool,
    /// Also the rights of everybody.
    pub public_rights: bool,
    /// Its Sieve scripts.
    pub scripts: bool,
}

/// Something that the manifest has and the mailbox lacks.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// What a report calls it.
    pub name: String,
    pub action: Action,
    /// The options that it needs and that were not given.
    pub missing_options: Option<&'static str>,
    /// Why no option applies it.
    pub obstacle: Option<&'static str>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    AddAddress(String),
    /// Sets the field of this name.
    Set(&'static str, MailboxSettings),
    /// Adds rights on the folder with this number.
    Grant {
        folder: u32,
        identifier: String,
        letters: String,
    },
    /// Adds or activates a script.
    Script(Box<ChangeScriptRequest>),
}

impl Requested {
    /// The saved rights that a folder gets. It keeps all denials.
    pub(super) fn granted(self, saved: &Rights) -> Rights {
        let entries = saved.0.clone().into_iter();
        Rights(entries.filter(|(identifier, _)| self.missing_for(identifier).is_none()).collect())
    }

    fn missing_for(self, identifier: &str) -> Option<&'static str> {
        let is_domain = identifier.starts_with(dag_admin::rights::DOMAIN);
        match is_domain || PUBLIC.iter().any(|public| identifier.eq_ignore_ascii_case(public)) {
            true => (!(self.rights && self.public_rights))
                .then_some("--with-rights --with-public-rights"),
            false => (!self.rights).then_some("--with-rights"),
        }
    }

    /// The changes of the mailbox as a whole.
    pub(super) fn of_mailbox(self, manifest: &Manifest, mailbox: &Mailbox) -> Vec<Change> {
        let Manifest {
            format: _,
            mailbox_id: _,
            addresses,
            settings,
            folders: _,
            subscribed_names: _,
            recoverable: _,
            scripts: _,
            active_script: _,
        } = manifest;
        let domain =
            |address: &str| address.rsplit_once('@').map(|(_, it)| it.to_ascii_lowercase());
        let own = || mailbox.addresses.iter();
        let alias = |address: &String| {
            Change {
            name: format!("the address {address}"),
            action: Action::AddAddress(address.clone()),
            missing_options: (!self.aliases).then_some("--with-aliases"),
            obstacle: own().all(|own| domain(own) != domain(address)).then_some(
                "the mailbox has no address in that domain; if it should, add it with `dagctl mailbox add-address`",
            ).or(address.contains(['+', '*']).then_some(
                "it could take the mail of other addresses; if it should be added, use `dagctl mailbox add-address`",
            )),
        }
        };
        let new = addresses.iter().filter(|it| own().all(|own| !own.eq_ignore_ascii_case(it)));
        new.map(alias).chain(self.of_settings(settings, mailbox)).collect()
    }

    /// The scripts that a mailbox lacks. A script can send mail to anybody, so it needs a request like the rest.
    pub(super) fn of_scripts(self, saved: &Manifest, has: &Manifest) -> Vec<Change> {
        let missing_options = (!self.scripts).then_some("--with-scripts");
        let lacking =
            saved.scripts.iter().filter(|(name, text)| has.scripts.get(*name) != Some(text));
        let add = |(name, text): (&String, &String)| Change {
            name: format!("the script {name}"),
            action: Action::Script(manifest::add_script(name, text).into()),
            missing_options,
            obstacle: has
                .scripts
                .contains_key(name)
                .then_some("the mailbox has another script of this name"),
        };
        let activate = |name: &String| {
            let request = ChangeScriptRequest {
                change: ScriptChange::Activate.into(),
                name: name.clone(),
                ..Default::default()
            };
            let differs =
                has.scripts.get(name).is_some_and(|it| Some(it) != saved.scripts.get(name));
            let obstacle = (has.active_script.is_some() || differs)
                .then_some("the mailbox has its own choice of script");
            Change {
                name: format!("the activation of the script {name}"),
                action: Action::Script(request.into()),
                missing_options,
                obstacle,
            }
        };
        let active =
            saved.active_script.as_ref().filter(|_| saved.active_script != has.active_script);
        lacking.map(add).chain(active.map(activate)).collect()
    }

    fn of_settings(self, settings: &Settings, mailbox: &Mailbox) -> Vec<Change> {
        let Settings {
            quota_bytes,
            quota_messages,
            quota_folders,
            quota_recoverable_bytes,
            append_limit_bytes,
            retention_ms,
            litigation_hold,
            owner,
        } = settings.clone();
        let saved = MailboxSettings {
            quota_bytes,
            quota_messages,
            quota_folders,
            quota_recoverable_bytes,
            append_limit_bytes,
            retention_ms,
            litigation_hold,
            owner,
        };
        let now = mailbox.settings.clone().unwrap_or_default();
        let set = |field, name, missing_options, obstacle| Change {
            name,
            action: Action::Set(field, saved.clone()),
            missing_options,
            obstacle,
        };
        let is_too_small = (1..mailbox.recoverable_bytes).contains(&quota_recoverable_bytes);
        let numbers = [
            ("quota_bytes", quota_bytes, now.quota_bytes, false),
            ("quota_messages", quota_messages, now.quota_messages, false),
            ("quota_folders", quota_folders.into(), now.quota_folders.into(), false),
            (
                "quota_recoverable_bytes",
                quota_recoverable_bytes,
                now.quota_recoverable_bytes,
                is_too_small,
            ),
            ("append_limit_bytes", append_limit_bytes, now.append_limit_bytes, false),
            ("retention_ms", retention_ms, now.retention_ms, retention_ms < now.retention_ms),
        ];
        let mut changes = Vec::new();
        for (field, value, _, purges) in
            numbers.into_iter().filter(|(_, value, has, _)| value != has)
        {
            let obstacle = purges
                .then_some("it could purge recoverable items; use `dagctl mailbox set-quota`");
            let missing = (!self.quotas).then_some("--with-quotas");
            changes.push(set(field, format!("the setting {field} = {value}"), missing, obstacle));
        }
        if litigation_hold && !now.litigation_hold {
            let missing = (!self.hold).then_some("--with-hold");
            changes.push(set("litigation_hold", "the litigation hold".to_owned(), missing, None));
        }
        if !saved.owner.is_empty() && saved.owner != now.owner {
            let obstacle = (!now.owner.is_empty()).then_some("the mailbox has another owner");
            let name = format!("the owner {}, with all rights on all folders", saved.owner);
            changes.push(set("owner", name, self.missing_for(&saved.owner), obstacle));
        }
        changes
    }

    /// The changes of one folder, denials first.
    pub(super) fn of_folder(
        self,
        (folder, path): (u32, &str),
        saved: &Rights,
        has: &Rights,
    ) -> Vec<Change> {
        let is_lacking = |(identifier, letters): &(&String, &String)| {
            !has.0.get(*identifier).is_some_and(|has| letters.chars().all(|it| has.contains(it)))
        };
        let mut lacking: Vec<_> = saved.0.iter().filter(is_lacking).collect();
        lacking.sort_by_key(|(identifier, _)| !identifier.starts_with('-'));
        let grant = |(identifier, letters): (&String, &String)| Change {
            name: format!("the rights {letters} of {identifier} on {path}"),
            action: Action::Grant {
                folder,
                identifier: identifier.clone(),
                letters: letters.clone(),
            },
            missing_options: self.missing_for(identifier),
            obstacle: None,
        };
        lacking.into_iter().map(grant).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUSTING: Requested = Requested {
        aliases: true,
        quotas: true,
        hold: true,
        rights: true,
        public_rights: false,
        scripts: true,
    };

    fn allowed(changes: Vec<Change>) -> Vec<String> {
        let allowed = changes.into_iter().filter(|it| it.missing_options.or(it.obstacle).is_none());
        allowed.map(|change| change.name).collect()
    }

    #[test]
    fn nothing_applies_without_a_request_and_no_protection_lapses_with_one() {
        let addresses = [
            "Ann@example.org",
            "info@example.org",
            "admin@other.org",
            "nothing",
            "bob+x@example.org",
            "*@example.org",
        ];
        let settings = Settings {
            quota_bytes: 7,
            quota_recoverable_bytes: 1,
            owner: "eve".into(),
            ..Settings::default()
        };
        let manifest = Manifest {
            addresses: addresses.map(str::to_owned).into(),
            settings,
            ..Manifest::default()
        };
        let held = MailboxSettings {
            retention_ms: 5,
            litigation_hold: true,
            owner: "ann".into(),
            ..Default::default()
        };
        let mailbox = Mailbox {
            addresses: vec!["ann@example.org".into()],
            settings: Some(held),
            recoverable_bytes: 9,
            ..Mailbox::default()
        };
        assert_eq!(allowed(Requested::default().of_mailbox(&manifest, &mailbox)), [""; 0]);
        let wanted = ["the address info@example.org", "the setting quota_bytes = 7"];
        assert_eq!(allowed(TRUSTING.of_mailbox(&manifest, &mailbox)), wanted);
    }

    #[test]
    fn everybody_gets_rights_only_on_a_request_of_its_own_and_denials_come_first() {
        let entries =
            [("$staff", "lr"), ("-anyone", "a"), ("Anyone", "l"), ("anyone", "lrswipkxtea")];
        let saved = Rights(entries.map(|(who, what)| (who.to_owned(), what.to_owned())).into());
        assert!(Requested::default().granted(&saved).is_private());
        assert_eq!(TRUSTING.granted(&saved).to_string(), "$staff lr, -anyone a");
        assert_eq!(Requested { public_rights: true, ..TRUSTING }.granted(&saved), saved);
        let changes = TRUSTING.of_folder((0, "A"), &saved, &Rights::default());
        assert_eq!(
            allowed(changes),
            ["the rights a of -anyone on A", "the rights lr of $staff on A"]
        );
        assert_eq!(TRUSTING.of_folder((0, "A"), &saved, &saved), []);
    }
}
