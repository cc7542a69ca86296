//! `dagctl lint`: what is wrong with layout and settings while everything still works.

mod addresses;
mod change;
mod drift;

use dag_admin::time::time;
use dag_api::admin::v1::{DriftReport, LintDagRequest, LintFinding};
use serde::Serialize;

use self::drift::Drift;
use crate::admin::{Admin, Client};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::{Names, suggestion};
use crate::output::{Form, span};

/// What is judged as a choice.
#[derive(Debug, clap::Args)]
pub struct LintArgs {
    #[command(subcommand)]
    command: Option<LintCommand>,
    /// Accept findings with this code: they are shown, but do not affect the exit code. Can be
    /// repeated
    #[arg(long, value_name = "CODE")]
    allow: Vec<String>,
}

#[derive(Debug, clap::Subcommand)]
enum LintCommand {
    /// List the compared nodes and gateways, all their differences, and the accepted ones
    Drift,
    /// Accept one exact difference between machines until a date
    Accept(change::AcceptArgs),
    /// Revoke the acceptance of a difference
    Revoke(change::RevokeArgs),
    /// Stop comparing a gateway that is no longer used
    Forget(change::ForgetArgs),
}

const CANNOT_COMPARE: &str = "Cannot compare the machines.";

/// The whole answer.
#[derive(Debug, Serialize)]
struct Shown {
    answered_by: String,
    age_ms: Option<u64>,
    findings: Vec<FindingLine>,
    drift: Drift,
    /// Null if the addresses, forwards and domains were checked. Otherwise it says why they were not.
    addresses_unchecked: Option<String>,
}

/// One finding.
#[derive(Debug, Serialize)]
struct FindingLine {
    code: String,
    subject: String,
    found: String,
    why: String,
    advice: String,
    allowed: bool,
    /// The id for `dagctl lint accept`.
    difference: Option<String>,
    accepted_until: Option<String>,
}

/// Runs `dagctl lint` or one of its subcommands.
pub async fn run(args: LintArgs, admin: &Admin, form: Form) -> Result {
    match args.command {
        None => check(&args.allow, admin, form).await,
        Some(_) if !args.allow.is_empty() => {
            Err(Failure::new(Exit::Usage, "--allow applies only to `dagctl lint` itself."))
        }
        Some(LintCommand::Drift) => form.print(&Drift::from(report(admin).await?), Drift::page),
        Some(LintCommand::Accept(args)) => change::accept(args, admin, form).await,
        Some(LintCommand::Revoke(args)) => {
            change::revoke(args, &report(admin).await?, admin, form).await
        }
        Some(LintCommand::Forget(args)) => {
            change::forget(args, &report(admin).await?, admin, form).await
        }
    }
}

/// Asks the node that knows the DAG best.
async fn report(admin: &Admin) -> Result<DriftReport> {
    admin.get_status().await?;
    compared(admin.ask(CANNOT_COMPARE, &LintDagRequest {}, Client::lint_dag).await?.drift)
}

fn compared(drift: Option<DriftReport>) -> Result<DriftReport> {
    drift.ok_or_else(|| Failure::new(Exit::Failed, CANNOT_COMPARE).why("the node sent no report"))
}

/// Shows the findings; ends with code 3 where one is not allowed.
async fn check(allow: &[String], admin: &Admin, form: Form) -> Result {
    let status = admin.get_status().await?;
    let names = Names::of(&status);
    let mut answer =
        admin.ask("Cannot check the DAG.", &LintDagRequest {}, Client::lint_dag).await?;
    for allowed in allow {
        check_code(allowed, &answer.codes)?;
    }
    let checked = addresses::check(&status, admin).await;
    let addresses_unchecked = checked.map(|found| answer.findings.extend(found)).err();
    let shown = Shown {
        answered_by: names.name(answer.node_id),
        age_ms: answer.age.as_ref().map(|age| age.age_ms),
        findings: answer.findings.into_iter().map(|found| line(found, allow)).collect(),
        drift: compared(answer.drift)?.into(),
        addresses_unchecked,
    };
    form.print(&shown, show)?;
    let count = shown.findings.iter().filter(|finding| !finding.allowed).count();
    match count {
        0 => Ok(()),
        _ => {
            let findings = if count == 1 { "finding needs" } else { "findings need" };
            Err(Failure::new(Exit::Unhealthy, format!("{count} {findings} attention."))
                .why("Fix each one, or accept it with --allow CODE."))
        }
    }
}

