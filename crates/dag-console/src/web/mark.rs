//! A state is always shown as a word and a shape, never as a colour alone.

use askama::Template;
use askama::filters::HtmlSafe;

/// How good a state is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    Plain,
    Soft,
    Warn,
    Bad,
}

impl Tone {
    /// The class that colours text, a notice or a card.
    pub fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Plain => "",
            Self::Soft => "soft",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }
}

/// A shape in the colour of a tone. In a template: `{{ icon }}`, or `{{ crate::layout::Icon::WARN }}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Template)]
#[template(
    ext = "html",
    source = r##"<svg class="i {{ tone.class() }}" aria-hidden="true"><use href="#i-{{ shape }}"/></svg>"##
)]
pub struct Icon {
    pub tone: Tone,
    /// A symbol of `base.html`.
    pub shape: &'static str,
}

impl Icon {
    pub const OK: Self = Self { tone: Tone::Good, shape: "ok" };
    pub const WARN: Self = Self { tone: Tone::Warn, shape: "warn" };
    pub const STOP: Self = Self { tone: Tone::Bad, shape: "stop" };
    /// Something is in progress, or merely happened.
    pub const CLOCK: Self = Self { tone: Tone::Soft, shape: "clock" };
    pub const INFO: Self = Self { tone: Tone::Soft, shape: "info" };
    pub const UNKNOWN: Self = Self { tone: Tone::Warn, shape: "unknown" };
    /// Something is unreachable, or was cancelled.
    pub const GONE: Self = Self { tone: Tone::Soft, shape: "gone" };
    pub const ACTIVE: Self = Self { tone: Tone::Good, shape: "active" };
    pub const PASSIVE: Self = Self { tone: Tone::Plain, shape: "passive" };
    pub const HALF: Self = Self { tone: Tone::Plain, shape: "half" };

    /// The state with this shape and this word.
    pub fn with(self, word: impl Into<String>) -> Mark {
        Mark { icon: self, word: word.into() }
    }
}

/// A state, such as `Icon::OK.with("Served")`. In a template: `{{ mark }}`.
#[derive(Debug, Clone, PartialEq, Eq, Template)]
#[template(
    ext = "html",
    source = r#"<span class="state {{ icon.tone.class() }}">{{ icon }}{{ word }}</span>"#
)]
pub struct Mark {
    pub icon: Icon,
    pub word: String,
}

// Both are templates, which escape what they hold.
impl HtmlSafe for Icon {}
impl HtmlSafe for Mark {}
