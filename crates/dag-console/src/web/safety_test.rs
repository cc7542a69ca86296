//! Rules for all templates and all code of the console, which keep users' text from becoming markup.

use std::path::{Path, PathBuf};

/// What no template may contain, once its white space is removed.
const TEMPLATE_BANS: [(&str, &str); 12] = [
    ("|safe", "use UserText or Markup"),
    ("filtersafe", "use UserText or Markup"),
    ("|escape(", "it can turn escaping off"),
    ("|e(", "it can turn escaping off"),
    ("style=", "the content security policy forbids it; add a class"),
    ("<style", "the content security policy forbids it"),
    ("<script>", "the content security policy forbids it"),
    ("href=\"/", "a personal console has a random path; use `link`"),
    ("action=\"/", "a personal console has a random path; use `link`"),
    ("src=\"/", "a personal console has a random path; use `link`"),
    ("src=\"http", "pages load nothing from elsewhere"),
    ("={{", "an attribute's value needs quotes"),
];

/// The same for code, which may contain templates.
const CODE_BANS: [(&str, &str); 7] = [
    ("|safe}", "use UserText or Markup"),
    ("HtmlSafefor", "use UserText or Markup"),
    ("HtmlSafeOutput", "use UserText or Markup"),
    ("MaybeSafe", "use UserText or Markup"),
    ("filters::Safe", "use UserText or Markup"),
    (",escape=\"", "it can turn escaping off"),
    ("ext=\"txt\"", "it turns escaping off"),
];

/// The files that may mark a type as safe. Theirs escape all that they are given.
const TRUSTED: [&str; 3] = ["web/text.rs", "web/safety_test.rs", "web/mark.rs"];

fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn violations(text: &str, bans: &[(&str, &str)]) -> Vec<String> {
    let text: String = text.split_whitespace().collect();
    let broken = bans.iter().filter(|(banned, _)| text.contains(banned));
    broken.map(|(banned, why)| format!("`{banned}`: {why}")).collect()
}

#[test]
fn nothing_bypasses_escaping_or_the_policy() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    // askama chooses the escaping by a template's extension, and escapes XML like HTML.
    for (directory, extensions, bans) in
        [("templates", &["html", "xml"][..], &TEMPLATE_BANS[..]), ("src", &["rs"], &CODE_BANS[..])]
    {
        let files = files(&root.join(directory));
        assert!(files.len() > 5);
        for file in files.iter().filter(|file| !TRUSTED.iter().any(|it| file.ends_with(it))) {
            let extension = file.extension().unwrap();
            assert!(extensions.iter().any(|it| extension == *it), "{}", file.display());
            let broken = violations(&std::fs::read_to_string(file).unwrap(), bans);
            found.extend(broken.iter().map(|why| format!("{}: {why}", file.display())));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn the_ban_finds_each_spelling_of_the_safe_filter() {
    for text in ["{{ a|safe }}", "{{ a |\n safe }}", "{% filter safe %}", "{{ a|e(\"none\") }}"] {
        assert_eq!(violations(text, &TEMPLATE_BANS).len(), 1, "{text}");
    }
}
