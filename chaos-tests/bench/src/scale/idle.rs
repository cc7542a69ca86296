//! The processor time of many idle databases, beside another build.

use super::{Ratio, Run, turns};
use crate::arena::{Arena, Layout};
use crate::hundred;

/// Measures both builds in turn, each time on a new cluster.
pub async fn measure(run: &mut Run<'_>) -> anyhow::Result<()> {
    let Some(builds) = run.builds()? else { return run.skip("it needs --against") };
    let databases = usize::from(run.options.databases);
    let mut percent = [Vec::new(), Vec::new()];
    for round in 0..run.rounds(3) {
        for place in turns(round, 2) {
            let layout = Layout::new("many-databases", databases, 1)?;
            let layout = Layout { bins: builds[place].clone(), ..layout };
            let arena = Arena::of(run.folder, layout).await?;
            hundred::write_all(&arena, 1).await?;
            percent[place].push(100.0 * hundred::idle_cores(&arena, run.seconds(10)).await);
        }
    }
    let name = format!("CPU of {databases} idle databases: this build / the other");
    run.ratio(Ratio::of_rounds(&name, "% of a core", percent)?.target(0.6, 0.3))
}
