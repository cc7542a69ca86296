//! Word segments, which tell whether a section of an email contains a text.
//!
//! A segment answers yes, no or maybe for each email. Yes and no always agree with `str::contains` on the text
//! that was indexed, so the caller reads only the emails for which the answer is maybe.
//!
//! | File | Responsibility |
//! | --- | --- |
//! | `section.rs` | The sections of an email |
//! | `terms.rs` | Splits texts into terms, and queries into patterns that find those terms |
//! | `emails.rs` | Maps email ids to the small numbers that a segment uses |
//! | `postings.rs` | The list of emails that contain a term |
//! | `filter.rs` | Tells which pages can contain a pattern |
//! | `layout.rs` | Where the pages and filters of a section are |
//! | `write.rs`, `segment.rs` | Write and read a file |
//! | `build.rs`, `merge.rs` | Make a segment from texts, or from other segments |
//! | `answer.rs` | Three-valued logic on sets of emails |

mod answer;
mod build;
mod emails;
mod filter;
mod layout;
mod merge;
mod postings;
mod section;
mod segment;
mod terms;
mod write;

pub use answer::{Answer, Verdict};
pub use build::{Builder, EmailWriter};
pub use merge::{Merged, merge};
pub use section::Section;
pub use segment::Segment;

#[cfg(test)]
#[path = "words_test.rs"]
mod tests;
