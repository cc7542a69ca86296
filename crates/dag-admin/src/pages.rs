//! Lists that a node returns in pages.

/// Collects a whole list. `page` takes a page's token, and returns its items and the next token. The first token is
/// empty, and so is the one after the last page.
pub async fn all_pages<T, E>(
    page: impl AsyncFn(String) -> Result<(Vec<T>, String), E>,
) -> Result<Vec<T>, E> {
    let mut all = Vec::new();
    let mut token = String::new();
    loop {
        let (items, next) = page(token).await?;
        all.extend(items);
        if next.is_empty() {
            return Ok(all);
        }
        token = next;
    }
}
