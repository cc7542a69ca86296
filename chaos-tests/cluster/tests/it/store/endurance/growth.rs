//! The memory and the open files of programs that run for a long time.

use std::collections::BTreeMap;

use anyhow::ensure;
use local_cluster::figures::Figures;

/// By program, in the order of time.
#[derive(Debug, Default)]
pub struct Samples(BTreeMap<&'static str, Vec<Figures>>);

impl Samples {
    pub fn take(&mut self, processes: &[(&'static str, u32)]) -> anyhow::Result<()> {
        for (name, pid) in processes {
            self.0.entry(name).or_default().push(Figures::of(*pid as i32)?);
        }
        Ok(())
    }

    /// Compares the medians of the earlier and the later half of the samples. Caches fill and empty in steps, so a
    /// fifth and a small constant are not growth.
    pub fn expect_no_growth(&self) -> anyhow::Result<()> {
        let mut grown = Vec::new();
        for (name, samples) in &self.0 {
            ensure!(samples.len() >= 2, "the run was too short");
            let memory = Vec::from_iter(samples.iter().map(|it| it.anonymous_bytes >> 20));
            let files = Vec::from_iter(samples.iter().map(|it| it.files));
            for (unit, mut values) in [("MiB", memory), ("files", files)] {
                eprintln!("{name}, {unit}: {values:?}");
                let (earlier, later) = values.split_at_mut(samples.len() / 2);
                let [earlier, later] =
                    [earlier, later].map(|it| *it.select_nth_unstable(it.len() / 2).1);
                if later > earlier + earlier / 5 + 16 {
                    grown.push(format!("{name}: from {earlier} to {later} {unit}"));
                }
            }
        }
        ensure!(!self.0.is_empty() && grown.is_empty(), "{grown:#?}");
        Ok(())
    }
}
