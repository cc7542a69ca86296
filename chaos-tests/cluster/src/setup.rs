//! The clusters with which most tests start.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use testkit::scratch::{Scratch, ScratchCluster, shapes};

use crate::ask;

const PATIENCE: Duration = Duration::from_secs(120);

/// A healthy DAG with DB1.
pub async fn with_database(scratch: Scratch) -> anyhow::Result<ScratchCluster> {
    with_databases(scratch, "DB1").await
}

/// A healthy DAG with what `dagctl db create` creates from these arguments.
pub async fn with_databases(scratch: Scratch, arguments: &str) -> anyhow::Result<ScratchCluster> {
    let cluster = scratch.formed().await?;
    cluster.dagctl(["db", "create"].into_iter().chain(arguments.split(' ')))?;
    ask::wait_healthy(&cluster, PATIENCE).map(|_| cluster)
}

/// Two sites and a witness, with two copies of DB1 in alpha and one in beta. The DAG is healthy before DB1 is placed.
pub async fn with_one_copy_in_beta() -> anyhow::Result<ScratchCluster> {
    let cluster = Scratch::shape("two-site-witness").formed().await?;
    ask::wait_healthy(&cluster, PATIENCE)?;
    cluster.dagctl(["db", "create", "DB1", "--copies", "a1,a2,b1"])?;
    ask::wait_healthy(&cluster, PATIENCE)?;
    crate::sites::make_asynchronous(&cluster).map(|()| cluster)
}

/// A healthy DAG with DB1 and an empty mailbox.
pub async fn with_mailbox(scratch: Scratch, address: &str) -> anyhow::Result<ScratchCluster> {
    let cluster = with_database(scratch).await?;
    cluster.dagctl(["mailbox", "create", address]).map(|_| cluster)
}

/// The shape `two-servers`, with n1 in the site main and n2 in the site far.
pub fn one_server_in_each_site() -> anyhow::Result<TempDir> {
    let shape = tempfile::tempdir()?;
    for file in ["dag.toml", "n1.toml", "n2.toml", "w.toml"] {
        let text = fs::read_to_string(shapes().join("two-servers").join(file))?;
        let text = text.replace("\"n2\"\nsite = \"main\"", "\"n2\"\nsite = \"far\"");
        let text = text.replace("name = \"main\"", "name = \"main\"\n[[sites]]\nname = \"far\"");
        fs::write(shape.path().join(file), text)?;
    }
    Ok(shape)
}

/// Writes generated messages into a directory, for `dagctl mail import`. Their names sort by number.
pub fn write_messages(folder: &Path, count: u64) -> std::io::Result<()> {
    (0..count).try_for_each(|number| {
        fs::write(folder.join(format!("{number:05}.eml")), local_cluster::mail::mixed(number))
    })
}
