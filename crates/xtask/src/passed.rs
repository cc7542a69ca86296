//! Remembers which inputs of the deterministic searches have passed on this machine.
//!
//! The simulation and the model checker give the same result for the same sources, so CI need not build or run them
//! again after a change elsewhere. `HOLDFAST_CACHE` is where that is remembered (`~/.cache/holdfast`).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use cargo_metadata::{DependencyKind, Metadata};

/// Packages whose tests are deterministic and slow.
pub const SEARCHES: [&str; 2] = ["sim", "model"];

/// What every build depends on, beside its packages: the runner of the tests is among it.
const COMMON_INPUTS: [&str; 7] = [
    ".cargo",
    "Cargo.lock",
    "Cargo.toml",
    "chaos-tests/regress",
    "crates/xtask/src/selection.rs",
    "proto",
    "tools/cxx",
];

/// A digest of everything that the result of a package's tests depends on.
#[derive(Debug, PartialEq, Eq)]
pub struct Inputs(String);

impl Inputs {
    /// Reads the package, the packages that it uses, the common inputs, the compiler's version and the variables
    /// that steer a build or a search.
    pub fn of(root: &Path, metadata: &Metadata, package: &str) -> anyhow::Result<Self> {
        let mut hasher = blake3::Hasher::new();
        let compiler = Command::new("rustc").arg("-vV").current_dir(root).output();
        let compiler = compiler.context("run rustc")?;
        ensure!(compiler.status.success(), "rustc did not report its version");
        hasher.update(&compiler.stdout);
        let steers = |name: &str| name.starts_with("SIM_") || name.ends_with("RUSTFLAGS");
        let variables = std::env::vars_os().filter(|(name, _)| steers(&name.to_string_lossy()));
        hasher.update(format!("{:?}", BTreeSet::from_iter(variables)).as_bytes());
        let mut paths = BTreeSet::from(COMMON_INPUTS.map(|path| root.join(path)));
        add_package(metadata, package, true, &mut paths)?;
        for path in paths {
            hash_tree(root, &path, &mut hasher)?;
        }
        Ok(Self(format!("{package}-{}", &hasher.finalize().to_hex()[..32])))
    }

    /// Whether the tests have passed with exactly these inputs.
    pub fn have_passed(&self) -> bool {
        cache().is_ok_and(|cache| cache.join("passed").join(&self.0).exists())
    }

    /// Remembers that they have.
    pub fn note_passed(&self) -> anyhow::Result<()> {
        let directory = cache()?.join("passed");
        std::fs::create_dir_all(&directory)?;
        Ok(std::fs::write(directory.join(&self.0), "")?)
    }
}

/// The directory that this machine keeps between builds and checks.
pub fn cache() -> anyhow::Result<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from);
    let caches = || variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let cache = variable("HOLDFAST_CACHE").or_else(|| Some(caches()?.join("holdfast")));
    cache.context("neither HOLDFAST_CACHE nor HOME is set")
}

/// Adds the directory of a package of ours, and those of the packages that it is built from.
fn add_package(
    metadata: &Metadata,
    name: &str,
    with_tests: bool,
    paths: &mut BTreeSet<PathBuf>,
) -> anyhow::Result<()> {
    let package = metadata.packages.iter().find(|package| package.name.as_str() == name);
    let package = package.with_context(|| format!("there is no package {name}"))?;
    let directory = package.manifest_path.parent().context("a manifest is in a directory")?;
    if !paths.insert(directory.into()) {
        return Ok(());
    }
    for used in package.dependencies.iter().filter(|used| used.path.is_some()) {
        if with_tests || used.kind != DependencyKind::Development {
            add_package(metadata, &used.name, false, paths)?;
        }
    }
    Ok(())
}

/// Hashes names relative to `root`, so that every clone of a commit has the same digest.
fn hash_tree(root: &Path, path: &Path, hasher: &mut blake3::Hasher) -> anyhow::Result<()> {
    let context = || format!("read {}", path.display());
    if path.is_dir() {
        let entries = path.read_dir().with_context(context)?.map(|entry| Ok(entry?.path()));
        let entries: BTreeSet<PathBuf> = entries.collect::<anyhow::Result<_>>()?;
        return entries.iter().try_for_each(|entry| hash_tree(root, entry, hasher));
    }
    let content = blake3::hash(&std::fs::read(path).with_context(context)?);
    hasher.update(format!("{:?} {content}\n", path.strip_prefix(root)?).as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_simulation_depends_on_the_core_and_not_on_the_gateway_or_dagctl() {
        let metadata = cargo_metadata::MetadataCommand::new().no_deps().exec().unwrap();
        let mut paths = BTreeSet::new();
        add_package(&metadata, "sim", true, &mut paths).unwrap();
        let has = |name: &str| paths.iter().any(|path| path.ends_with(name));
        assert!(["sim", "dag-node", "units", "dag-types"].into_iter().all(has), "{paths:?}");
        assert!(!["mail-front", "dagctl"].into_iter().any(has), "{paths:?}");
    }

    #[test]
    fn a_digest_follows_names_and_content_but_not_the_place_of_the_clone() {
        let digest = |name: &str, content: &str| {
            let root = tempfile::tempdir().unwrap();
            std::fs::create_dir(root.path().join("src")).unwrap();
            std::fs::write(root.path().join("src").join(name), content).unwrap();
            let mut hasher = blake3::Hasher::new();
            hash_tree(root.path(), root.path(), &mut hasher).unwrap();
            hasher.finalize()
        };
        assert_eq!(digest("a.rs", "one"), digest("a.rs", "one"));
        assert_ne!(digest("a.rs", "one"), digest("a.rs", "two"));
        assert_ne!(digest("a.rs", "one"), digest("b.rs", "one"));
    }
}
