//! The modules of the large crates stand in layers: no import runs from a lower one back up.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Crates of which that is asked, each with the folders that have a fixed order, the highest first.
pub const LAYERED: [(&str, &[&str]); 7] = [
    ("dag-node", &["node", "mailboxes", "copies", "cluster", "base", "request", "store"]),
    ("dag-leader", &[]),
    ("admin-service", &[]),
    ("dag-server", &[]),
    ("mail-front", &["lmtp", "delivery", "account", "auth"]),
    ("dagctl", &["command", "enrol"]),
    ("dag-console", &["sign_in", "layout", "console", "state", "web"]),
];

/// The types that own a node's state, each with the only module that may implement it.
const ROOMS: [(&str, &str); 5] = [
    ("Node", "node"),
    ("MailboxNode", "mailboxes"),
    ("CopyNode", "copies"),
    ("ClusterNode", "cluster"),
    ("BaseNode", "base"),
];

/// The names from the crate's root down to a module or an item.
type ModulePath = Vec<String>;

/// Which modules each module of one folder imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Says which modules import each other in a circle, at the top of the crate and inside each ordered folder, and
/// which folder imports one above it. Tests may do both.
pub fn problems(source: &Path, name: &str, order: &[&str]) -> anyhow::Result<Vec<String>> {
    let mut uses = Vec::new();
    read(source, &[], &mut uses)?;
    let top = imports_among(&uses, &[]);
    let mut problems = Vec::new();
    for (level, folder) in order.iter().enumerate() {
        let Some(used) = top.get(*folder) else {
            problems.push(format!("{name} has no folder {folder}"));
            continue;
        };
        for above in order[..level].iter().filter(|above| used.contains(**above)) {
            problems.push(format!("{name}: {folder} imports {above}, which is above it"));
        }
        let inside = imports_among(&uses, &[(*folder).to_owned()]);
        problems.extend(circle(inside, &format!("{name}/{folder}")));
    }
    problems.extend(circle(top, name));
    Ok(problems)
}

/// Describes each file of `dag-node` that adds methods to the type of another room.
pub fn misplaced_methods(name: &str, code: &str) -> Option<String> {
    let module = name.strip_prefix("dag-node/src/")?.split(['/', '.']).next()?;
    let is_implemented = |room: &str| code.contains(&format!("impl {room} {{"));
    let (room, home) =
        ROOMS.into_iter().find(|(room, home)| *home != module && is_implemented(room))?;
    Some(format!("crates/{name} implements {room}; only the module {home} may"))
}

/// Reduces all imports to those between the children of `parent`.
fn imports_among(uses: &[(ModulePath, ModulePath)], parent: &[String]) -> Imports {
    let child = |path: &ModulePath| path.strip_prefix(parent)?.first().cloned();
    let mut imports = Imports::new();
    for (user, used) in uses {
        if let Some(user) = child(user) {
            imports.entry(user).or_default().extend(child(used));
        }
    }
    imports
}

fn circle(mut imports: Imports, place: &str) -> Option<String> {
    loop {
        let left: BTreeSet<String> = imports.keys().cloned().collect();
        let used: BTreeSet<String> = imports
            .iter()
            .flat_map(|(module, used)| used.iter().filter(move |it| *it != module).cloned())
            .collect();
        // One that imports none of the others, or that none imports, is in no circle.
        imports.retain(|module, uses| {
            used.contains(module) && uses.iter().any(|it| it != module && left.contains(it))
        });
        if imports.len() == left.len() {
            break;
        }
    }
    let modules = imports.into_keys().collect::<Vec<_>>().join(", ");
    (!modules.is_empty()).then(|| format!("{place}: these modules import each other: {modules}"))
}

/// Collects each module below `folder` with every path of its own crate that it names.
fn read(
    folder: &Path,
    parent: &[String],
    uses: &mut Vec<(ModulePath, ModulePath)>,
) -> anyhow::Result<()> {
    for entry in folder.read_dir()? {
        let path = entry?.path();
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let module = [parent, std::slice::from_ref(&stem)].concat();
        if path.is_dir() {
            read(&path, &module, uses)?;
        } else if !stem.ends_with("_test") {
            let text = std::fs::read_to_string(&path)?;
            let code = text.split("#[cfg(test)]").next().unwrap_or_default();
            let code: Vec<&str> =
                code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
            let code = code.join(" ");
            let mut named = vec![module.clone()];
            for (keyword, base) in [("crate::", &[][..]), ("super::", parent)] {
                for (at, _) in code.match_indices(keyword) {
                    // The second `super` of `super::super::` is read with the first.
                    if !code[..at].ends_with("::") {
                        expand(&code[at + keyword.len()..], base.to_vec(), &mut named);
                    }
                }
            }
            uses.extend(named.into_iter().map(|used| (module.clone(), used)));
        }
    }
    Ok(())
}

/// Appends the paths of the tree at the start of `text`, such as `a::{b, c::d}`, and returns the text after it.
fn expand<'t>(text: &'t str, mut path: ModulePath, paths: &mut Vec<ModulePath>) -> &'t str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = expand(rest, path.clone(), paths);
            let Some(end) = rest.find([',', '}']) else { return "" };
            if rest[end..].starts_with('}') {
                return &rest[end + 1..];
            }
            rest = &rest[end + 1..];
        }
    }
    let rest = text.trim_start_matches(|letter: char| letter.is_alphanumeric() || letter == '_');
    match &text[..text.len() - rest.len()] {
        "super" => drop(path.pop()),
        "" | "self" => {}
        word => path.push(word.to_owned()),
    }
    if let Some(below) = rest.strip_prefix("::") {
        return expand(below, path, paths);
    }
    paths.push(path);
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems_of(files: &[(&str, &str)], order: &[&str]) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        problems(folder.path(), "it", order).unwrap()
    }

    #[test]
    fn a_circle_is_named_and_what_stands_above_or_below_it_is_not() {
        let mut files = [
            ("top.rs", "use crate::one::One;"),
            ("one.rs", "use crate::{ground, two::{Two, Other}};"),
            ("two.rs", "// crate::top is not meant\nuse crate::ground;\nuse crate::one::One;"),
            ("ground.rs", "#[cfg(test)]\nuse crate::top;"),
        ];
        assert_eq!(problems_of(&files, &[]), ["it: these modules import each other: one, two"]);
        files[2].1 = "use crate::ground;";
        assert_eq!(problems_of(&files, &[]), [""; 0]);
    }

    #[test]
    fn a_circle_inside_a_folder_is_named() {
        let files = [
            ("copies/one.rs", "use crate::copies::{self as all, two::Two};"),
            ("copies/two/deep.rs", "use super::super::one::One;"),
        ];
        let expected = ["it/copies: these modules import each other: one, two"];
        assert_eq!(problems_of(&files, &["copies"]), expected);
    }

    #[test]
    fn only_its_own_module_implements_a_room() {
        let code = "impl CopyNode {}";
        assert!(misplaced_methods("dag-node/src/copies/held.rs", code).is_none());
        assert!(misplaced_methods("dag-node/src/cluster/time.rs", code).is_some());
    }

    #[test]
    fn a_folder_imports_no_folder_above_it() {
        let files = [("high.rs", ""), ("low/part.rs", "fn run() { crate::high::run() }")];
        let expected = ["it: low imports high, which is above it"];
        assert_eq!(problems_of(&files, &["high", "low"]), expected);
    }
}
