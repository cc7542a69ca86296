//! The page Graphs, and the overview's graph of deliveries.

use std::sync::Arc;

use askama::Template;
use serde::Deserialize;

use super::chart::{Chart, Line, Unit};
use crate::console::Visit;
use crate::layout::{Frame, fragments};
use crate::lock;
use crate::state::calendar::{self, DAY, HOUR, MINUTE, WEEK};
use crate::state::history::entry::Key;
use crate::state::history::series::{Measure, Series, Source, Tier, Window};
use crate::state::history::{Drawn, History, load};
use crate::web::{Markup, Outcome, Refusal, UserText, link_with, printable};
use crate::words::number;

/// The most marks that a graph has.
const MARKS_MAX: usize = 12;
/// The pages of graphs that are kept for their next readers.
const DRAWN_MAX: usize = 4;

/// A period that ends now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Range {
    key: &'static str,
    name: &'static str,
    span: u64,
}

const RANGES: [Range; 7] = [
    Range { key: "15m", name: "15 minutes", span: 15 * MINUTE },
    Range { key: "1h", name: "60 minutes", span: HOUR },
    Range { key: "6h", name: "6 hours", span: 6 * HOUR },
    Range { key: "24h", name: "24 hours", span: DAY },
    Range { key: "7d", name: "7 days", span: WEEK },
    Range { key: "7w", name: "7 weeks", span: 7 * WEEK },
    Range { key: "13mo", name: "13 months", span: 396 * DAY },
];

impl Range {
    /// The shortest of the first `count` ranges that holds the whole history, or else the last of them.
    fn fitting(series: &Series, now: u64, count: usize) -> Self {
        let age = now.saturating_sub(series.first().unwrap_or(now));
        RANGES.into_iter().take(count).find(|it| it.span >= age).unwrap_or(RANGES[count - 1])
    }
}

/// A graph with one line for each node or for each gateway.
struct Graph {
    id: &'static str,
    title: &'static str,
    explanation: &'static str,
    measure: Measure,
}

const fn graph(
    id: &'static str,
    title: &'static str,
    explanation: &'static str,
    measure: Measure,
) -> Graph {
    Graph { id, title, explanation, measure }
}

const OF_NODES: [Graph; 8] = [
    graph(
        "deliveries",
        "Deliveries by node",
        "Acknowledged messages a second",
        Measure::Deliveries,
    ),
    graph(
        "rejections",
        "Rejections by node",
        "Requests a second, including those sent to another node",
        Measure::Rejections,
    ),
    graph("latency", "Delivery latency by node", "99th percentile", Measure::DeliveryLatency),
    graph("other-latency", "Latency of other requests", "99th percentile", Measure::OtherLatency),
    graph("sync", "Disk latency", "99th percentile of syncing the log", Measure::SyncLatency),
    graph(
        "copy-queue",
        "Copy queue",
        "Log entries that the slowest copy has not received",
        Measure::CopyQueue,
    ),
    graph(
        "replay-queue",
        "Replay queue",
        "Log entries that the slowest copy has not applied",
        Measure::ReplayQueue,
    ),
    graph("disk", "Free disk space", "On the node's fullest volume", Measure::DiskFree),
];

const OF_GATEWAYS: [Graph; 4] = [
    graph("lmtp", "Deliveries by gateway", "Accepted recipients a second", Measure::Deliveries),
    graph(
        "deferrals",
        "Rejections by gateway",
        "Deferrals, and rejections after the message, a second",
        Measure::Rejections,
    ),
    graph(
        "lmtp-latency",
        "LMTP latency by gateway",
        "99th percentile, from the end of a message to the reply",
        Measure::DeliveryLatency,
    ),
    graph(
        "imap-latency",
        "IMAP latency by gateway",
        "99th percentile of all commands except IDLE",
        Measure::OtherLatency,
    ),
];

fn unit(measure: Measure) -> Unit {
    match measure {
        Measure::DeliveryLatency | Measure::OtherLatency | Measure::SyncLatency => Unit::Seconds,
        Measure::DiskFree => Unit::Bytes,
        _ => Unit::Number,
    }
}

/// The sum of all nodes.
#[derive(Template)]
#[template(path = "history/deliveries.html")]
struct Deliveries {
    title: &'static str,
    has_link: bool,
    rate: Option<String>,
    remark: String,
    chart: Option<Chart>,
    key: Option<&'static str>,
    /// Each site with its current and its highest rate.
    sites: Vec<(UserText, Option<String>, String)>,
}

