//! Runs scripts, one after the other, against one message.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::body::Body;
use crate::header::Header;
use crate::limits::{self, Budget};
use crate::script::{Command, Value};
use crate::{
    Action, Envelope, Environment, Error, Owner, Plan, Result, Scope, Script, Step, variables,
};

/// The state of a run.
pub struct Interpreter<'a> {
    pub(crate) message: &'a [u8],
    pub(crate) envelope: &'a Envelope,
    pub(crate) environment: &'a mut dyn Environment,
    pub(crate) budget: Budget,
    pub(crate) body: Body<'a>,
    pub(crate) header: Header<'a>,
    pub(crate) plan: Plan,
    /// The internal variable of RFC 5232 3.
    pub(crate) flags: String,
    /// No action of the present script has cancelled the implicit keep.
    pub(crate) keeps: bool,
    /// The scripts that are running, the innermost last, and all that have been included.
    stack: Vec<(Owner, String)>,
    included: Vec<(Owner, String)>,
}

/// How a block has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// With its last command.
    Next,
    /// With `return`.
    Return,
    /// With `stop`.
    Stop,
}

impl<'a> Interpreter<'a> {
    /// Starts with an empty plan.
    pub fn new(
        message: &'a [u8],
        envelope: &'a Envelope,
        environment: &'a mut dyn Environment,
        work: u64,
    ) -> Self {
        let mut budget = Budget::new(work);
        // If this fails, so does the first command.
        let header = Header::read(message, &mut budget).unwrap_or_default();
        let plan = Plan { header_bytes: header.original_bytes, ..Plan::default() };
        let (body, (flags, stack, included)) = (Body::new(message), Default::default());
        Self {
            message,
            envelope,
            environment,
            budget,
            body,
            header,
            plan,
            flags,
            keeps: true,
            stack,
            included,
        }
    }

    /// Runs a script, and returns whether the next one gets the message. That is so if this one keeps it.
    pub fn run(&mut self, owner: Owner, name: &str) -> bool {
        let Some(script) = self.environment.script(owner, name) else { return true };
        let before = (self.plan.clone(), self.header.clone(), self.flags.clone());
        (self.keeps, self.included, self.stack) = (true, Vec::new(), Vec::new());
        let keep = self.plan.steps.iter().position(is_keep);
        if let Some(Step { action: Action::Store { flags, .. }, .. }) =
            keep.map(|at| self.plan.steps.remove(at))
        {
            self.flags = flags.join(" ");
        }
        match self.enter((owner, name.into()), script, &mut Scope::default()) {
            Ok(_) => {
                (self.keeps && !self.has(|it| matches!(it, Action::Reject(_))))
                    || self.plan.steps.iter().any(is_keep)
            }
            Err(Error { line, text }) => {
                (self.plan, self.header, self.flags) = before;
                self.plan.steps.push(Step {
                    script: self.stack.pop(),
                    line,
                    action: Action::Failed(text),
                });
                self.keeps = true;
                false
            }
        }
    }

    /// Adds the implicit keep.
    pub fn finish(mut self) -> Plan {
        self.plan.is_exhausted = self.budget.is_exhausted;
        // A script that redirects and then discards expects the message to arrive elsewhere.
        let is_stranded = self.has(|it| *it == Action::Withheld(crate::actions::SPAM_WITHHELD))
            && !self.has(|it| matches!(it, Action::Store { .. } | Action::Reject(_)));
        if is_stranded {
            self.plan.steps.retain(|step| step.action != Action::Discard);
        }
        if (self.keeps || is_stranded) && !self.plan.steps.iter().any(is_keep) {
            self.budget = Budget::new(limits::WORK);
            let (header, flags) =
                (self.version().unwrap_or(None), crate::actions::flags([&self.flags]));
            let action = Action::Store { folder: None, flags, header };
            self.plan.steps.push(Step { script: None, line: 0, action });
        }
        self.plan
    }

    /// After an error, the stack shows which script has failed.
    fn enter(
        &mut self,
        name: (Owner, String),
        script: Result<Arc<Script>>,
        scope: &mut Scope,
    ) -> Result<Flow> {
        self.included.push(name.clone());
        self.stack.push(name);
        let flow = self.execute(&*script?, scope)?;
        self.stack.pop();
        Ok(flow)
    }

    /// Executes the commands of a script with these variables. Unlike [`Self::run`], an error undoes nothing.
    pub fn execute(&mut self, script: &Script, scope: &mut Scope) -> Result<Flow> {
        self.block(&script.commands, scope)
    }

    fn block(&mut self, commands: &[Command], scope: &mut Scope) -> Result<Flow> {
        let mut is_decided = false;
        for command in commands {
            let located = |error: Error| match error.line {
                0 => Error { line: command.line, ..error },
                _ => error,
            };
            self.budget.spend(1, 100).map_err(located)?;
            let flow = match command.name {
                "elsif" | "else" if is_decided => Flow::Next,
                "if" | "elsif" | "else" => {
                    let test = command.tests.first().map(|test| self.test(test, scope));
                    is_decided = test.unwrap_or(Ok(true)).map_err(located)?;
                    if is_decided { self.block(&command.block, scope)? } else { Flow::Next }
                }
                "stop" => Flow::Stop,
                "return" => Flow::Return,
                "include" => self.include(command, scope).map_err(located)?,
                _ => self.command(command, scope).map(|()| Flow::Next).map_err(located)?,
            };
            if flow != Flow::Next {
                return Ok(flow);
            }
        }
        Ok(Flow::Next)
    }

