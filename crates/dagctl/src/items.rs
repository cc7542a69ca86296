//! The arguments and the results of commands that change several accounts, domains or forwards.

use dag_admin::accounts::rejection;
use dag_admin::plan::Plan;
use dag_client::v1::{Effect, ItemResult};
use serde::Serialize;

use crate::change::show_plan;
use crate::failure::{Failure, Result};
use crate::output::Form;

/// The entries of a list that an error or a text report shows.
const LISTED: usize = 20;

/// The first entries of a list, and how many follow.
pub fn first_few(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LISTED {
        let more = lines.split_off(LISTED).len();
        lines.push(format!("and {more} more"));
    }
    lines
}

/// What a command did to one account, domain or forward.
#[derive(Debug, Serialize)]
struct ItemLine<'a> {
    name: &'a str,
    /// False if it was in the requested state already, or was rejected.
    changed: bool,
    /// Why it was rejected.
    error: Option<String>,
}

/// The results of a command that does the same to each of its arguments.
pub struct Outcome<'a> {
    pub names: &'a [String],
    pub results: &'a [ItemResult],
    /// Such as `disabled`.
    pub participle: &'a str,
}

impl Outcome<'_> {
    fn failure(&self) -> Option<Failure> {
        let failures = self.names.iter().zip(self.results).filter_map(|(name, result)| {
            Some((name, rejection(result, format!("{name} was not {}.", self.participle))?))
        });
        let failures: Vec<(&String, Failure)> = failures.collect();
        let (_, first) = failures.first()?;
        if failures.len() == 1 {
            return Some(first.clone());
        }
        let why = failures.iter().map(|(name, it)| format!("{name}: {}", it.why.join("; ")));
        let what =
            format!("{} of {} were not {}.", failures.len(), self.names.len(), self.participle);
        Some(Failure { what, why: first_few(why.collect()), ..first.clone() })
    }

    /// The plan that these results of a dry run amount to.
    pub fn plan(&self) -> Result<Plan> {
        let was_so = self.results.iter().all(|result| result.effect() == Effect::Unchanged);
        let items = self.names.iter().zip(self.results);
        let rejected = items.filter(|(_, it)| it.failure.is_some()).map(|(name, _)| name.clone());
        let rejected: Vec<String> = rejected.collect();
        let names = if rejected.is_empty() { self.names.to_vec() } else { rejected };
        Plan::new(first_few(names).join(", "), format!("be {}", self.participle))
            .judged(self.failure().map_or(Ok(was_so), Err))
    }

    /// Fails if any item has failed.
    pub fn expect_success(&self) -> Result {
        self.failure().map_or(Ok(()), Err)
    }

    /// Shows the plan or the result, and returns its exit code.
    pub fn show(&self, is_plan: bool, form: Form) -> Result {
        if is_plan {
            return show_plan(&self.plan()?, form);
        }
        let lines = self.names.iter().zip(self.results).map(|(name, result)| ItemLine {
            name,
            changed: !matches!(result.effect(), Effect::Unchanged | Effect::Unspecified),
            error: result.failure.as_ref().map(|it| it.message.clone()),
        });
        let lines: Vec<ItemLine> = lines.collect();
        let text = |line: &ItemLine| {
            if line.changed {
                format!("{} was {}.", line.name, self.participle)
            } else {
                format!("{}: no change needed.", line.name)
            }
        };
        if lines.iter().any(|line| line.error.is_none()) {
            form.print(&lines, |lines| {
                let done = lines.iter().filter(|line| line.error.is_none());
                done.map(text).collect::<Vec<_>>().join("\n")
            })?;
        }
        self.expect_success()
    }
}

/// Parses an argument that names something, without the spaces that come with pasted text.
pub fn name(text: &str) -> Result<String, String> {
    let text = mail_import::sheet::address(text);
    if text.is_empty() {
        return Err("the value is empty".into());
    }
    Ok(text.to_owned())
}
