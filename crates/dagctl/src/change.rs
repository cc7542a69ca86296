//! One way for every command that changes something: plan it, or begin it, follow it to its end, and show
//! what came of it.

pub use dag_admin::plan::{Plan, plan_result, plan_results};
use dag_api::admin::v1::MoveCheck;
use serde::Serialize;

use crate::admin::Admin;
use crate::checks::{CheckLine, check, show_checks};
use crate::failure::Result;
use crate::operation::{OperationLine, follow};
use crate::output::Form;
use crate::suggestion::quoted;

/// Options of every command that changes something.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ChangeArgs {
    /// Show what would be done without changing anything
    #[arg(long)]
    pub plan: bool,
    /// Reason for the change, recorded in the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub reason: String,
}

/// A change that the nodes plan and carry out as an operation. Its JSON begins with the fields of `T`.
#[derive(Debug, Serialize)]
pub struct Change<T> {
    #[serde(flatten)]
    pub object: T,
    pub steps: Vec<String>,
    pub checks: Vec<CheckLine>,
    /// Null: none was begun.
    pub operation: Option<OperationLine>,
    /// The command that does what was planned.
    #[serde(skip)]
    pub apply: String,
    /// The command that shows why it failed.
    #[serde(skip)]
    pub look: String,
}

/// A node or a database that is changed.
pub trait Object: Serialize {
    /// Its name.
    fn name(&self) -> &str;
    /// Notes that it was changed as planned.
    fn mark_changed(&mut self);
    /// The result for people, or the first line of a plan.
    fn headline(&self) -> String;
}

impl<T: Object> Change<T> {
    /// Takes the plan out of a node's answer.
    pub fn new(object: T, steps: Vec<String>, checks: &[MoveCheck]) -> Self {
        let (checks, apply) = (checks.iter().map(check).collect(), typed_command());
        let look = format!("{apply} --plan");
        Self { object, steps, checks, operation: None, apply, look }
    }

    /// Shows the plan where no operation was begun (0); else follows it, and shows what came of it. Gives the
    /// exit code. `verb` says what happens to the object: `be removed`.
    pub async fn end(mut self, operation: u64, verb: &str, admin: &Admin, form: Form) -> Result {
        if operation == 0 {
            form.print(&self, Self::page)?;
            return Err(plan_result(&self.checks, self.object.name(), verb, &self.apply));
        }
        let whole = follow(operation, Some(admin.patience()), admin, form).await?.swap_remove(0);
        let judged = whole.judge();
        self.operation = Some(whole);
        match &judged {
            Ok(()) => self.done(form)?,
            // The page says what was planned, which is not what happened.
            Err(_) if form == Form::Json => form.print(&self, Self::page)?,
            Err(_) => {}
        }
        judged.map_err(|failure| failure.next(&self.look))
    }

    /// Shows what was done, or was so before.
    pub fn done(&mut self, form: Form) -> Result {
        self.object.mark_changed();
        form.print(self, |change| change.object.headline())
    }

    fn page(&self) -> String {
        page(&self.object.headline(), &self.steps, &self.checks)
    }
}

/// A plan for people.
pub fn page(headline: &str, steps: &[String], checks: &[CheckLine]) -> String {
    let steps: String =
        steps.iter().map(|step| format!("  {}\n", crate::wording::readable(step))).collect();
    format!("{headline}\n{steps}{}", show_checks(checks))
}

/// Shows a plan that the typed command executes. Returns its exit code.
pub fn show_plan(plan: &Plan, form: Form) -> Result {
    show_plan_for(plan, &typed_command(), form)
}

/// Shows a plan that the command `apply` executes. Returns its exit code.
pub fn show_plan_for(plan: &Plan, apply: &str, form: Form) -> Result {
    if form == Form::Json {
        form.print(plan, |_| String::new())?;
    }
    plan.outcome(apply)
}

/// The command that was typed, as it does what it planned.
pub fn typed_command() -> String {
    without_plan(std::env::args().skip(1))
}

/// The command that was typed, as it executes this plan and no other.
pub fn typed_command_for(plan: &Plan) -> String {
    let apply = plan.token.as_ref().map(|token| format!(" --apply {token}"));
    typed_command() + &apply.unwrap_or_default()
}

fn without_plan(typed: impl Iterator<Item = String>) -> String {
    let words = typed.filter(|word| word != "--plan").map(|word| quoted(&word));
    std::iter::once("dagctl".to_owned()).chain(words).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[derive(Serialize)]
    struct Node {
        node: &'static str,
        removed: bool,
    }

    impl Object for Node {
        fn name(&self) -> &str {
            self.node
        }

        fn mark_changed(&mut self) {
            self.removed = true;
        }

        fn headline(&self) -> String {
            format!("{}: {}", self.node, self.removed)
        }
    }

    fn change(passed: bool) -> Change<Node> {
        let check = MoveCheck {
            name: "holds-no-copies".into(),
            value: "DB1".into(),
            limit: "none".into(),
            passed,
            ..MoveCheck::default()
        };
        Change::new(Node { node: "n3", removed: false }, vec!["n3 is leaving".into()], &[check])
    }

    #[test]
    fn a_plan_ends_with_the_code_of_what_it_found() {
        let judged = |passed| plan_result(&change(passed).checks, "n3", "be removed", "again");
        assert_eq!(judged(true).exit, Exit::WouldChange);
        assert!(judged(true).to_string().contains("n3 would be removed."), "{}", judged(true));
        let refused = judged(false);
        assert_eq!(refused.exit, Exit::Refused);
        assert!(refused.to_string().contains("holds-no-copies: found DB1"), "{refused}");
        let page = change(false).page();
        assert!(page.contains("n3 is leaving") && page.contains("FAILS"), "{page}");
    }

    #[test]
    fn the_json_of_a_change_begins_with_its_object_and_has_every_field() {
        let json = serde_json::to_string(&change(true)).expect("JSON");
        assert!(json.starts_with(r#"{"node":"n3","removed":false,"steps":["#), "{json}");
        assert!(json.ends_with(r#""operation":null}"#), "{json}");
    }

    #[test]
    fn a_plan_for_many_counts_what_is_possible() {
        let (good, bad) = (change(true).checks, change(false).checks);
        let judged = |all: &[&[CheckLine]]| plan_results(all.iter().copied(), "be moved", "again");
        assert!(judged(&[]).is_ok());
        let some = judged(&[&good, &bad, &good]).unwrap_err();
        assert_eq!(some.exit, Exit::WouldChange);
        assert_eq!(some.what, "2 databases would be moved, 1 would not.");
        assert_eq!(judged(&[&bad]).unwrap_err().exit, Exit::Refused);
    }

    #[test]
    fn the_command_that_follows_a_plan_is_the_typed_one() {
        let typed = ["node", "remove", "n3", "--plan", "--reason", "old disk"];
        let command = without_plan(typed.into_iter().map(str::to_owned));
        assert_eq!(command, "dagctl node remove n3 --reason 'old disk'");
    }
}
