//! The results of a comparison, and their table.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use crate::statistics::Spread;

/// One cell of one system in one round.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Sample {
    /// Acknowledged deliveries a second.
    pub per_second: f64,
    /// The median latency.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// Processor time of the active node for each delivery.
    pub active_cpu_us: f64,
    /// Processor time of all nodes for each delivery.
    pub cpu_us: f64,
    /// Bytes that all nodes wrote to disk for each byte of mail.
    pub written_per_byte: f64,
}

/// One cell of all systems.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Comparison {
    /// As `4k-64`: the size of a mail, and the clients.
    pub cell: String,
    /// The counted time of a sample.
    pub seconds: f64,
    /// Durable writes of that size a second, to one of three files; one figure for each round.
    pub limits: Vec<f64>,
    /// Each system's name and its sample of each round; ours is the first.
    pub systems: Vec<(String, Vec<Sample>)>,
}

type Figure = fn(&Sample) -> f64;

impl Comparison {
    /// The table in Markdown. Ratios are taken within each round, since a machine's speed drifts.
    pub fn table(&self) -> String {
        let mut text = format!(
            "`{}`, {} rounds of {} s; median (least to most). The disk's limit: {} writes/s.\n\n\
             | | mails/s | ours / it | p50 ms | ours / it | p99 ms | CPU us, active | CPU us, all | ours / it | disk bytes/byte |\n\
             | --- |{}\n",
            self.cell,
            self.limits.len(),
            self.seconds,
            Spread::of(self.limits.iter().copied()).text(0),
            " --: |".repeat(9),
        );
        for (place, (name, samples)) in self.systems.iter().enumerate() {
            let spread = |figure: Figure| Spread::of(samples.iter().map(figure));
            let ratio = |figure: Figure| {
                let pairs = self.systems[0].1.iter().zip(samples);
                let ratios = pairs.map(|(ours, its)| figure(ours) / figure(its));
                if place == 0 { String::new() } else { Spread::of(ratios).text(2) }
            };
            let _ = writeln!(
                text,
                "| {name} | {} | {} | {:.2} | {} | {:.1} | {:.0} | {:.0} | {} | {:.1} |",
                spread(|it| it.per_second).text(0),
                ratio(|it| it.per_second),
                spread(|it| it.p50_ms).median,
                ratio(|it| it.p50_ms),
                spread(|it| it.p99_ms).median,
                spread(|it| it.active_cpu_us).median,
                spread(|it| it.cpu_us).median,
                ratio(|it| it.cpu_us),
                spread(|it| it.written_per_byte).median,
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_the_median_of_the_rounds_ratios() {
        let system = |name: &str, rates: [f64; 3]| {
            (
                name.to_owned(),
                rates.map(|per_second| Sample { per_second, ..Sample::default() }).to_vec(),
            )
        };
        let systems =
            vec![system("ours", [100.0, 200.0, 400.0]), system("other", [50.0, 400.0, 200.0])];
        let table =
            Comparison { cell: "4k-1".into(), seconds: 1.0, limits: vec![1.0; 3], systems }.table();
        assert!(table.contains("| other | 200 (50 to 400) | 2.00 (0.50 to 2.00) |"), "{table}");
    }
}
