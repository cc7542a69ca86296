//! The only two values that a template does not escape. Both are safe by construction.

use std::fmt::{self, Write as _};

use askama::Template;
use askama::filters::HtmlSafe;
use pulldown_cmark::Event;

/// Text that somebody else chose, for an element's content: an address, a reason, a name.
///
/// It is escaped, its control characters are shown as escapes, and `<bdi>` keeps its writing direction from
/// affecting its neighbours. In attributes, `<title>`, `<option>` and SVG, use [`printable`] instead.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserText(String);

impl UserText {
    pub fn new(text: impl AsRef<str>) -> Self {
        Self(printable(text))
    }
}

impl fmt::Display for UserText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<bdi>")?;
        for letter in self.0.chars() {
            match letter {
                '&' | '<' | '>' | '"' | '\'' => write!(f, "&#{};", u32::from(letter))?,
                _ => f.write_char(letter)?,
            }
        }
        f.write_str("</bdi>")
    }
}

impl HtmlSafe for UserText {}

/// Shows control characters as escapes. The template escapes the result like any other string.
pub fn printable(text: impl AsRef<str>) -> String {
    dag_admin::text::line(text.as_ref())
}

/// The output of one template, for use in another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Markup(String);

impl Markup {
    pub fn of(template: &impl Template) -> askama::Result<Self> {
        template.render().map(Self)
    }

    /// HTML in the Markdown stays text.
    pub fn of_markdown<'a>(events: impl Iterator<Item = Event<'a>>) -> Self {
        let as_text = |event| match event {
            Event::Html(text) | Event::InlineHtml(text) => Event::Text(text),
            other => other,
        };
        let mut html = String::new();
        pulldown_cmark::html::push_html(&mut html, events.map(as_text));
        // What scrolls must be reachable by keyboard, and the content security policy forbids style attributes.
        let html = html
            .replace("<pre>", "<pre tabindex=\"0\">")
            .replace("<table>", "<table tabindex=\"0\">");
        Self(html.replace(" style=\"text-align: ", " class=\""))
    }
}

impl fmt::Display for Markup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl HtmlSafe for Markup {}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Template)]
    #[template(source = r#"<p title="{{ title }}">{{ text }}</p>"#, ext = "html")]
    struct Sample {
        title: String,
        text: UserText,
    }

    #[test]
    fn markup_and_control_characters_stay_text() {
        let typed = "</bdi><i a='&\">\u{202e}\0";
        let page = Sample { title: printable(typed), text: UserText::new(typed) };
        let shown = r"&#60;/bdi&#62;&#60;i a=&#39;&#38;&#34;&#62;\u{202e}\x00";
        assert_eq!(page.render().unwrap(), format!(r#"<p title="{shown}"><bdi>{shown}</bdi></p>"#));
    }
}
