//! The manual of this release. It is a part of the program, so runbooks can be read without any network.

use crate::web::link;

/// Each page's path below `docs`, and its Markdown.
const PAGES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/manual.rs"));

/// The link to a page that advice names, such as `docs/runbooks/probe-failing.md`.
pub fn href(file: &str) -> Option<String> {
    let path = file.strip_prefix("docs/")?;
    find(path.split('#').next()?).map(|_| link(&format!("/manual/{path}")))
}

/// The Markdown of the page with this path.
pub fn find(path: &str) -> Option<&'static str> {
    PAGES.iter().find(|(name, _)| *name == path).map(|(_, text)| *text)
}
