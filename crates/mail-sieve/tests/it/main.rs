//! Tests of the interpreter through its public interface.

mod bounds;
mod decisions;
mod differential;
mod fuzz;
mod pigeonhole;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mail_sieve::{Action, Envelope, Environment, Error, Owner, Plan, Script, limits};

/// A mailbox in memory.
#[derive(Default)]
struct Mailbox {
    scripts: BTreeMap<(Owner, String), String>,
    marks: BTreeSet<[u8; 16]>,
}

impl Environment for Mailbox {
    fn script(&mut self, owner: Owner, name: &str) -> Option<Result<Arc<Script>, Error>> {
        Some(Script::compile(self.scripts.get(&(owner, name.into()))?).map(Arc::new))
    }

    fn has_folder(&mut self, path: Option<&str>, special_use: Option<&str>) -> bool {
        path.is_some_and(|it| it.eq_ignore_ascii_case("INBOX")) && special_use.is_none()
    }

    fn has_mark(&mut self, id: &[u8; 16]) -> bool {
        self.marks.contains(id)
    }

    fn may_send_as(&mut self, address: &str) -> bool {
        address.ends_with("@example.org")
    }
}

const MESSAGE: &str = "From: Bob <bob@example.net>\r\nTo: ann@example.org\r\n\
                       Subject: Lunch\r\nMessage-ID: <1@example.net>\r\n\r\nAt noon?\r\n";

fn envelope() -> Envelope {
    Envelope {
        sender: "bob@example.net".into(),
        recipient: "ann+food@example.org".into(),
        addresses: vec!["ann@example.org".into()],
        delimiters: "+".into(),
        now: 1_800_000_000,
        delivery_id: "1".into(),
        ..Envelope::default()
    }
}

/// A script that may use every extension. The `require` is on its first line, before the text.
fn with_extensions(text: &str) -> String {
    format!("require {:?}; {text}", mail_sieve::EXTENSIONS)
}

fn run(text: &str, message: impl AsRef<[u8]>, envelope: &Envelope) -> Plan {
    let mut mailbox = Mailbox::default();
    mailbox.scripts.insert((Owner::User, "main".into()), text.into());
    let scripts = [(Owner::User, "main")];
    mail_sieve::filter(&scripts, message.as_ref(), envelope, &mut mailbox, limits::WORK)
}

/// Each step in a few words.
fn summary(plan: &Plan) -> Vec<String> {
    let words = |action: &Action| match action {
        Action::Store { folder, flags, .. } => {
            let path = folder.as_ref().map_or("keep", |it| &it.path);
            format!("{path} {}", flags.join(" ")).trim_end().into()
        }
        Action::Redirect { sender, recipient, .. } => format!("redirect <{sender}> {recipient}"),
        Action::Reply { mail, .. } => format!("reply {}", mail.recipient),
        Action::Notify(mail) => format!("notify {}", mail.recipient),
        Action::Reject(reason) => format!("reject {reason}"),
        Action::Discard => "discard".into(),
        Action::Withheld(_) => "withheld".into(),
        Action::Failed(_) => "failed".into(),
    };
    plan.steps.iter().map(|step| words(&step.action)).collect()
}
