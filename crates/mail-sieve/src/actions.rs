//! The commands that store, redirect, reject or edit the message.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use mail_mime::address::Address;

use crate::header::REDIRECTED_FROM;
use crate::script::Command;
use crate::{
    Action, Folder, Interpreter, Result, Scope, address, compare, compose, conditions, limits,
};

const SYSTEM_FLAGS: [&str; 5] = ["\\Answered", "\\Flagged", "\\Deleted", "\\Seen", "\\Draft"];
/// An SMTP reply has 512 bytes.
const REASON_BYTES: usize = 400;
/// Redirected spam would leave under the user's name, and harm the reputation of the servers.
pub(crate) const SPAM_WITHHELD: &str = "no redirect, because the message is marked as spam";

/// RFC 9051 9.
pub(crate) fn is_atom(text: &str) -> bool {
    let is_allowed = |it: u8| it.is_ascii_graphic() && !b"(){%*\"\\]".contains(&it);
    (1..=255).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// The valid flags in these lists, each once (RFC 5232 2).
pub(crate) fn flags(lists: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let (mut flags, mut seen) = (Vec::new(), BTreeSet::new());
    for list in lists {
        for flag in list.as_ref().split_ascii_whitespace() {
            let is_valid =
                is_atom(flag) || SYSTEM_FLAGS.iter().any(|it| it.eq_ignore_ascii_case(flag));
            if is_valid && seen.insert(flag.to_ascii_lowercase()) {
                flags.push(flag.into());
            }
        }
    }
    flags
}

impl Interpreter<'_> {
    pub(crate) fn act(&mut self, command: &Command, scope: &mut Scope) -> Result<()> {
        self.budget.spend(1, 2_000)?;
        match command.name {
            "keep" | "fileinto" => self.store(command, scope),
            "redirect" => self.redirect(command, scope),
            "discard" => {
                self.keeps = false;
                if self.has(|it| *it == Action::Discard) {
                    Ok(())
                } else {
                    self.add(command, Action::Discard)
                }
            }
            "reject" | "ereject" => {
                let reason = compose::one_line(&self.string(&command.arguments[0], scope)?);
                self.keeps = false;
                self.add(
                    command,
                    Action::Reject(reason[..reason.floor_char_boundary(REASON_BYTES)].into()),
                )
            }
            "vacation" => self.reply(command, scope),
            "notify" => self.notify(command, scope),
            "addheader" => {
                let name = self.string(&command.arguments[0], scope)?;
                let value = self.string(&command.arguments[1], scope)?;
                self.header.add(&name, &value, command.has("last"), &mut self.budget)
            }
            "deleteheader" => self.delete_fields(command, scope),
            _ => self.change_flags(command, scope),
        }
    }

    fn store(&mut self, command: &Command, scope: &Scope) -> Result<()> {
        let mut target = None;
        if let Some(path) = command.arguments.first() {
            let (path, special_use) =
                (self.string(path, scope)?, self.tag(command, "specialuse", scope)?);
            target = Some(Folder { path, creates: command.has("create"), special_use });
        }
        let lists = command.tag("flags").map(|it| self.strings(it, scope)).transpose()?;
        let list = lists.map_or_else(|| self.flags.clone(), |it| it.join(" "));
        self.budget.spend(list.len(), 100)?;
        let mut flags = flags([list]);
        flags.truncate(limits::ACTIONS);
        self.keeps &= command.has("copy");
        let header = self.version()?;
        // RFC 5228 2.10.3, RFC 5232 3 and RFC 5293 7: one copy, with the last flags and the first header.
        for step in &mut self.plan.steps {
            if let Action::Store { folder, flags: earlier, .. } = &mut step.action
                && *folder == target
            {
                *earlier = flags;
                return Ok(());
            }
        }
        self.add(command, Action::Store { folder: target, flags, header })
    }

    /// A redirect that is withheld leaves the implicit keep in effect.
    fn redirect(&mut self, command: &Command, scope: &Scope) -> Result<()> {
        let text = self.string(&command.arguments[0], scope)?;
        let target = address::written(&address::single(&text).ok_or("the address is invalid")?);
        let is_same = |it: &Action| matches!(it, Action::Redirect { recipient, .. } if address::is_same(recipient, &target));
        let (envelope, hops) =
            (self.envelope, self.header.named(REDIRECTED_FROM, &mut self.budget)?);
        let mut earlier = hops.iter().flat_map(|(_, field)| field.addresses()).take(limits::HOPS);
        let has_returned =
            earlier.any(|it| matches!(it, Address::Mailbox(it) if envelope.is_own(&it.address())));
        drop(earlier);
        let withheld = if envelope.is_disabled {
            "no redirect, because the account is disabled"
        } else if envelope.is_spam {
            SPAM_WITHHELD
        } else if has_returned || hops.len() >= limits::HOPS || envelope.is_own(&target) {
            "no redirect, because the message would go round in a loop"
        } else {
            // Nobody would be told if the redirect of a bounce failed, so the mailbox keeps it.
            self.keeps &= command.has("copy") || envelope.sender.is_empty();
            if self.has(is_same) {
                return Ok(());
            } else if self.count(|it| matches!(it, Action::Redirect { .. })) >= limits::RECIPIENTS {
                return Err("there are more than 4 redirects for one message".into());
            }
            // The original sender's SPF record does not list this server.
            let sender = if envelope.sender.is_empty() { "" } else { envelope.own_address() };
            let header = self.version()?;
            return self.add(
                command,
                Action::Redirect { sender: sender.into(), recipient: target, header },
            );
        };
        self.add(command, Action::Withheld(withheld))
    }

    /// RFC 5232 3.
    fn change_flags(&mut self, command: &Command, scope: &mut Scope) -> Result<()> {
        let given = self.strings(&command.arguments[1], scope)?.join(" ");
        let variable = command.arguments[0].strings.first();
        let before = variable.map_or(&*self.flags, |name| scope.get(name));
        self.budget.spend(before.len() + given.len(), 100)?;
        let after = match command.name {
            "setflag" => flags([&given]),
            "addflag" => flags([before, &given]),
            _ => flags([&given, before]).split_off(flags([&given]).len()),
        };
        let mut room = limits::VARIABLE_BYTES;
        let fits =
            |flag: &String| room.checked_sub(flag.len() + 1).map(|left| room = left).is_some();
        let after = Vec::from_iter(after.into_iter().take_while(fits)).join(" ");
        match variable {
            Some(name) => scope.set(name, &after)?,
            None => self.flags = after,
        }
        Ok(())
    }

    /// RFC 5293 5.
    fn delete_fields(&mut self, command: &Command, scope: &Scope) -> Result<()> {
        let names = self.strings(&command.arguments[0], scope)?;
        let keys = self.strings(&command.arguments[1], scope)?;
        let mut positions = Vec::new();
        for (position, field) in
            conditions::select(&self.header, command, &names, &mut self.budget)?
        {
            let (values, unused) = ([field.text()], &mut Scope::default());
            if keys.is_empty()
                || compare::matches(command, &values, &keys, unused, &mut self.budget)?
            {
                positions.push(position);
            }
        }
        self.header.remove(&names[0], &positions);
        Ok(())
    }
}