#[derive(Template)]
#[template(path = "history/graph_tiles.html")]
struct Tiles {
    sections: Vec<Section>,
}

struct Section {
    noun: &'static str,
    total: Option<Markup>,
    tiles: Vec<Tile>,
}

struct Tile {
    id: &'static str,
    title: &'static str,
    explanation: &'static str,
    chart: Option<Chart>,
    /// The heading of the last column.
    extreme: &'static str,
    rows: Vec<Row>,
}

/// A line of a legend, which is also the graph's text alternative.
struct Row {
    class: String,
    name: String,
    link: String,
    now: Option<String>,
    absence: &'static str,
    extreme: String,
}

/// What all graphs of one page have in common.
struct Canvas<'a> {
    series: &'a Series,
    range: Range,
    window: Window,
    marks: &'a [(u64, &'static str)],
    now: u64,
}

impl Canvas<'_> {
    fn deliveries(&self) -> Deliveries {
        let Self { series, window, now, .. } = *self;
        let values = series.line(&Source::Dag, Measure::Deliveries, window);
        let highest = values.iter().flatten().copied().reduce(f64::max);
        // The usual range is that of five minutes, which says nothing about the mean of a longer bucket.
        let usual = |bucket| load::usual(series, window.start(bucket) + window.bucket / 2);
        let band: Vec<_> =
            (0..window.buckets).filter(|_| self.range.span <= DAY).map(usual).collect();
        let rate = series.latest(&Source::Dag, now).and_then(|it| it.get(Measure::Deliveries));
        let is_silent = |source: &Source| {
            let mut measured = series.samples(source, Tier::Fine, window.from, now);
            measured.next().is_some() && series.latest(source, now).is_none()
        };
        let is_partial = series.sources().any(|it| matches!(it, Source::Node(_)) && is_silent(it));
        let scope = if is_partial { " on the nodes that respond" } else { "" };
        let remark = match (rate, load::usual(series, now), highest) {
            (Some(_), Some((low, high)), _) => {
                format!("a second{scope}; usually {} to {}", number(low), number(high))
            }
            (Some(_), None, _) => format!("a second{scope}"),
            (None, _, Some(_)) => {
                "The current rate is unknown, because no node has reported it.".to_owned()
            }
            (None, _, None) => {
                "Nothing has been measured yet. Nodes are asked every ten seconds.".to_owned()
            }
        };
        let line = [Line { class: "now".into(), values }];
        let chart = highest.map(|highest| Chart {
            description: format!(
                "Deliveries in the last {}: at most {} a second, now {}.{}",
                self.range.name,
                number(highest),
                rate.map_or_else(|| "unknown".to_owned(), number),
                self.last_mark()
            ),
            ..Chart::new(window, Unit::Number, &line, &band, self.marks)
        });
        let key = chart.as_ref().filter(|it| !it.band.is_empty());
        let key = key.map(|_| "Shaded: the range at this time in earlier weeks");
        Deliveries {
            title: "Deliveries",
            has_link: true,
            rate: rate.map(number),
            remark,
            chart,
            key,
            sites: Vec::new(),
        }
    }

    fn sites(&self) -> Vec<(UserText, Option<String>, String)> {
        let row = |source: &Source| {
            let Source::Site(site) = source else { return None };
            let values = self.series.line(source, Measure::Deliveries, self.window);
            let highest = values.into_iter().flatten().reduce(f64::max)?;
            let now =
                self.series.latest(source, self.now).and_then(|it| it.get(Measure::Deliveries));
            Some((UserText::new(site), now.map(number), number(highest)))
        };
        self.series.sources().filter_map(row).collect()
    }

    fn last_mark(&self) -> String {
        let sentence = |&(time, text): &(u64, &str)| {
            format!(" Marked: {text} at {}.", calendar::moment(time, self.now))
        };
        self.marks.last().map(sentence).unwrap_or_default()
    }

    /// `sources` have their names, and the numbers that give them the same colour in every graph.
    fn tile(&self, graph: &Graph, sources: &[(usize, (&Source, &str))]) -> Tile {
        let (measure, unit) = (graph.measure, unit(graph.measure));
        let (extreme, worse): (_, fn(f64, f64) -> f64) = match measure {
            Measure::DiskFree => ("Lowest", f64::min),
            _ => ("Highest", f64::max),
        };
        let (mut lines, mut rows) = (Vec::new(), Vec::new());
        for &(place, (source, name)) in sources {
            let values = self.series.line(source, measure, self.window);
            let Some(worst) = values.iter().flatten().copied().reduce(worse) else { continue };
            let (class, latest) = (format!("s{}", place % 6), self.series.latest(source, self.now));
            let is_idle = unit == Unit::Seconds
                && latest.is_some_and(|it| it.get(Measure::Deliveries).is_some());
            rows.push(Row {
                class: class.clone(),
                name: printable(name),
                link: link_with("/graphs", &[("range", self.range.key), ("source", name)]),
                now: latest.and_then(|it| it.get(measure)).map(|it| unit.show(it)),
                absence: if is_idle { "idle" } else { "unknown" },
                extreme: unit.show(worst),
            });
            lines.push(Line { class, values });
        }
        let (title, period, mark) = (graph.title, self.range.name, self.last_mark());
        let chart = (!lines.is_empty()).then(|| Chart {
            description: format!(
                "{title} in the last {period}. The next table has the values.{mark}"
            ),
            ..Chart::new(self.window, unit, &lines, &[], self.marks)
        });
        Tile { id: graph.id, title, explanation: graph.explanation, chart, extreme, rows }
    }

    /// All graphs, or those of the node or gateway with this name.
    fn tiles(&self, only: Option<&str>) -> askama::Result<Tiles> {
        let mut sections = Vec::new();
        for (noun, graphs, of_nodes) in
            [("Node", &OF_NODES[..], true), ("Gateway", &OF_GATEWAYS[..], false)]
        {
            let sources =
                self.series.sources().filter(|it| matches!(it, Source::Node(_)) == of_nodes);
            let sources = sources.filter_map(|it| Some((it, name(it)?))).enumerate();
            let sources: Vec<_> =
                sources.filter(|(_, it)| only.is_none_or(|only| only == it.1)).collect();
            let total = (of_nodes && only.is_none()).then(|| Deliveries {
                title: "All deliveries",
                has_link: false,
                sites: self.sites(),
                ..self.deliveries()
            });
            let total = total.as_ref().map(Markup::of).transpose()?;
            let tiles =
                graphs.iter().filter(|_| !sources.is_empty()).map(|it| self.tile(it, &sources));
            let tiles: Vec<Tile> = tiles.collect();
            if total.is_some() || !tiles.is_empty() {
                sections.push(Section { noun, total, tiles });
            }
        }
        Ok(Tiles { sections })
    }
}