/// A code that does not exist would allow nothing, silently.
fn check_code(allowed: &str, known: &[String]) -> Result {
    if known.iter().any(|known| known.eq_ignore_ascii_case(allowed)) {
        return Ok(());
    }
    let known: Vec<&str> = known.iter().map(String::as_str).collect();
    let failure = Failure::new(Exit::Usage, format!("Unknown lint code `{allowed}`."));
    Err(failure.why(suggestion(allowed, &known, "codes")))
}

fn line(found: LintFinding, allow: &[String]) -> FindingLine {
    let LintFinding {
        code,
        subject,
        found,
        why,
        advice,
        informational,
        difference_id,
        accepted_until_ms,
        ..
    } = found;
    let allowed = informational || allow.iter().any(|allowed| allowed.eq_ignore_ascii_case(&code));
    let difference = Some(difference_id).filter(|id| !id.is_empty());
    let accepted_until = time(accepted_until_ms);
    FindingLine { code, subject, found, why, advice, allowed, difference, accepted_until }
}

fn show(shown: &Shown) -> String {
    let age = shown.age_ms.map_or("unknown".to_owned(), span);
    let mut text = format!("As seen by {}, {age} old: ", shown.answered_by);
    text.push_str(&match shown.findings.len() {
        0 => "no findings".into(),
        1 => "1 finding".into(),
        count => format!("{count} findings"),
    });
    for finding in &shown.findings {
        let FindingLine { code, subject, found, why, advice, allowed, .. } = finding;
        let mark = match &finding.accepted_until {
            Some(until) => format!(" (accepted until {until})"),
            None if *allowed => " (allowed)".to_owned(),
            None => String::new(),
        };
        text.push_str(&format!("\n\n{code}{mark}  {subject}: {found}\n  why: {why}"));
        text.push_str(&format!("\n  do:  {advice}"));
        if let Some(id) = finding.difference.as_ref().filter(|_| !allowed) {
            text.push_str(&format!("\n  or:  `dagctl lint accept {id} --until DATE`"));
        }
    }
    if let Some(note) = shown.drift.pending_note() {
        text.push_str(&format!("\n\n{note}"));
    }
    if let Some(why) = &shown.addresses_unchecked {
        text.push_str(&format!("\n\nAddresses, forwards and domains were not checked: {why}."));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_that_does_not_exist_is_answered_with_those_near_to_it() {
        let known = ["EVEN_VOTERS".to_owned(), "ONE_COPY".to_owned()];
        assert_eq!(check_code("one_copy", &known), Ok(()));
        let failure = check_code("EVENVOTERS", &known).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.to_string().contains("perhaps EVEN_VOTERS"), "{failure}");
    }

    #[test]
    fn an_allowed_finding_is_shown_and_marked() {
        let found = LintFinding {
            code: "EVEN_VOTERS".into(),
            subject: "DB1".into(),
            found: "2 voters: n1, n2".into(),
            why: "no more losses".into(),
            advice: "another copy".into(),
            ..LintFinding::default()
        };
        let findings = vec![line(found.clone(), &[]), line(found, &["even_voters".into()])];
        let text = show(&Shown {
            answered_by: "n1".into(),
            age_ms: Some(5),
            findings,
            drift: DriftReport::default().into(),
            addresses_unchecked: None,
        });
        for part in ["2 findings", "EVEN_VOTERS  DB1: 2 voters", "EVEN_VOTERS (allowed)", "do:"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
