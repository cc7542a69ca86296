//! The results of `bench scale`, and their tables.

use std::fmt::Write as _;

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use crate::report::Line;
use crate::statistics::{Spread, median};

/// A figure relative to its baseline.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Ratio {
    /// What is divided by what.
    pub name: String,
    /// The median of the rounds' ratios.
    pub ratio: f64,
    /// The unit of `measured` and `baseline`.
    pub unit: String,
    /// The figure in each round.
    pub measured: Vec<f64>,
    /// The baseline in each round.
    pub baseline: Vec<f64>,
    /// What the ratio should be.
    pub target: Option<Target>,
}

/// The aim is the better of the two values, so their order shows whether less or more is better.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Target {
    required: f64,
    aim: f64,
}

/// Consecutive deliveries into a growing store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Stretch {
    /// The store's name.
    pub store: String,
    /// The messages in the store at the end.
    pub messages: u64,
    /// Deliveries per second.
    pub per_second: f64,
    /// The node's processor time per delivery.
    pub cpu_us: f64,
    /// The bytes that the node read per delivery, including those from the page cache.
    pub read_bytes: f64,
    /// The bytes that the node wrote to disk per delivery.
    pub written_bytes: f64,
}

impl Ratio {
    /// From a figure and its baseline in each round.
    pub fn of_rounds(name: &str, unit: &str, rounds: [Vec<f64>; 2]) -> anyhow::Result<Self> {
        let [measured, baseline] = rounds;
        let ratio = Spread::of(measured.iter().zip(&baseline).map(|(it, base)| it / base)).median;
        ensure!(ratio.is_finite(), "{name}: the baseline is too small to measure; raise --size");
        let (name, unit) = (name.to_owned(), unit.to_owned());
        Ok(Self { name, ratio, unit, measured, baseline, target: None })
    }

    /// From one figure and its baseline.
    pub fn of(name: &str, unit: &str, measured: f64, baseline: f64) -> anyhow::Result<Self> {
        Self::of_rounds(name, unit, [vec![measured], vec![baseline]])
    }

    /// Adds the target.
    pub fn target(self, required: f64, aim: f64) -> Self {
        Self { target: Some(Target { required, aim }), ..self }
    }

    /// Its line in the table.
    pub fn row(&self) -> String {
        let Self { name, ratio, unit, .. } = self;
        let [measured, baseline] = [&self.measured, &self.baseline].map(|it| median(it));
        let target = self.target.map_or_else(
            || "| |".to_owned(),
            |it| format!("{} | {} | {}", it.required, it.aim, it.verdict(*ratio)),
        );
        let (rounds, digits) = (self.measured.len(), if *ratio < 0.1 { 4 } else { 2 });
        format!(
            "| {name} | {measured:.2} | {baseline:.2} | {unit} | {rounds} | {ratio:.digits$} | {target} |"
        )
    }
}

impl Target {
    fn verdict(self, ratio: f64) -> &'static str {
        let meets = |bound| if self.aim < self.required { ratio <= bound } else { ratio >= bound };
        match (meets(self.aim), meets(self.required)) {
            (true, _) => "aim met",
            (false, true) => "met",
            (false, false) => "missed",
        }
    }
}

impl Stretch {
    fn row(&self) -> String {
        let Self { store, messages, per_second, cpu_us, read_bytes, written_bytes } = self;
        format!(
            "| {store} | {messages} | {per_second:.0} | {cpu_us:.0} | {read_bytes:.0} | \
             {written_bytes:.0} |"
        )
    }
}

/// The tables of stretches and of ratios, in Markdown. A table without rows is empty.
pub fn tables(lines: &[Line]) -> [String; 2] {
    let (mut stretches, mut ratios) = (String::new(), String::new());
    for line in lines {
        let _ = match line {
            Line::Stretch(stretch) => writeln!(stretches, "{}", stretch.row()),
            Line::Ratio(ratio) => writeln!(ratios, "{}", ratio.row()),
            _ => Ok(()),
        };
    }
    let table =
        |head: &str, rows: String| if rows.is_empty() { rows } else { format!("{head}{rows}") };
    [
        table(
            "| store | messages | deliveries/s | CPU us each | bytes read each | bytes written each |\n\
             | --- | --: | --: | --: | --: | --: |\n",
            stretches,
        ),
        table(
            "| figure | measured | baseline | unit | rounds | ratio | required | aim | result |\n\
             | --- | --: | --: | --- | --: | --: | --: | --: | --- |\n",
            ratios,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_the_median_of_the_rounds_ratios() {
        let rounds = [vec![100.0, 200.0, 400.0], vec![50.0, 400.0, 200.0]];
        let ratio = Ratio::of_rounds("rate", "MB/s", rounds).expect("a ratio").target(0.6, 0.8);
        assert_eq!(
            ratio.row(),
            "| rate | 200.00 | 200.00 | MB/s | 3 | 2.00 | 0.6 | 0.8 | aim met |"
        );
    }

    #[test]
    fn the_order_of_the_bounds_says_which_side_is_better() {
        let verdicts = |target: Target| [0.5, 1.5, 2.5].map(|ratio| target.verdict(ratio));
        assert_eq!(verdicts(Target { required: 2.0, aim: 1.0 }), ["aim met", "met", "missed"]);
        assert_eq!(verdicts(Target { required: 1.0, aim: 2.0 }), ["missed", "met", "aim met"]);
    }

    #[test]
    fn a_baseline_of_zero_gives_no_ratio() {
        assert!(Ratio::of("CPU", "us", 1.0, 0.0).is_err());
    }
}
