//! A restore from a real S3 server that throttles and fails.

use std::time::Instant;

use backup_target::{ErrorKind, oldest};
use cluster::s3_proxy::{Faults, S3Proxy};
use cluster::s3_server::{BUCKET, S3Server, User};

use super::*;

async fn restores_unattended(server: S3Server, owner: User) -> anyhow::Result<()> {
    let (proxy, (old, mail)) = (S3Proxy::before(&server)?, filled_dag().await?);
    let arguments = format!(
        "s3://{BUCKET} --endpoint {} --credentials {} --setup-credentials {}",
        proxy.endpoint(),
        server.credentials(User::Agent).display(),
        server.credentials(owner).display()
    );
    let backup = Backup::prepare(&old)?;
    backup.create(&old, &arguments.split(' ').collect::<Vec<_>>(), "")?;
    backup.once()?;
    let mut saved = Vec::new();
    for address in [ANN, BOB, CAT] {
        saved.push(Contents::read(&mail, address).await?);
    }
    drop(old);

    let outage = Some(("/bases/".to_owned(), Duration::from_secs(5)));
    for (what, faults, is_faulty) in [
        ("without faults", Faults::default(), false),
        ("with 30% throttled", Faults { throttled_percent: 30, ..Faults::default() }, true),
        ("through an outage of 5 s", Faults { outage, ..Faults::default() }, true),
    ] {
        let new = Scratch::shape("single-node").up().await?;
        proxy.inject(faults);
        let started = Instant::now();
        run(&backup, &new, "dag restore --apply")?.expect(0, "")?;
        println!("{what}: {:.1?}, {} faults", started.elapsed(), proxy.injected());
        ensure!((proxy.injected() > 0) == is_faulty, "{what}: {} faults", proxy.injected());
        let mail = client(&new, CALM)?;
        for contents in &saved {
            contents.expect(&mail, &[]).await?;
        }
    }

    let target = backup::Settings::read(&backup.settings())?.repository.open()?;
    let base = oldest(target.list("bases/", None).await?).pop().context("a base")?;
    proxy.inject(Faults { archived: Some(base.name.clone()), ..Faults::default() });
    let read = target.get(&base.name, &base.id, None).await.map(drop);
    ensure!(read.as_ref().is_err_and(|error| error.kind == ErrorKind::Archived), "{read:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs seaweedfs"]
async fn seaweedfs_is_restored_from_through_throttling_and_an_outage() -> anyhow::Result<()> {
    restores_unattended(S3Server::seaweed()?, User::Admin).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs garage"]
async fn garage_is_restored_from_through_throttling_and_an_outage() -> anyhow::Result<()> {
    restores_unattended(S3Server::garage()?, User::Agent).await
}
