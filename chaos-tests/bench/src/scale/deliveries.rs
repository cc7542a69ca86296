//! What must not get worse: the rate of deliveries, and the gap at a failover.

use local_cluster::Lifetime;

use super::{Ratio, Run, turns};
use crate::arena::Arena;
use crate::report::Line;
use crate::{compare, gap};

/// The cells of `bench compare` that have 64 clients.
pub async fn postgres(run: &mut Run<'_>) -> anyhow::Result<()> {
    for (size, required, aim) in [(4_096, 1.05, 1.6), (51_200, 2.0, 3.0)] {
        let (seconds, rounds) = (run.seconds(4), run.rounds(5));
        let Some(result) = compare::beside_postgres(run.folder, size, seconds, rounds).await?
        else {
            return run.skip("PostgreSQL is not installed");
        };
        let rates = [0, 1].map(|place| {
            result.systems[place].1.iter().map(|sample| sample.per_second).collect::<Vec<_>>()
        });
        run.report.add(Line::Comparison(result))?;
        let name = format!("Deliveries of {} KB, 64 clients: Holdfast / PostgreSQL", size / 1_024);
        run.ratio(Ratio::of_rounds(&name, "per s", rates)?.target(required, aim))?;
    }
    Ok(())
}

/// Kills the active node of each build in turn.
pub async fn gap(run: &mut Run<'_>) -> anyhow::Result<()> {
    let Some([ours, other]) = run.builds()? else { return run.skip("it needs --against") };
    let mut arenas = [
        Arena::of_programs(run.folder, &ours, 1).await?,
        Arena::of_programs(run.folder, &other, 1).await?,
    ];
    let mut seconds = [Vec::new(), Vec::new()];
    for round in 0..run.rounds(9) {
        for place in turns(round, 2) {
            let arena = &mut arenas[place];
            let victim = arena.active(arena.databases[0].database).await?;
            let gap = gap::one(arena, &victim, round as u32).await?;
            seconds[place].push(gap.as_secs_f64());
            arena.cluster.start(&victim, Lifetime::WithParent).await?;
            arena.dagctl(&["status", "--wait-healthy", "--timeout", "60"])?;
        }
    }
    arenas.iter().try_for_each(Arena::verify)?;
    run.ratio(Ratio::of_rounds("Failover gap: this build / the other", "s", seconds)?)
}
