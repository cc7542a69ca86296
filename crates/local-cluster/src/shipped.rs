//! The shapes of `cluster-configs/` as they are part of the program, which may run anywhere.

use anyhow::Context as _;
use dag_admin::dag_file::DagFile;

use crate::shape::Shape;

/// A file of a shape: its name without `.toml`, and its text.
type File = (&'static str, &'static str);

macro_rules! shapes {
    ($($shape:literal: $($file:literal)+;)+) => {
        [$(($shape, &[$(($file, include_str!(
            concat!("../../../cluster-configs/", $shape, "/", $file, ".toml")
        ))),+]),)+]
    };
}

const SHAPES: [(&str, &[File]); 6] = shapes! {
    "many-databases": "dag" "n1" "n2" "n3";
    "single-node": "dag" "n1";
    "three-node": "dag" "n1" "n2" "n3";
    "two-servers": "dag" "n1" "n2" "w";
    "two-site": "dag" "a1" "a2" "b1" "b2";
    "two-site-witness": "dag" "a1" "a2" "b1" "b2" "w";
};

/// The names of all of them.
pub fn names() -> impl Iterator<Item = &'static str> {
    SHAPES.into_iter().map(|(name, _)| name)
}

/// The shape of this name; `None` where there is none.
pub fn shape(name: &str) -> anyhow::Result<Option<Shape>> {
    let Some((_, files)) = SHAPES.into_iter().find(|(known, _)| *known == name) else {
        return Ok(None);
    };
    let text = |wanted: &str| {
        let found = files.iter().find(|(file, _)| *file == wanted);
        found
            .map(|(_, text)| *text)
            .with_context(|| format!("shape {name} is missing {wanted}.toml"))
    };
    let dag: DagFile = files::parse_toml(text("dag")?)?;
    let settings = dag.members().map(|(node, _)| Ok(files::parse_toml(text(&node.name)?)?));
    let settings = settings.collect::<anyhow::Result<_>>()?;
    Ok(Some(Shape { name: name.to_owned(), dag, settings }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shape_of_the_tree_is_part_of_the_program() {
        let folders =
            std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../cluster-configs"))
                .expect("the shapes");
        let folders = folders.map(|entry| entry.expect("an entry").path());
        let mut found = 0;
        for folder in folders.filter(|path| path.is_dir()) {
            let read = Shape::read(&folder).expect("a shape");
            let shipped = shape(&read.name).expect("readable").expect(&read.name);
            assert_eq!(shipped.dag, read.dag);
            assert_eq!(shipped.settings, read.settings);
            found += 1;
        }
        assert_eq!(names().count(), found);
    }
}
