//! Links within the console. A personal console lives under a random path, so no page may spell a link out.

use std::sync::OnceLock;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

static ROOT: OnceLock<String> = OnceLock::new();

/// Sets the path that all links begin with, such as `/4fZq`. Only the first call counts.
pub fn set_root(root: String) {
    ROOT.get_or_init(|| root);
}

/// The link to a route. `path` begins with a slash, and may have a query.
pub fn link(path: &str) -> String {
    format!("{}{path}", ROOT.get().map_or("", String::as_str))
}

/// The same with a query. Pairs with an empty value are left out.
pub fn link_with(path: &str, query: &[(&str, &str)]) -> String {
    let pairs = query.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    if query.is_empty() { link(path) } else { format!("{}?{query}", link(path)) }
}

/// Encodes a name as one segment of a path.
pub fn segment(name: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_leave_its_place_in_a_link() {
        assert_eq!(segment("a/b?c#d é\""), "a%2Fb%3Fc%23d%20%C3%A9%22");
        assert_eq!(link_with("/x", &[("a", "1&b=2"), ("c", "")]), "/x?a=1%26b%3D2");
        assert_eq!(link_with("/x", &[("c", "")]), "/x");
    }
}