    fn command(&mut self, command: &Command, scope: &mut Scope) -> Result<()> {
        match command.name {
            "require" => Ok(()),
            "global" => {
                let names = &command.arguments[0].strings;
                self.budget.spend(names.len(), 500).map(|()| scope.share(names))
            }
            "set" => {
                let value = self.string(&command.arguments[1], scope)?;
                self.budget.spend(value.len(), 20)?;
                scope.set(&command.arguments[0].strings[0], &variables::modify(command, value))
            }
            _ => self.act(command, scope),
        }
    }

    /// RFC 6609 3.2.
    fn include(&mut self, command: &Command, scope: &mut Scope) -> Result<Flow> {
        let owner = if command.has("global") { Owner::Operator } else { Owner::User };
        let name = (owner, self.string(&command.arguments[0], scope)?);
        self.budget.spend(1, 20_000)?;
        if command.has("once") && self.included.contains(&name) {
            return Ok(Flow::Next);
        } else if self.stack.contains(&name) {
            return Err("the script includes itself".into());
        } else if self.included.len() > limits::INCLUDES.0 || self.stack.len() > limits::INCLUDES.1
        {
            return Err("too many scripts are included".into());
        }
        let script = match self.environment.script(owner, &name.1) {
            None if command.has("optional") => return Ok(Flow::Next),
            None => return Err("the included script does not exist".into()),
            Some(script) => script,
        };
        self.budget.spend(script.as_ref().map_or(0, |it| it.bytes()), 2)?;
        let mut inner = Scope::default();
        core::mem::swap(&mut inner.global, &mut scope.global);
        let flow = self.enter(name, script, &mut inner)?;
        scope.global = inner.global;
        Ok(if flow == Flow::Stop { flow } else { Flow::Next })
    }

    /// The strings of an argument, with their variables expanded.
    pub(crate) fn strings<'v>(
        &mut self,
        value: &'v Value,
        scope: &Scope,
    ) -> Result<Cow<'v, [String]>> {
        let bytes = value.strings.iter().map(|it| it.len() + 4).sum();
        self.budget.spend(bytes, if value.expands { 16 } else { 1 })?;
        if !value.expands {
            return Ok(Cow::Borrowed(&value.strings));
        }
        let expand = |text: &String| {
            let text = scope.expand(text, &mut self.budget)?;
            let invalid =
                |what| Error::at(0, alloc::format!("a value with variables is not {what}"));
            value.form.check(&text).map(|()| text).map_err(invalid)
        };
        value.strings.iter().map(expand).collect()
    }

    /// It is empty for an argument that was left out.
    pub(crate) fn string(&mut self, value: &Value, scope: &Scope) -> Result<String> {
        Ok(self.strings(value, scope)?.into_owned().pop().unwrap_or_default())
    }

    pub(crate) fn tag(
        &mut self,
        command: &Command,
        name: &str,
        scope: &Scope,
    ) -> Result<Option<String>> {
        command.tag(name).map(|value| self.string(value, scope)).transpose()
    }

    pub(crate) fn has(&self, is_wanted: impl Fn(&Action) -> bool) -> bool {
        self.count(is_wanted) > 0
    }

    pub(crate) fn count(&self, is_wanted: impl Fn(&Action) -> bool) -> usize {
        self.plan.steps.iter().filter(|step| is_wanted(&step.action)).count()
    }

    /// Adds a step, unless it conflicts with an earlier one (RFC 5429 2.4).
    pub(crate) fn add(&mut self, command: &Command, action: Action) -> Result<()> {
        let is_reject = |it: &Action| matches!(it, Action::Reject(_));
        let accepts = |it: &Action| {
            matches!(it, Action::Store { .. } | Action::Redirect { .. } | Action::Reply { .. })
        };
        if (self.has(is_reject) && (accepts(&action) || is_reject(&action)))
            || (is_reject(&action) && self.has(accepts))
        {
            return Err(
                "a rejected message cannot also be stored, redirected, answered or rejected again"
                    .into(),
            );
        } else if self.plan.steps.len() >= limits::ACTIONS {
            return Err("there are more than 32 actions for one message".into());
        }
        self.plan.steps.push(Step {
            script: self.stack.last().cloned(),
            line: command.line,
            action,
        });
        Ok(())
    }

    /// The header as it is now (RFC 5293 7).
    pub(crate) fn version(&mut self) -> Result<Option<usize>> {
        if !self.header.is_edited {
            return Ok(None);
        }
        let (header, all) = (self.header.to_bytes(&mut self.budget)?, &mut self.plan.headers);
        if let Some(known) = all.iter().position(|it| *it == header) {
            return Ok(Some(known));
        } else if all.len() >= limits::VERSIONS {
            return Err("the message is stored or sent with more than 4 edited headers".into());
        }
        all.push(header);
        Ok(Some(all.len() - 1))
    }
}

fn is_keep(step: &Step) -> bool {
    matches!(step.action, Action::Store { folder: None, .. })
}