/// The name of a node or gateway.
fn name(source: &Source) -> Option<&str> {
    match source {
        Source::Node(name) | Source::Gateway(name) => Some(name),
        Source::Dag | Source::Site(_) => None,
    }
}

fn draw<T>(history: &History, range: Range, now: u64, draw: impl FnOnce(&Canvas<'_>) -> T) -> T {
    let window = Window::last(range.span, now);
    let mut marks: Vec<_> = lock(&history.archive)
        .marks(Key::at((now.max(window.end()) + 1) * 1_000))
        .map(|(key, mark)| (key.time_ms / 1_000, mark))
        .take_while(|(time, _)| *time >= window.from)
        .take(MARKS_MAX)
        .collect();
    marks.reverse();
    draw(&Canvas { series: &lock(&history.series), range, window, marks: &marks, now })
}

fn drawn(history: &History, range: Range, only: Option<&str>) -> askama::Result<Arc<Drawn>> {
    let now = calendar::now();
    let key = (range.key, only.map(str::to_owned));
    let kept = &mut history.derived(now).graphs;
    if let Some((_, drawn)) = kept.iter().find(|(other, _)| *other == key) {
        return Ok(drawn.clone());
    }
    let tiles = Markup::of(&draw(history, range, now, |canvas| canvas.tiles(only))?)?;
    let digest = blake3::hash(tiles.to_string().as_bytes()).to_hex()[..16].to_owned();
    let drawn = Arc::new(Drawn { tiles, digest });
    kept.truncate(DRAWN_MAX - 1);
    kept.push_front((key, drawn.clone()));
    Ok(drawn)
}

/// The overview's card.
pub(super) fn card(history: &History, now: u64) -> askama::Result<Markup> {
    let range = Range::fitting(&lock(&history.series), now, 3);
    Markup::of(&draw(history, range, now, |canvas| canvas.deliveries()))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Query {
    range: String,
    source: String,
    /// The digest of the graphs that the script has.
    drawn: String,
}

struct Tab {
    name: &'static str,
    link: String,
    is_current: bool,
}

#[derive(Template)]
#[template(path = "history/graphs.html")]
struct Page {
    frame: Frame,
    source: Option<String>,
    tabs: Vec<Tab>,
    all: String,
    is_personal: bool,
    has_gateways: bool,
    troubles: Vec<UserText>,
    /// None if the reader has them.
    tiles: Option<Markup>,
    damage: Vec<String>,
}

/// `GET /graphs`
pub async fn page(visit: Visit) -> Outcome {
    let (query, history, now) = (visit.query::<Query>()?, &visit.console.history, calendar::now());
    let range = match query.range.trim() {
        "" => Range::fitting(&lock(&history.series), now, 2),
        key => RANGES.into_iter().find(|it| it.key.eq_ignore_ascii_case(key)).ok_or_else(|| {
            let keys = RANGES.map(|it| it.key).join(", ");
            Refusal::invalid("There is no such period.")
                .next(format!("Set `range` to one of {keys}."))
        })?,
    };
    let only = Some(query.source.trim()).filter(|it| !it.is_empty());
    let mut troubles = history.write_troubles();
    let mut is_known = lock(&history.series).sources().any(|it| name(it) == only);
    for (source, why) in &lock(&history.troubles).sources {
        if let Some(name) = name(source).filter(|it| only.is_none_or(|only| only == *it)) {
            troubles.push(format!("{name} {why}."));
            is_known = true;
        }
    }
    if only.is_some() && !is_known {
        let refusal =
            Refusal::not_found("This console has no measurements of that node or gateway.");
        return Err(refusal.next("Check the name. A new node appears within 20 seconds."));
    }
    let link = |range: Range, source: &str| {
        link_with("/graphs", &[("range", range.key), ("source", source)])
    };
    let tab = |it: Range| Tab {
        name: it.name,
        link: link(it, only.unwrap_or("")),
        is_current: it == range,
    };
    let page = |frame: Frame, _: &_| {
        let drawn = drawn(history, range, only)?;
        let is_known = frame.is_fragment && drawn.digest == query.drawn;
        let next =
            [("range", &*query.range), ("source", &*query.source), ("drawn", &*drawn.digest)];
        Ok(Page {
            frame: frame.polling(link_with("/graphs", &next)),
            source: only.map(printable),
            tabs: RANGES.map(tab).into(),
            all: link(range, ""),
            is_personal: visit.console.is_personal(),
            has_gateways: !visit.console.settings.gateways.is_empty(),
            troubles: troubles.iter().map(UserText::new).collect(),
            tiles: (!is_known).then(|| drawn.tiles.clone()),
            damage: history.damage.clone(),
        })
    };
    fragments::serve(&visit, |_| "Graphs".into(), page).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::history::series::Sample;
    use crate::state::history::series::tests::{MONDAY, fill};

    #[test]
    fn a_silent_node_is_unknown_and_its_name_stays_text() {
        let history = History::default();
        let sample = |time| Sample::at(time).with(Measure::Deliveries, Some(39.0));
        for time in [MONDAY, MONDAY + 10] {
            let sources = [Source::Dag, Source::Node("<a1>".into())];
            history.record(&sources.map(|it| (it, sample(time))), time + 10);
        }
        let page =
            |now| draw(&history, RANGES[0], now, |it| it.tiles(None)).unwrap().render().unwrap();
        let (live, later) = (page(MONDAY + 21), page(MONDAY + 120));
        assert!(live.contains("<b>39</b> a second") && !live.contains("unknown"), "{live}");
        assert!(live.contains("&#60;a1&#62;") && !live.contains("<a1>"), "{live}");
        assert!(later.contains("The current rate is unknown"), "{later}");
        assert!(later.contains(r#"unknown</span></td><td class="n">39<"#), "{later}");
    }

    #[test]
    fn the_card_compares_with_earlier_weeks() {
        let history = History::default();
        let empty = card(&history, MONDAY).unwrap().to_string();
        assert!(
            empty.contains("Nothing has been measured yet") && !empty.contains("<svg"),
            "{empty}"
        );
        for (week, rate) in [(0, 30.0), (1, 45.0)] {
            let day = MONDAY + week * WEEK;
            fill(&mut lock(&history.series), &Source::Dag, day, day + DAY, rate);
        }
        let now = MONDAY + 2 * WEEK + 9 * HOUR;
        history.record(
            &[(Source::Dag, Sample::at(now - 10).with(Measure::Deliveries, Some(10.0)))],
            now,
        );
        let shown = card(&history, now).unwrap().to_string();
        assert!(shown.contains("<b>10</b> a second; usually 30 to 45"), "{shown}");
        assert!(shown.contains(r#"class="band""#) && shown.contains("last 6 hours"), "{shown}");
    }
}
