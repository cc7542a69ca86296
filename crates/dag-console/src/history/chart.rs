//! The geometry of a graph, which `templates/history/chart.html` draws as SVG.

use std::fmt::Write as _;

use crate::state::calendar::{self, DAY, HOUR, MINUTE, WEEK};
use crate::state::history::series::Window;
use crate::words::number;

/// The plot area within the view box of 358 by 172.
const LEFT: f64 = 46.0;
const RIGHT: f64 = 355.0;
const TOP: f64 = 18.0;
const BOTTOM: f64 = 152.0;

/// What the values of a graph count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Number,
    Seconds,
    Bytes,
}

impl Unit {
    /// The multiple in which a value is written.
    fn scale(self, value: f64) -> (f64, &'static str) {
        let scales: &[(f64, &str)] = match self {
            Self::Number => &[(1.0, "")],
            Self::Seconds => &[(1e-3, " ms"), (1.0, " s")],
            Self::Bytes => {
                &[(1_048_576.0, " MiB"), (1_073_741_824.0, " GiB"), (1_099_511_627_776.0, " TiB")]
            }
        };
        *scales.iter().rfind(|(size, _)| value >= *size).unwrap_or(&scales[0])
    }

    /// A value for people.
    pub fn show(self, value: f64) -> String {
        let (size, name) = self.scale(value);
        format!("{}{name}", number(value / size))
    }

    /// A round value that is at least `highest`.
    fn ceiling(self, highest: f64) -> f64 {
        let size = self.scale(highest).0;
        let wanted = (highest / size).max(1.0);
        let power = 10_f64.powf(wanted.log10().floor());
        let factor = [1.0, 2.0, 3.0, 4.0, 6.0, 8.0].into_iter().find(|it| it * power >= wanted);
        factor.unwrap_or(10.0) * power * size
    }
}

/// A label on an axis or a mark.
#[derive(Debug, Clone, PartialEq)]
pub struct Label {
    /// Its coordinate along the axis.
    pub at: i32,
    pub text: String,
}

/// A line of a graph.
#[derive(Debug, Clone)]
pub struct Line {
    /// The classes that give it its colour and dashes.
    pub class: String,
    pub values: Vec<Option<f64>>,
}

/// A graph, ready to be drawn.
#[derive(Debug, Clone, Default)]
pub struct Chart {
    /// The text alternative.
    pub description: String,
    pub levels: Vec<Label>,
    pub times: Vec<Label>,
    /// Only the last one has a text.
    pub marks: Vec<Label>,
    /// The path of the usual range. Empty if there is none.
    pub band: String,
    /// The classes and the path of each line.
    pub paths: Vec<(String, String)>,
    /// The classes and the path of the values that have a gap on both sides.
    pub dots: Vec<(String, String)>,
}

impl Chart {
    /// `band` is empty or has one range for each bucket. `marks` are in the order of time.
    pub fn new(
        window: Window,
        unit: Unit,
        lines: &[Line],
        band: &[Option<(f64, f64)>],
        marks: &[(u64, &str)],
    ) -> Self {
        let values = lines.iter().flat_map(|line| line.values.iter().flatten().copied());
        let highest = values.chain(band.iter().flatten().map(|it| it.1)).fold(0.0, f64::max);
        let plot = Plot { window, top: unit.ceiling(highest) };
        let level = |value: f64| Label {
            at: plot.y(value).round() as i32,
            text: if value > 0.0 { unit.show(value) } else { "0".to_owned() },
        };
        let mut marks: Vec<Label> = marks.iter().map(|it| plot.label(it.0, it.1.into())).collect();
        marks.dedup_by_key(|mark| mark.at);
        marks.iter_mut().rev().skip(1).for_each(|mark| mark.text.clear());
        let draw = |alone: bool| {
            let paths = lines.iter().map(|it| (it.class.clone(), plot.path(&it.values, alone)));
            paths.filter(|(_, path)| !path.is_empty()).collect()
        };
        Self {
            description: String::new(),
            levels: [0.0, plot.top / 2.0, plot.top].map(level).into(),
            times: plot.times(),
            marks,
            band: plot.band(band),
            paths: draw(false),
            dots: draw(true),
        }
    }
}

/// The mapping of times and values to coordinates.
struct Plot {
    window: Window,
    top: f64,
}

