//! The text of an HTML document that arrives in pieces.
//!
//! `mail-parser` supplies the character references. Its converter is not used here, because it needs the whole
//! document in memory.

use mail_parser::add_html_token;
use memchr::{memchr, memchr2};

/// No element or character reference has a longer name.
const NAME_BYTES: usize = 32;

/// The states of the tokenizer in the HTML standard (13.2.5), without those that do not affect the text.
#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Text,
    /// After `&`.
    Reference,
    /// After `<`.
    TagOpen,
    TagName,
    Attributes,
    /// After `=` in a tag.
    BeforeValue,
    Quoted(u8),
    /// After `<!` and this many dashes.
    Declaration(u8),
    /// In a comment, after this many dashes.
    Comment(u8),
    /// In a script or a style sheet, after this many bytes of the tag that ends it.
    Hidden(&'static [u8], usize),
}

/// Removes markup, comments, scripts and style sheets. The result does not depend on where the document is cut.
#[derive(Default)]
pub(crate) struct HtmlReader {
    state: State,
    /// The name of the current reference, or that of the current tag with the slash of an end tag.
    name: String,
}

impl HtmlReader {
    /// Appends the text of the next piece.
    pub(crate) fn add(&mut self, html: &str, text: &mut String) {
        let (bytes, mut at) = (html.as_bytes(), 0);
        while at < bytes.len() {
            let rest = &bytes[at..];
            let length = match self.state {
                State::Text => memchr2(b'<', b'&', rest),
                State::Quoted(quote) => memchr(quote, rest),
                State::Attributes => memchr2(b'>', b'=', rest),
                State::Comment(0) => memchr(b'-', rest),
                State::Hidden(_, 0) => memchr(b'<', rest),
                _ => Some(0),
            };
            let end = at + length.unwrap_or(rest.len());
            if let State::Text = self.state {
                text.push_str(&html[at..end]);
            }
            let Some(&byte) = bytes.get(end) else { return };
            at = end + usize::from(self.step(byte, text));
        }
    }

    /// Appends what the end of the document has left undecided.
    pub(crate) fn finish(self, text: &mut String) {
        match self.state {
            State::Reference => self.write_reference(false, text),
            State::TagOpen => text.push('<'),
            _ => {}
        }
    }

    /// Returns false if the byte has to be read again in the new state.
    fn step(&mut self, byte: u8, text: &mut String) -> bool {
        let fits = self.name.len() < NAME_BYTES;
        let is_consumed;
        (self.state, is_consumed) = match (self.state, byte) {
            (State::Text, _) => {
                self.name.clear();
                (if byte == b'<' { State::TagOpen } else { State::Reference }, true)
            }
            (State::Reference, _) if fits && (byte.is_ascii_alphanumeric() || byte == b'#') => {
                self.name.push(byte.into());
                (State::Reference, true)
            }
            (State::Reference, _) => {
                self.write_reference(byte == b';', text);
                (State::Text, byte == b';')
            }
            (State::TagOpen, b'!') => (State::Declaration(0), true),
            (State::TagOpen, b'?') => (State::Attributes, true),
            (State::TagOpen, b'/' | b'a'..=b'z' | b'A'..=b'Z') => {
                self.name.push(byte.to_ascii_lowercase().into());
                (State::TagName, true)
            }
            (State::TagOpen, _) => {
                text.push('<');
                (State::Text, false)
            }
            (State::TagName, _) if fits && byte.is_ascii_graphic() && !b"/>".contains(&byte) => {
                self.name.push(byte.to_ascii_lowercase().into());
                (State::TagName, true)
            }
            (State::Attributes, b'>') => (self.end_tag(text), true),
            (State::Attributes, _) => (State::BeforeValue, true),
            (State::BeforeValue, b'"' | b'\'') => (State::Quoted(byte), true),
            (State::BeforeValue, _) if byte.is_ascii_whitespace() => (State::BeforeValue, true),
            (State::Quoted(_), _) => (State::Attributes, true),
            (State::Declaration(0), b'-') => (State::Declaration(1), true),
            // The dashes that open a comment can also close it: `<!-->`.
            (State::Declaration(_), b'-') => (State::Comment(2), true),
            (State::TagName | State::BeforeValue | State::Declaration(_), _) => {
                (State::Attributes, false)
            }
            (State::Comment(dashes), b'-') => (State::Comment(2.min(dashes + 1)), true),
            (State::Comment(2), b'>') => (State::Text, true),
            (State::Comment(_), _) => (State::Comment(0), true),
            (State::Hidden(end, seen), _) if seen == end.len() => (State::Attributes, false),
            (State::Hidden(end, seen), _) if byte.to_ascii_lowercase() == end[seen] => {
                (State::Hidden(end, seen + 1), true)
            }
            (State::Hidden(end, _), _) => (State::Hidden(end, 0), false),
        };
        is_consumed
    }

