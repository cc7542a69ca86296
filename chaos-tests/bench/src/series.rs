//! A figure that was taken once or several times.

use serde::{Deserialize, Serialize};

/// The values of one figure.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Series {
    /// With its unit.
    pub name: String,
    /// In the order in which they were taken.
    pub values: Vec<f64>,
}

impl Series {
    /// For the report.
    pub fn sentence(&self) -> String {
        let mut sorted = self.values.clone();
        sorted.sort_by(f64::total_cmp);
        match sorted[..] {
            [least, .., most] => format!(
                "{}: median {:.2} of {}, {least:.2} to {most:.2}.",
                self.name,
                sorted[sorted.len() / 2],
                sorted.len()
            ),
            _ => format!("{}: {:.2}.", self.name, sorted.iter().sum::<f64>()),
        }
    }
}
