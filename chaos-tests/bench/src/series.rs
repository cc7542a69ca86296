//! A figure that was taken once or several times.

use serde::{Deserialize, Serialize};

use crate::statistics::Spread;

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
        let (name, spread) = (&self.name, Spread::of(self.values.iter().copied()));
        match self.values.len() {
            1 => format!("{name}: {:.2}.", spread.median),
            count => format!("{name}: {}, median and range of {count}.", spread.text(2)),
        }
    }
}
