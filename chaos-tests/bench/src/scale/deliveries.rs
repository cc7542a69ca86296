//! What must not get worse: the rate of deliveries, and the gap at a failover.

use local_cluster::Lifetime;

use super::{Ratio, Run, turns};
use crate::arena::Arena;
use crate::cells::Used;
use crate::load::{self, Supply, Way, Window};
use crate::report::Line;
use crate::{compare, disk, gap};

/// The cells of `bench compare` that have 64 clients.
pub async fn postgres(run: &mut Run<'_>) -> anyhow::Result<()> {
    for (size, required, aim) in [(4_096, 1.2, 1.6), (51_200, 2.3, 3.0)] {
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

/// The same clients in many databases and in one. Each sample has a new cluster.
pub async fn databases(run: &mut Run<'_>) -> anyhow::Result<()> {
    const CLIENTS: usize = 128;
    let (many, seconds) = (usize::from(run.options.databases), run.seconds(4));
    let [mut rates, mut costs] = [(); 2].map(|()| [Vec::new(), Vec::new()]);
    for round in 0..run.rounds(5) {
        for place in turns(round, 2) {
            let databases = [many, 1][place];
            let arena =
                Arena::up(run.folder, "three-node", databases, CLIENTS.div_ceil(databases)).await?;
            disk::settle(run.folder)?;
            let (supply, window) = (Supply::new(4_096, 1), Window::after_warm_up(seconds));
            let load = load::closed(&arena, &supply, CLIENTS, Way::Session, window);
            let (tally, used) = tokio::try_join!(load, Used::over(&arena, window))?;
            rates[place].push(tally.acknowledged as f64 / seconds.as_secs_f64());
            costs[place].push(used.nodes.cpu.as_secs_f64() * 1e6 / tally.acknowledged as f64);
            arena.verify()?;
        }
    }
    let name = format!("of 4 KB, {CLIENTS} clients: {many} databases / one");
    run.ratio(Ratio::of_rounds(&format!("Deliveries {name}"), "per s", rates)?.target(0.55, 0.8))?;
    run.ratio(Ratio::of_rounds(&format!("CPU per delivery {name}"), "us", costs)?)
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
