//! A page of the manual.

use askama::Template;
use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd};

use crate::console::Visit;
use crate::layout::Frame;
use crate::manual::find;
use crate::web::{Markup, Outcome, Refusal, Reply};

#[derive(Template)]
#[template(
    ext = "html",
    source = r#"{% extends "base.html" %}{% block content %}<article class="manual">{{ text }}</article>{% endblock %}"#
)]
struct Page {
    frame: Frame,
    text: Markup,
}

pub async fn page(visit: Visit) -> Outcome {
    let path = visit.parameter("path");
    let text = find(path).ok_or_else(|| Refusal::not_found("The manual has no such page."))?;
    let title = text.lines().next().unwrap_or_default().trim_start_matches("# ");
    let text = Markup::of_markdown(events(path, text).into_iter());
    Reply::html(&Page { frame: Frame::new(&visit, title), text })
}

/// Gives headings their anchors, and turns links to files that the console does not have into plain text.
fn events<'a>(path: &str, text: &'a str) -> Vec<Event<'a>> {
    let mut events: Vec<Event> = Vec::new();
    let (mut heading, mut is_linked) = (0, false);
    for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
        match &event {
            Event::Start(Tag::Heading { .. }) => heading = events.len(),
            Event::End(TagEnd::Heading(_)) => {
                let anchor = anchor(&events[heading..]);
                if let Event::Start(Tag::Heading { id, .. }) = &mut events[heading] {
                    *id = Some(CowStr::from(anchor));
                }
            }
            Event::Start(Tag::Link { dest_url, .. }) => {
                is_linked = is_served(path, dest_url);
                if !is_linked {
                    continue;
                }
            }
            Event::End(TagEnd::Link) if !is_linked => continue,
            Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image) => continue,
            _ => {}
        }
        events.push(event);
    }
    events
}

fn is_served(from: &str, target: &str) -> bool {
    if target.starts_with(['#']) || target.starts_with("https://") {
        return true;
    }
    let mut path: Vec<&str> = from.split('/').collect();
    path.pop();
    for part in target.split('#').next().unwrap_or_default().split('/') {
        if part != ".." {
            path.push(part);
        } else if path.pop().is_none() {
            return false;
        }
    }
    find(&path.join("/")).is_some()
}

/// As GitHub forms it, for which the links are written.
fn anchor(heading: &[Event]) -> String {
    let words = heading.iter().filter_map(|event| match event {
        Event::Text(text) | Event::Code(text) => Some(text.to_lowercase().replace(' ', "-")),
        _ => None,
    });
    let mut anchor: String = words.collect();
    anchor.retain(|it| it.is_alphanumeric() || "-_".contains(it));
    anchor
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_that_work_remain_and_markup_stays_text() {
        let text = "## A `b`: c\n\n[x](../probes.md#y) [z](../../README.md) <script>";
        let html = Markup::of_markdown(events("runbooks/a.md", text).into_iter()).to_string();
        assert!(html.contains(r#"id="a-b-c""#), "{html}");
        assert!(html.contains(r#"<a href="../probes.md#y">x</a> z &lt;script&gt;"#), "{html}");
    }
}
