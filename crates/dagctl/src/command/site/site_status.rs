//! `dagctl site status`: which site serves, what its loss would take, and what came back from a lost one.

use dag_admin::verdict::outlook::Outlook;
use dag_admin::view::rehearsals::in_progress;
use dag_admin::view::sites::{KeptLine, Merged, SiteLine, line};

use crate::admin::Admin;
use crate::failure::Result;
use crate::output::{Form, table};

/// Of a list, so many lines are shown to people.
const SHOWN: usize = 10;

pub async fn run(admin: &Admin, form: Form) -> Result {
    let status = admin.get_status().await?;
    let sites: Vec<SiteLine> = status.sites.iter().map(|site| line(&status, site)).collect();
    let outlook = Outlook::of(&status, &[&status]);
    let capacity = outlook.map(|outlook| {
        let [.., (question, answer)] = outlook.lines();
        let switch = outlook.rehearsed_switch.iter().map(|it| format!("\nRehearsed: {it}."));
        format!("{}\n{question} {answer}", switch.collect::<String>())
    });
    let rehearsal = in_progress(&status.rehearsals).map(|it| format!("\nNote: {it}."));
    let notes: String = match status.is_rejected() {
        true => format!("\n{} Ask the other nodes on their own machines.", status.message),
        false => capacity.into_iter().chain(rehearsal).collect(),
    };
    form.print(&sites, |sites| show(sites) + &notes)
}

fn show(sites: &[SiteLine]) -> String {
    let rows = sites.iter().map(|line| {
        let nodes = match line.silent_nodes.as_slice() {
            [] => format!("{}, all reachable", line.nodes),
            silent => format!("{}, unreachable: {}", line.nodes, silent.join(", ")),
        };
        let whole = format!("{} of {}", line.whole_copies, line.copies);
        let state = match line.state {
            "given up" => "declared lost",
            "coming back" => "rejoining",
            "silent" => "unreachable",
            other => other,
        };
        [line.site.clone(), state.to_owned(), line.active_databases.to_string(), whole, nodes]
    });
    let mut lines = vec![table(["SITE", "STATE", "ACTIVE", "HEALTHY COPIES", "NODES"], rows)];
    let pending: Vec<&str> =
        sites.iter().flat_map(|it| &it.merged.pending).map(|it| &**it).collect();
    for SiteLine {
        site, state, if_lost, missing, merged, without_whole_copy, no_gateway, ..
    } in sites
    {
        lines.extend(no_gateway.then(|| format!("Every gateway in {site} is down.")));
        if matches!(*state, "serves" | "not ready") {
            lines.extend(list(
                format!("Databases without a healthy copy in {site}:"),
                without_whole_copy.iter().cloned(),
            ));
        }
        let head =
            format!("May be missing until the old copies of {} are merged:", pending.join(", "));
        lines.extend(list(
            head,
            missing.iter().map(|it| format!("{}  {}", it.database, it.words())),
        ));
        lines.extend(show_merged(site, merged));
        lines.extend(if_lost.as_ref().map(|loss| loss.words(site)));
        if *state == "FORKED" {
            lines.push(format!(
                "{site} is running separately (split brain). Choose one site: `dagctl recover \
                 --site SITE --plan`"
            ));
        }
    }
    lines.join("\n")
}

fn show_merged(site: &str, merged: &Merged) -> Vec<String> {
    let Merged {
        messages, changes, conflicts, unlisted_mailboxes, unreadable, kept_copies, ..
    } = merged;
    let mut lines = Vec::new();
    let recovered = format!(
        "{} and {} to messages that only {site} had",
        units::show::counted(*messages, "message", "messages"),
        units::show::counted(*changes, "change", "changes")
    );
    if merged.interrupted {
        lines.push(format!(
            "Recovered at least {recovered}. A node restarted during the merge, and may have \
             counted too few."
        ));
    } else if messages + changes > 0 {
        lines.push(format!("Recovered {recovered}."));
    }
    let head = format!("Changes in {site} that were not merged:");
    lines.extend(list(head, conflicts.iter().map(|(name, count)| conflict(name, *count))));
    if *unlisted_mailboxes > 0 {
        lines.push(format!("  and those of {unlisted_mailboxes} further mailboxes"));
    }
    if merged.has_report {
        lines.push(format!(
            "To list the changes in {site} that were not merged: dagctl site unmerged"
        ));
    }
    lines.extend(list("Old copies that could not be read:".into(), unreadable.iter().cloned()));
    let head = "Old copies that are kept until you run `dagctl site release`:";
    lines.extend(list(head.into(), kept_copies.iter().map(KeptLine::words)));
    lines
}

/// `name` is an address, or a mailbox ID if the responding node knows none, as a witness never does.
fn conflict(name: &str, count: u64) -> String {
    if name.contains('@') { format!("{name}  {count}") } else { format!("mailbox {name}  {count}") }
}

/// The first items under a heading; none where there are no items.
fn list(head: String, items: impl ExactSizeIterator<Item = String>) -> Option<String> {
    let all = items.len();
    let more = (all > SHOWN).then(|| format!("and {} more: -o json", all - SHOWN));
    let lines = items.take(SHOWN).chain(more);
    (all > 0).then(|| lines.fold(head, |text, line| format!("{text}\n  {line}")))
}
