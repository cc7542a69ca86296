//! Numbers, times and sentences as pages show them. All times are in UTC.

use askama::Template;
pub use units::show::{count, counted, whole_span as span};

use crate::manual;
use crate::watch::now_ms;
use crate::web::Markup;

/// A longer word would not fit on a phone without a break.
const NAME_MAX: usize = 32;

/// The age of a fact. It is rounded up to a second, so that nothing seems younger than it is.
pub fn ago(millis: u64) -> String {
    format!("{} ago", span(millis.max(1_000)))
}

/// A Unix time in the notation of `strftime`.
pub fn format(millis: u64, pattern: &str) -> String {
    let time = i64::try_from(millis).ok().and_then(|it| jiff::Timestamp::from_millisecond(it).ok());
    time.map_or_else(|| "an unknown time".to_owned(), |time| time.strftime(pattern).to_string())
}

/// A Unix time, with its date unless that is today: `09:41:05`, `2 Dec 2026, 09:41:05`.
pub fn moment(millis: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    let is_today = millis / DAY_MS == now_ms() / DAY_MS;
    format(millis, if is_today { "%H:%M:%S" } else { "%-d %b %Y, %H:%M:%S" })
}

/// `a, b and c`; of a long list, the first few and the number of the others.
pub fn listed(names: &[impl AsRef<str>]) -> String {
    units::show::listed(names, 5)
}

/// A node's text, with its long spans of milliseconds in larger units.
pub fn rounded(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for piece in text.split_inclusive(" ms") {
        let parts = piece.strip_suffix(" ms").and_then(|it| it.rsplit_once(' '));
        match parts.and_then(|(before, number)| Some((before, number.parse().ok()?))) {
            Some((before, millis @ 4_000..)) => shown.extend([before, " ", &span(millis)]),
            _ => shown.push_str(piece),
        }
    }
    shown
}

/// Makes a sentence of a clause that a node or `dag-admin` worded. A first word that is a name, by `is_name` or by
/// its look, keeps its spelling.
pub fn sentence(clause: &str, is_name: impl Fn(&str) -> bool) -> String {
    let mut text = clause.trim().to_owned();
    let first = text.split([' ', ',', ':', ';']).next().unwrap_or_default();
    if !first.is_empty() && first.bytes().all(|it| it.is_ascii_lowercase()) && !is_name(first) {
        text[..1].make_ascii_uppercase();
    }
    if !text.is_empty() && !text.ends_with(['.', '?', '!']) {
        text.push('.');
    }
    text
}

/// Text in which commands stand between backticks, with those as `<code>`. Pages of the manual become links, and names
/// with a hyphen stay on one line. Everything is escaped.
pub fn prose(text: &str) -> Markup {
    enum Piece<'a> {
        Text(&'a str),
        Code(&'a str),
        Name(&'a str),
        Page(&'a str, String),
    }
    #[derive(Template)]
    #[template(
        ext = "html",
        source = "{% for piece in pieces %}{% match piece %}{% when Piece::Text(it) %}{{ it }}\
                  {% when Piece::Code(it) %}<code>{{ it }}</code>\
                  {% when Piece::Name(it) %}<span class=\"name\">{{ it }}</span>\
                  {% when Piece::Page(it, href) %}<a href=\"{{ href }}\">{{ it }}</a>{% endmatch %}{% endfor %}"
    )]
    struct Prose<'a> {
        pieces: Vec<Piece<'a>>,
    }
    let text = crate::web::printable(text);
    let is_paired = text.matches('`').count().is_multiple_of(2);
    let parts = if is_paired { text.split('`').collect() } else { vec![&*text] };
    let mut pieces = Vec::new();
    for (at, part) in parts.into_iter().enumerate() {
        if at % 2 == 1 {
            pieces.push(Piece::Code(part));
            continue;
        }
        for spaced in part.split_inclusive([' ', '(']) {
            let word = spaced.trim_end_matches([' ', '(', ')', '.', ',', ';', ':']);
            let piece = match manual::href(word) {
                Some(href) => Piece::Page(word, href),
                None if word.contains('-') && word.len() <= NAME_MAX => Piece::Name(word),
                None => Piece::Text(word),
            };
            pieces.extend([piece, Piece::Text(&spaced[word.len()..])]);
        }
    }
    Markup::of(&Prose { pieces }).expect("strings can be written to a string")
}

/// A number with the digits that matter. One that is not zero never reads as zero.
pub fn number(value: f64) -> String {
    let decimals = |places: usize| {
        format!("{value:.places$}").trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match value {
        ..=0.0 => "0".to_owned(),
        ..0.01 => "<0.01".to_owned(),
        ..1.0 => decimals(2),
        ..10.0 => decimals(1),
        ..10_000.0 => format!("{value:.0}"),
        ..1e6 => format!("{:.0}k", value / 1e3),
        _ => format!("{}M", number((value / 1e6).min(9_999.0))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_read_as_people_write_them() {
        assert_eq!([ago(0), ago(119_999), ago(120_000)], ["1 s ago", "119 s ago", "2 min ago"]);
        assert_eq!(rounded("for 68825 ms; 150 ms, 600-9200 ms"), "for 68 s; 150 ms, 600-9200 ms");
        assert_eq!(span(3 * 86_400_000), "3 days");
        assert_eq!(moment(1_764_668_465_000), "2 Dec 2025, 09:41:05");
        assert_eq!(moment(u64::MAX), "an unknown time");
        assert_eq!(listed(&["a", "b", "c", "d", "e", "f", "g"]), "a, b, c, d, e and 2 more");
    }

    #[test]
    fn a_sentence_does_not_respell_a_name() {
        let sentence = |clause| sentence(clause, |word| word == "alpha");
        assert_eq!(sentence("site alpha is unreachable"), "Site alpha is unreachable.");
        assert_eq!(sentence("alpha was declared lost"), "alpha was declared lost.");
        assert_eq!(sentence("a1 responds."), "a1 responds.");
        assert_eq!([sentence("émile"), sentence("")], ["émile.", ""]);
    }

    #[test]
    fn only_backticks_become_markup() {
        let shown = prose("run `a <b>`, <i>\x07").to_string();
        assert_eq!(shown, r"run <code>a &#60;b&#62;</code>, &#60;i&#62;\x07");
        assert_eq!(prose("one ` alone").to_string(), "one ` alone");
        assert_eq!(
            prose("mx-1 (see docs/probes.md).").to_string(),
            r#"<span class="name">mx-1</span> (see <a href="/manual/probes.md">docs/probes.md</a>)."#
        );
    }

    #[test]
    fn numbers_keep_the_digits_that_matter() {
        let shown = [0.0, 0.003, 0.1, 0.999, 2.54, 9.99, 10.0, 1_234.4, 2.5e6].map(number);
        assert_eq!(shown, ["0", "<0.01", "0.1", "1", "2.5", "10", "10", "1234", "2.5M"]);
    }
}
