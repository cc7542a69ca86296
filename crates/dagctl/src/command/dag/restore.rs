//! `dagctl dag restore`: creates a DAG and fills it from the backup.

use std::path::{Path, PathBuf};

use backup_restore::dag::restore;
use backup_restore::report::Report;
use dag_admin::dag_file::{DagFile, NodeEntry};
use dag_admin::deadline::Deadline;

use crate::change::{ChangeArgs, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::invocation::Invocation;
use crate::output::Form;
use crate::repository::PointArgs;
use crate::restore::outcome::conclude;
use crate::restore::{JobArgs, progress};
use crate::target::{Known, Target, TargetArgs};
use crate::waiting;
use crate::way::Way;

/// Which point is restored onto which nodes.
#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// Definition of the new DAG [default: dag.toml in the local cluster's directory, otherwise in
    /// /etc/holdfast]
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    #[command(flatten)]
    point: PointArgs,
    /// Also restore the roles and blocked names. Omit this if an intruder may have changed them
    #[arg(long)]
    with_grants: bool,
    /// `init` grants the roles itself.
    #[arg(skip)]
    sets_roles: bool,
    #[command(flatten)]
    job: JobArgs,
    /// Perform the restore
    #[arg(long, conflicts_with = "plan")]
    apply: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

/// Shows what would be restored, or restores it.
pub async fn run(
    args: RestoreArgs,
    target: &TargetArgs,
    deadline: &Deadline,
    form: Form,
) -> Result {
    let file = args.from.clone().unwrap_or_else(|| target.definition());
    if !file.exists() {
        return Err(Failure::new(Exit::Failed, "Cannot restore a DAG without its new definition.")
            .why(format!("{} does not exist", file.display()))
            .next("dagctl dag restore --from dag.toml    (docs/enrolment.md shows one)"));
    }
    let (dag, way) = (DagFile::read(&file)?, target.way_to(&file)?.within(deadline.clone()));
    if restore_onto(&args, &dag, way, form).await? {
        form.say(
            "\nNext: dagctl status --wait-healthy, and start holdfast-backup with the new nodes",
        );
    }
    Ok(())
}

/// Restores a point onto the nodes of a definition, with the default options.
pub async fn apply(point: PointArgs, file: &Path, way: &Way, form: Form) -> Result {
    let args =
        RestoreArgs { point, sets_roles: true, ..crate::invocation::arguments(&["--apply"])? };
    restore_onto(&args, &DagFile::read(file)?, way.clone(), form).await.map(drop)
}

/// Returns false if an earlier run had finished.
async fn restore_onto(args: &RestoreArgs, dag: &DagFile, way: Way, form: Form) -> Result<bool> {
    let deadline = &way.deadline.clone();
    let nodes = dag.members().map(|(node, _)| known(node)).collect();
    let admin = Invocation::current().admin(Target { nodes, folder: None, way }, deadline);
    let (admin, again) = (admin.because(args.how.reason.clone()), typed_command());
    let (mut report, progress) = (Report::default(), progress::shown(form));
    let request = args.job.request(&args.point, args.apply, &progress)?;
    let work = restore(&request, dag, args.with_grants, &again, &admin, &mut report);
    let outcome = waiting::tell(&admin, form, work).await;
    drop(progress);
    report.warnings.retain(|it| !(args.sets_roles && it.contains("--with-grants")));
    if report.was_complete {
        return form
            .print(&report, |_| format!("DAG {} has already been restored.", dag.name))
            .map(|()| false);
    }
    conclude(&report, outcome, form)?;
    if let Some(marks) = &args.job.marks {
        form.say(format!(
            "\nBefore an agent continues this repository: dagctl backup connect --marks {}",
            marks.display()
        ));
    }
    Ok(true)
}

fn known(node: &NodeEntry) -> Known {
    let (admin, clients) = (node.admin.clone(), node.clients.clone());
    Known { id: Some(node.id), name: node.name.clone(), admin, clients }
}
