//! Watches the locks of what the latest point needs, and extends those of the objects that are kept forever.

use backup::{Object, timestamp};
use backup_target::ErrorKind;

use crate::context::Context;

/// How often the locks of `config` and the marks are extended within one lock period.
const EXTENSIONS: u64 = 30;

#[derive(Default)]
pub struct Locks {
    next_extension_ms: u64,
}

impl Locks {
    pub async fn maintain(&mut self, context: &Context) -> anyhow::Result<()> {
        // The lock may have been tested again since the agent started.
        let config = context.repository.current_config().await?;
        context.health.gauges().is_locked = Some(config.locked);
        if !config.locked {
            context.health.gauges().locked_until_ms = None;
            return Ok(());
        }
        measure(context).await?;
        let (now_ms, period_ms) =
            (context.checked_now_ms().await?, config.lock_seconds.saturating_mul(1_000));
        if now_ms >= self.next_extension_ms {
            context.repository.lock_records(timestamp(now_ms.saturating_add(period_ms))).await?;
            self.next_extension_ms = now_ms.saturating_add(period_ms / EXTENSIONS);
        }
        Ok(())
    }
}

/// When the lock of an object ends, if it has one.
pub async fn locked_until_ms(context: &Context, object: &Object) -> anyhow::Result<Option<u64>> {
    let name = object.name.to_string();
    match context.repository.target().retention(&name, &object.version).await {
        Err(error) if matches!(error.kind, ErrorKind::Unsupported | ErrorKind::NotFound) => {
            Ok(None)
        }
        retention => Ok(retention?.map(|retention| backup::millis(retention.until))),
    }
}

/// The oldest object's lock ends first. The newest one shows whether the bucket still locks new objects.
async fn measure(context: &Context) -> anyhow::Result<()> {
    let repository = &context.repository;
    let Some(latest) = repository.latest() else { return Ok(()) };
    let needs = repository.needs(latest.number..=u64::MAX, None).await?;
    let needed = repository.objects(|name| needs.contains(name) && name.kind.point().is_some());
    let received = |object: &&Object| object.received;
    let mut first_end_ms = None;
    for object in
        needed.iter().min_by_key(received).into_iter().chain(needed.iter().max_by_key(received))
    {
        let until_ms = locked_until_ms(context, object).await?.unwrap_or(0);
        first_end_ms = Some(until_ms.min(first_end_ms.unwrap_or(u64::MAX)));
    }
    context.health.gauges().locked_until_ms = first_end_ms;
    Ok(())
}
