//! `xtask test` and the release check on a tiny repository, with the bad input that they must survive.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const XTASK: &str = env!("CARGO_BIN_EXE_xtask");
const PLAN: &str = ".config/release-check.toml";
/// A need is missing while a file of its name exists in `$SWITCHES`.
const NEEDS: &str = "#!/bin/sh\nshift\nfor need; do [ ! -e $SWITCHES/$need ] || echo $need; done\n";
const TESTS: &str = r#"
mod store {
    #[test] fn plain() { assert!(std::env::var("HOLDFAST_BIN").unwrap().ends_with("dist")) }
    #[test] #[ignore = "needs injected-bugs"]
    fn injects() { assert!(std::env::var("HOLDFAST_BIN").unwrap().ends_with("debug")) }
    #[test] #[ignore = "needs root, dovecot"] fn imports() {}
    #[test] #[ignore = "tool: by hand"] fn tool() { panic!() }
}"#;

/// A repository with five units: three process tests, a library's tests, and the command `script`.
struct Repository(tempfile::TempDir);

impl Repository {
    fn new() -> Self {
        let it = Self(tempfile::tempdir().unwrap());
        it.write(".gitignore", "target");
        it.write("Cargo.toml", "[package]\nname = 'tiny'\nedition = '2024'\n[[test]]\nname = 'cluster'\ntest = false\n[workspace]");
        it.write("src/lib.rs", "#[test] fn unit() {}");
        it.write("tests/cluster.rs", TESTS);
        it.write("tools/needs", NEEDS);
        it.write("tools/checkout", include_str!("../../../tools/checkout"));
        it.write(
            ".config/nextest.toml",
            "[[profile.process.overrides]]\nfilter = 'test(plain)'\nthreads-required = 3",
        );
        let plan = format!(
            "free_gib = 0\nfamilies = {{ store = [], shared = [] }}\nexpected_failures = {{}}\n\
             build = ['{XTASK} test --no-run', '{XTASK} test --no-run --suite process']\n\
             [[commands]]\nname = 'script'\nfamily = 'shared'\nrun = '. $SWITCHES/script'\n\
             skipped_if = 'left out'"
        );
        it.write(PLAN, &plan);
        it.script("true");
        it.expect("git init -q && cargo generate-lockfile --offline", true, "");
        it.commit();
        it
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("tiny").join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn script(&self, text: &str) {
        self.write("../script", text);
    }

    fn commit(&self) {
        self.expect(
            "git add -A && git -c user.name=t -c user.email=t@example.org commit -qm t",
            true,
            "",
        );
    }

    fn change(&self, name: &str, old: &str, new: &str) {
        self.write(name, &fs::read_to_string(self.path(name)).unwrap().replace(old, new));
        self.commit();
    }

    fn command(&self, script: &str) -> Command {
        let inherited = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("exec 2>&1; {script}")])
            .current_dir(self.path(""))
            .env_clear();
        command.envs(inherited.into_iter().filter_map(|it| Some((it, std::env::var_os(it)?))));
        command.env("XTASK", XTASK).env("GIT_CONFIG_GLOBAL", "/dev/null");
        command.env("SWITCHES", self.0.path()).env("HOLDFAST_CACHE", self.0.path());
        command
    }

    #[track_caller]
    fn expect(&self, script: &str, succeeds: bool, text: &str) -> String {
        let output = self.command(script).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success() == succeeds && printed.contains(text),
            "{script}:\n{printed}"
        );
        printed
    }

    #[track_caller]
    fn check(&self, options: &str, succeeds: bool, text: &str) -> String {
        self.expect(&format!("\"$XTASK\" release-check {options}"), succeeds, text)
    }
}

fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let end = Instant::now() + Duration::from_secs(300);
    while !holds() {
        assert!(Instant::now() < end, "{what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_test_runs_only_if_its_needs_are_met_also_without_nextest() {
    let it = Repository::new();
    it.write(
        "../bin/cargo",
        &format!("#!/bin/sh\n[ $1 != nextest ] && exec '{}' \"$@\"", env!("CARGO")),
    );
    for path in ["$PATH", "$SWITCHES/bin:$PATH"] {
        let test =
            |only| format!("PATH={path} HOLDFAST_BIN=dist \"$XTASK\" test --suite process {only}");
        it.expect(&test("plain imports"), true, "2 passed");
        it.expect(&test("::store::"), false, "1 failed");
        it.expect(&test("plain renamed"), false, "no test has `renamed`");
        it.write("../dovecot", "");
        let printed = it.expect(&test("plain imports"), true, "1 passed");
        assert!(printed.contains("SKIPPED: store::imports needs dovecot"), "{printed}");
        it.expect(&test("imports"), false, "none of the selected tests can run");
        fs::remove_file(it.path("../dovecot")).unwrap();
    }
}

#[test]
#[ignore = "needs nextest"]
fn slices_add_up_and_a_pass_counts_only_for_its_commit() {
    let it = Repository::new();
    it.check("--minutes 0", false, "is not built yet");
    it.check("--family store", true, "3 of 5 units");
    it.check("--minutes 0", false, "2 not run");
    it.check("--oldest 1", true, "Passed in");
    assert_eq!(it.check("", true, "5 passed").matches("Passed in").count(), 1);
    it.change("src/lib.rs", "{}", "{ panic!() }");
    it.check("", false, "4 passed, 1 failed");
}

#[test]
#[ignore = "needs nextest"]
fn a_skip_fails_the_check_until_the_unit_has_run() {
    let it = Repository::new();
    it.write("../dovecot", "");
    it.script("echo one client was left out");
    it.check("", false, "2 skipped");
    fs::remove_file(it.path("../dovecot")).unwrap();
    it.script("true");
    it.check("", true, "5 passed");
}

#[test]
#[ignore = "needs nextest"]
fn a_pass_after_a_failure_is_flaky_until_it_is_explained() {
    let it = Repository::new();
    it.script("false | cat; true");
    it.check("script", false, "1 failed");
    it.check("--explain script --because chance", false, "is not a flaky unit");
    it.script("true");
    let printed = it.check("", false, "1 flaky");
    assert!(printed.lines().find(|it| it.starts_with("Passed")).unwrap().ends_with("script"));
    it.check("", false, "script.1.txt");
    it.check("--explain script --because ''", false, "is empty");
    it.check("--explain script --because 'the test changed it'", true, "");
    it.check("", true, "5 passed");
}

#[test]
#[ignore = "needs nextest"]
fn a_killed_check_stops_its_unit_and_continues_from_a_torn_ledger() {
    let it = Repository::new();
    let unit = "sleep 600 & echo $! >$SWITCHES/new; mv $SWITCHES/new $SWITCHES/pid; wait";
    it.script(&format!("bash -c 'trap \"sleep 2; touch $SWITCHES/clean\" EXIT; {unit}'"));
    let mut check =
        it.command("exec \"$XTASK\" release-check").stdout(Stdio::null()).spawn().unwrap();
    wait_until("the last unit starts", || it.path("../pid").exists());
    it.check("", false, "another release check is running");
    check.kill().unwrap();
    check.wait().unwrap();
    let pid = fs::read_to_string(it.path("../pid")).unwrap();
    wait_until("the unit ends", || !Path::new("/proc").join(pid.trim()).join("exe").exists());
    it.check("--minutes 0", false, "1 not run");
    assert!(it.path("../clean").exists(), "the next check did not wait for the clean-up");
    it.expect("truncate -s -9 ../release-check/ledger.jsonl", true, "");
    it.check("--minutes 0", false, "2 not run");
    it.script("true");
    it.check("", true, "is damaged");
    it.check("--minutes 0", true, "5 passed");
}

#[test]
#[ignore = "needs nextest"]
fn a_dirty_checkout_a_renamed_unit_a_broken_build_and_a_full_disk_are_named() {
    let it = Repository::new();
    it.write("forgotten", "");
    it.check("", false, "commit or stash");
    it.change(PLAN, "failures = {}", "failures = { script = 'A known fault.' }");
    it.check("--family stor", false, "is not a family");
    it.script("a-program-that-is-missing");
    it.check("script", true, "0 passed, 1 failed (1 expected)");
    it.change(PLAN, "name = 'script'", "name = 'renamed'");
    it.check("", false, "no unit has this name");
    it.change("src/lib.rs", "{}", "{");
    it.check("", false, "fix the cause");
    it.change(PLAN, "free_gib = 0", "free_gib = 1_000_000_000");
    it.check("", false, "free some space");
}

#[test]
#[ignore = "needs nextest"]
fn nothing_drops_out_of_the_check_unnoticed() {
    let it = Repository::new();
    it.change(PLAN, "build = [", "build = ['touch $RESULTS/package', ");
    it.write("../dovecot", "");
    it.check("--oldest 3", false, "3 passed, 0 failed (0 expected), 0 flaky, 1 skipped");
    it.script("test -e $RESULTS/package");
    it.expect("rm ../release-check/*/package", true, "");
    it.check("script", true, "1 passed");
    it.change("src/lib.rs", "{}", "{ std::process::exit(0) }");
    it.check("tiny", false, "1 failed");
    it.script("touch build.rs");
    it.check("script", false, "1 failed");
    it.expect("cat ../release-check/*/logs/script.*", true, "leave the sources alone");
    it.expect("truncate -s -9 ../release-check/ledger.jsonl", true, "");
    it.script("true");
    it.check("script", false, "1 flaky");
    it.change("tests/cluster.rs", "mod store", "mod stor");
    it.check("", false, "is in no family");
    it.change("tests/cluster.rs", "needs root", "need root");
    it.check("", false, "would never run");
}