impl Plot {
    fn x(&self, time: u64) -> f64 {
        let (from, end) = (self.window.from, self.window.end());
        LEFT + (time.clamp(from, end) - from) as f64 / (end - from) as f64 * (RIGHT - LEFT)
    }

    fn y(&self, value: f64) -> f64 {
        BOTTOM - value / self.top * (BOTTOM - TOP)
    }

    fn label(&self, time: u64, text: String) -> Label {
        Label { at: self.x(time).round() as i32, text }
    }

    fn times(&self) -> Vec<Label> {
        let (from, end) = (self.window.from, self.window.end());
        let steps = [5 * MINUTE, 15 * MINUTE, HOUR, 2 * HOUR, 6 * HOUR, 2 * DAY, 2 * WEEK];
        let step = steps.into_iter().find(|step| (end - from) / step <= 4).unwrap_or(13 * WEEK);
        let pattern = if step < DAY { "%H:%M" } else { "%-d %b" };
        let times = (from.next_multiple_of(step)..end).step_by(step as usize);
        let labels = times.map(|time| self.label(time, calendar::format(time, pattern)));
        labels.filter(|label| f64::from(label.at) < RIGHT - 16.0).collect()
    }

    /// Appends a subpath through values in the middle of their buckets.
    fn trace(&self, path: &mut String, points: impl Iterator<Item = (usize, f64)>) {
        for (place, (bucket, value)) in points.enumerate() {
            let x = self.x(self.window.start(bucket) + self.window.bucket / 2);
            let _ =
                write!(path, "{}{x:.1} {:.1}", if place == 0 { 'M' } else { ' ' }, self.y(value));
        }
    }

    /// The runs of several values, or those of a single one. Nothing is drawn across a gap.
    fn path(&self, values: &[Option<f64>], alone: bool) -> String {
        let mut path = String::new();
        for run in runs(values).into_iter().filter(|run| (run.len() == 1) == alone) {
            // The inner points of a level stretch add nothing.
            let is_corner = |at: &usize| {
                *at == 0
                    || run
                        .get(at - 1..at + 2)
                        .is_none_or(|it| it[0].1 != it[1].1 || it[1].1 != it[2].1)
            };
            self.trace(&mut path, (0..run.len()).filter(is_corner).map(|at| run[at]));
            path.push_str(if alone { "h0" } else { "" });
        }
        path
    }

    fn band(&self, ranges: &[Option<(f64, f64)>]) -> String {
        let mut path = String::new();
        for run in runs(ranges) {
            let upper = run.iter().map(|(bucket, range)| (*bucket, range.1));
            let lower = run.iter().rev().map(|(bucket, range)| (*bucket, range.0));
            self.trace(&mut path, upper.chain(lower));
            path.push('z');
        }
        path
    }
}

/// The stretches without a gap, each value with its place.
fn runs<T: Copy>(values: &[Option<T>]) -> Vec<Vec<(usize, T)>> {
    let present: Vec<_> = (0..).zip(values).filter_map(|(at, it)| Some((at, (*it)?))).collect();
    present.chunk_by(|a, b| a.0 + 1 == b.0).map(<[_]>::to_vec).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::history::series::tests::MONDAY;

    #[test]
    fn nothing_is_drawn_across_a_gap() {
        let values = vec![Some(1.0), Some(1.0), Some(1.0), None, Some(0.0), None];
        let line = Line { class: "now".into(), values };
        let chart = Chart::new(Window::last(60, MONDAY), Unit::Number, &[line], &[], &[]);
        assert_eq!(chart.paths[0].1, "M71.8 18.0 174.8 18.0");
        assert_eq!(chart.dots[0].1, "M277.8 152.0h0");
    }

    #[test]
    fn the_axis_ends_at_a_round_value_above_the_highest() {
        for (unit, highest, top) in [
            (Unit::Number, 0.0, "1"),
            (Unit::Number, 45.0, "60"),
            (Unit::Number, 81_000.0, "100k"),
            (Unit::Seconds, 0.0123, "20 ms"),
            (Unit::Seconds, 0.9, "1 s"),
            (Unit::Bytes, 3.5e12, "4 TiB"),
        ] {
            assert_eq!(unit.show(unit.ceiling(highest)), top);
        }
    }
}
