//! The pages on which a change is planned or followed. Each path is relative to the console's root.

pub const SWITCHOVER: &str = "/plan/switchover";
pub const DRAIN: &str = "/plan/drain";
pub const UNDRAIN: &str = "/plan/undrain";
pub const RESEED: &str = "/plan/reseed";
pub const ACTIVATION: &str = "/plan/activation";
pub const RECOVERY: &str = "/plan/recovery";

/// Pairs with an empty value are left out.
pub fn with_query(path: &str, pairs: &[(&str, impl AsRef<str>)]) -> String {
    let pairs = pairs.iter().filter(|(_, value)| !value.as_ref().is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    format!("{path}?{query}")
}

/// Plans a switchover to the copy on this node, or to the best copy.
pub fn switchover(database: &str, to: Option<&str>) -> String {
    with_query(SWITCHOVER, &[("database", database), ("to", to.unwrap_or_default())])
}

/// Plans the drain of a node.
pub fn drain(node: &str) -> String {
    with_query(DRAIN, &[("node", node)])
}

/// Plans the reseed of a database's copy on a node.
pub fn reseed(database: &str, node: &str) -> String {
    with_query(RESEED, &[("database", database), ("node", node)])
}

/// Plans the activation of a site.
pub fn activation(site: &str) -> String {
    with_query(ACTIVATION, &[("site", site)])
}

/// Follows an operation.
pub fn operation(number: u64) -> String {
    format!("/operations/{number}")
}

/// Looks up what became of a request whose response was lost.
pub fn request(id: &str) -> String {
    format!("/operations/requests/{id}")
}
