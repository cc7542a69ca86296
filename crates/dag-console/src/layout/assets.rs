//! The files in `assets`, which are part of the program. They need no sign-in.

use std::sync::LazyLock;

use crate::console::Call;
use crate::web::{Outcome, Prepared, Refusal, Reply};

static FILES: LazyLock<[(&str, Prepared); 3]> = LazyLock::new(|| {
    [
        ("console.css", "text/css; charset=utf-8", include_str!("../../assets/console.css")),
        ("console.js", "text/javascript; charset=utf-8", include_str!("../../assets/console.js")),
        ("icon.svg", "image/svg+xml", include_str!("../../assets/icon.svg")),
    ]
    .map(|(name, content_type, text)| (name, Prepared::new(content_type, text)))
});

pub async fn file(call: Call) -> Outcome {
    let found = FILES.iter().find(|(name, _)| *name == call.parameter("name"));
    let (_, body) = found.ok_or_else(|| Refusal::not_found("The console has no such file."))?;
    Ok(Reply::asset(body))
}