    fn end_tag(&mut self, text: &mut String) -> State {
        if separates_words(self.name.trim_start_matches('/')) {
            text.push(' ');
        }
        let next = match &*self.name {
            "script" => State::Hidden(b"</script", 0),
            "style" => State::Hidden(b"</style", 0),
            _ => State::Text,
        };
        self.name.clear();
        next
    }

    fn write_reference(&self, has_semicolon: bool, text: &mut String) {
        let mut decoded = String::new();
        add_html_token(&mut decoded, format!("&{};", self.name).as_bytes(), false);
        // Without a semicolon, only numbers and the names of Latin-1 count, so `&lang=en` stays as it is.
        let counts = |it: &char| has_semicolon || *it <= '\u{ff}' || self.name.starts_with('#');
        match decoded.parse::<char>().ok().filter(counts) {
            Some(character) => text.push(character),
            None => text.extend(["&", &self.name, if has_semicolon { ";" } else { "" }]),
        }
    }
}

/// Whether an element starts a new line or cell. All others can stand within a word.
#[rustfmt::skip]
fn separates_words(element: &str) -> bool {
    matches!(
        element,
        "address" | "article" | "aside" | "blockquote" | "body" | "br" | "button" | "caption" | "center" | "dd"
            | "details" | "div" | "dl" | "dt" | "fieldset" | "figcaption" | "figure" | "footer" | "form" | "h1"
            | "h2" | "h3" | "h4" | "h5" | "h6" | "header" | "hr" | "img" | "legend" | "li" | "main" | "nav" | "ol"
            | "option" | "p" | "pre" | "section" | "summary" | "table" | "td" | "textarea" | "th" | "title" | "tr"
            | "ul"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of<'p>(pieces: impl IntoIterator<Item = &'p str>) -> String {
        let (mut reader, mut text) = (HtmlReader::default(), String::new());
        pieces.into_iter().for_each(|piece| reader.add(piece, &mut text));
        reader.finish(&mut text);
        text
    }

    #[test]
    fn the_text_is_what_a_browser_shows_wherever_the_document_is_cut() {
        for (html, text) in [
            ("In<b>voi</B>ce<o:p></o:p>", "Invoice"),
            ("<td>a</td><TD class=x>b<br/>c", " a  b c"),
            ("<a title = \"1 > 0\" alt='\">' x=it's>é</a>", "é"),
            ("a<!-- b > c -- -->d<!-->e<![endif]>f<!DOCTYPE html><?xml a?>", "adef"),
            ("a<style type=\"text/css\">p > b {}</sty<</STYLE >b<script>1<2</script>c", "abc"),
            ("Gr&uuml;&szlig;e &#252;&#xFC; &#146; &amp;lt;", "Grüße üü ’ &lt;"),
            (
                "a&nbsp b &#8364 ?x&lang=en AT&T &unknown; &; &é",
                "a\u{a0} b € ?x&lang=en AT&T &unknown; &; &é",
            ),
            ("1 < 2 <3 <é <", "1 < 2 <3 <é <"),
            ("<aé é=é>é<!é>&uuml", "éü"),
        ] {
            assert_eq!(text_of([html]), text);
            assert_eq!(text_of(html.split_inclusive(|_| true)), text);
        }
    }
}
