//! Draws the README's chart from the ratios in the page of benchmarks.

use std::path::Path;

use anyhow::Context as _;

use crate::docs::BENCHMARKS;
use crate::sources::read;

const CHART: &str = "docs/comparison.svg";
/// The position of the axis at which both systems are level, the length of a factor of two, and the height of a bar's
/// line, in pixels.
const LEVEL: f64 = 490.0;
const DOUBLING: f64 = 44.0;
const LINE: usize = 24;

/// The direction in which a measurement is better.
#[derive(Clone, Copy)]
enum Direction {
    Higher,
    Lower,
}

/// The label of each bar, and the first cell of the row whose fourth cell is the ratio of Holdfast to its peer.
const BARS: [(&str, &str, Direction); 12] = [
    ("Search by sender", "SEARCH FROM", Direction::Lower),
    ("Sort by date", "SORT by date", Direction::Lower),
    (
        "Deliveries through a filter",
        "Messages per second through a script of 20 rules",
        Direction::Higher,
    ),
    ("Fetch all flags", "All flags", Direction::Lower),
    ("A provider's day: operations", "Operations per second", Direction::Higher),
    ("Deliveries of 50 KB (PostgreSQL)", "Messages per second, 50 KB", Direction::Higher),
    ("Download by POP3", "Downloading 10,000 messages by POP3", Direction::Lower),
    ("Fetch all bodies", "All bodies", Direction::Lower),
    ("Deliveries of 4 KB (PostgreSQL)", "Messages per second, 4 KB", Direction::Higher),
    ("List the newest 50 messages", "Newest 50 with ENVELOPE and BODYSTRUCTURE", Direction::Lower),
    ("A provider's day: memory", "Peak memory of all processes", Direction::Lower),
    ("Small IMAP commands", "NOOP, STATUS, SELECT and one message, summed", Direction::Lower),
];

/// Replaces the chart's file.
pub fn write(root: &Path) -> anyhow::Result<()> {
    std::fs::write(root.join(CHART), draw(&read(root, BENCHMARKS)?)?).context(CHART)
}

/// Reports a chart that does not show the current figures.
pub fn problem(root: &Path) -> anyhow::Result<Option<String>> {
    let is_current = read(root, CHART)? == draw(&read(root, BENCHMARKS)?)?;
    Ok((!is_current).then(|| format!("{CHART} differs from {BENCHMARKS}; run `make chart`")))
}

/// The factor by which Holdfast is better than its peer.
fn advantage(benchmarks: &str, row: &str, better: Direction) -> Option<f64> {
    let line = benchmarks.lines().find(|line| line.starts_with(&format!("| {row} |")))?;
    let ratio: f64 = line.split('|').nth(4)?.split_whitespace().next()?.parse().ok()?;
    match better {
        Direction::Higher => Some(ratio),
        Direction::Lower => Some(ratio.recip()),
    }
}

fn draw(benchmarks: &str) -> anyhow::Result<String> {
    let height = (BARS.len() + 3) * LINE;
    let (left, right, bottom) = (LEVEL - 8.0, LEVEL + 8.0, height - LINE - 4);
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 780 {height}" width="780" font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="#fff"/>
<text x="{left}" y="20" text-anchor="end" font-weight="bold">The peer is better</text>
<text x="{right}" y="20" font-weight="bold">Holdfast is better</text>
<path d="M{LEVEL} 8V{bottom}" stroke="#555"/>
"##
    );
    for (line, (label, row, better)) in BARS.into_iter().enumerate() {
        let factor = advantage(benchmarks, row, better)
            .with_context(|| format!("{BENCHMARKS} has no ratio in a row \"{row}\""))?;
        let (top, length) = (32 + line * LINE, factor.log2().abs() * DOUBLING);
        let (start, colour, figure, anchor) = match factor < 1.0 {
            true => (LEVEL - length, "#d55e00", left - length, "end"),
            false => (LEVEL, "#0072b2", right + length, "start"),
        };
        let (text, factor) = (top + 13, factor.max(factor.recip()));
        svg += &format!(
            r#"<text x="12" y="{text}">{label}</text>
<rect x="{start:.0}" y="{top}" width="{length:.0}" height="17" fill="{colour}"/>
<text x="{figure:.0}" y="{text}" text-anchor="{anchor}">{factor:.1}×</text>
"#
        );
    }
    let note = "The peer is Dovecot 2.3 unless another is named. The scale is logarithmic.";
    Ok(format!("{svg}<text x=\"12\" y=\"{}\" fill=\"#555\">{note}</text>\n</svg>\n", height - 10))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_time_and_a_higher_rate_are_both_an_advantage() {
        let page =
            "| Rate | 4 | 2 | 2.0 (1.5 to 3) |\n| Time | 1 | 4 | 0.25 | 9 |\n| Loss | 0 | 9 | |";
        assert_eq!(advantage(page, "Rate", Direction::Higher), Some(2.0));
        assert_eq!(advantage(page, "Time", Direction::Lower), Some(4.0));
        assert_eq!(advantage(page, "Loss", Direction::Lower), None);
        assert!(draw(page).is_err());
    }
}
