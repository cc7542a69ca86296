//! All five services treat the same flags, configuration files and signals alike.

use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use certificates::authority::TlsFiles;
use cluster::ask;
use cluster::backup_agent::Backup;
use cluster::console::Console;
use cluster::secured::{CALM, Secured};
use local_cluster::process::{Lifetime, start};
use rustix::process::{Pid, Signal, geteuid, kill_process};

/// A private key as PEM, without its first line, in Base64 and as an age key.
fn pasted_keys() -> [String; 4] {
    let secret = "HUSH".repeat(16);
    [
        "-----BEGIN PRIVATE KEY-----\n",
        "MIGHAgEA",
        "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0t",
        "AGE-SECRET-KEY-1",
    ]
    .map(|start| format!("{start}{secret}"))
}

struct Service {
    /// The program, with the option that selects the service.
    words: &'static str,
    config: PathBuf,
    /// A private key that the configuration refers to.
    key: PathBuf,
}

impl Service {
    fn command(&self) -> anyhow::Result<Command> {
        let mut words = self.words.split(' ');
        let program = words.next().context("a program")?;
        let mut command = Command::new(testkit::scratch::bins()?.join(program));
        command.args(words).arg("--config").arg(&self.config);
        Ok(command)
    }

    fn expect(&self, options: &str, code: i32, words: &str) -> anyhow::Result<()> {
        let mut command = self.command()?;
        command.args(options.split_whitespace());
        // The service's own user may exist, and could not read the test's files.
        command.args((options == "--check" && geteuid().is_root()).then_some("--user=root"));
        let ending = ask::within(command, CALM)?;
        ensure!(ending.code == code && ending.words.contains(words), "{words}: {ending:?}");
        ensure!(!ending.words.contains("HUSH"), "a secret is printed: {ending:?}");
        Ok(())
    }

    fn flags(&self) -> anyhow::Result<()> {
        self.expect("--version", 0, concat!(env!("CARGO_PKG_VERSION"), " ("))?;
        self.expect("--help", 0, "--config <FILE>")?;
        self.expect("--user=root", 2, "--check")?;
        for key in pasted_keys() {
            for option in ["", "--config ", "--config=", "--check --user "] {
                self.expect(&format!("{option}{key}"), 2, "an argument is a private key")?;
            }
        }
        self.expect("--check --user=no-such-user", 2, "cannot check as the user")
    }

    /// Leaves a valid file with CR line endings behind.
    fn files(&self) -> anyhow::Result<()> {
        let valid = fs::read_to_string(&self.config)?.replace("log_level =", "#");
        let after = |line: &[u8]| [line, b"\n", valid.as_bytes()].concat();
        let utf16 = format!("\u{feff}{valid}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (content, words) in [
            (Some(utf16), "UTF-16"),
            (Some(after(b"# f\xfcr HUSH")), "line 1 contains a character that is not valid UTF-8"),
            (Some(after("log_level =\u{a0}'info'".as_bytes())), "U+00A0"),
            (Some(after(b"password = 'HUSH'")), "line 1: unknown field `password`"),
            (Some(after(b"log_level = 'info,a=loud'")), "is not a valid filter"),
            (Some(b"# A key file.\nAGE-SECRET-KEY-1HUSH\n".to_vec()), "line 2: "),
            (Some(after(format!("key = '{}'", pasted_keys()[2]).as_bytes())), "a private key"),
            (None, "add --config FILE"),
        ] {
            match content {
                Some(content) => fs::write(&self.config, content)?,
                None => fs::remove_file(&self.config)?,
            }
            self.expect("--check", 2, words)?;
            self.expect("", 2, words)?;
        }
        fs::write(&self.config, after(b"log_level = 'verbose'"))?;
        self.expect("--check", 0, "is not a valid level")?;
        let long = "#".repeat(17 << 20) + "\n";
        for (start, line_end) in [(&*long, "\n"), ("\u{feff}", "\r\n"), ("", "\r")] {
            fs::write(&self.config, format!("{start}{}", valid.replace('\n', line_end)))?;
            self.expect("--check", 0, "the configuration is valid")?;
        }
        Ok(())
    }

    fn keys(&self) -> anyhow::Result<()> {
        let valid = fs::read_to_string(&self.key)?;
        fs::write(&self.key, "HUSH")?;
        for options in ["--check", ""] {
            self.expect(options, 2, &self.config.to_string_lossy())?;
        }
        fs::write(&self.key, format!("\u{feff}{}", valid.replace('\n', "\r\n")))?;
        fs::set_permissions(&self.key, Permissions::from_mode(0o644))?;
        self.expect("--check", 0, "all users can read the private key")?;
        fs::set_permissions(&self.key, Permissions::from_mode(0o600))?;
        Ok(fs::write(&self.key, valid)?)
    }

    fn survives_hangup_and_stops_on(&self, stop: Signal) -> anyhow::Result<()> {
        let folder = tempfile::tempdir()?;
        let (notify, log) = (folder.path().join("notify"), folder.path().join("log"));
        let socket = UnixDatagram::bind(&notify)?;
        let notification = |within: Duration| {
            let mut text = [0; 64];
            socket.set_read_timeout(Some(within)).ok()?;
            let length = socket.recv(&mut text).ok()?;
            Some(String::from_utf8_lossy(&text[..length]).trim_end().to_owned())
        };
        let mut command = self.command()?;
        command.env("NOTIFY_SOCKET", &notify).stderr(File::create(&log)?);
        let mut process = start(command, Lifetime::WithParent)?;
        let mut observe = || {
            let pid = Pid::from_child(&process);
            ensure!(notification(CALM).as_deref() == Some("READY=1"), "it is not ready");
            self.expect("", 1, "").context("a second instance")?;
            kill_process(pid, Signal::HUP)?;
            let is_quiet = notification(Duration::from_millis(200)).is_none();
            ensure!(is_quiet && process.try_wait()?.is_none(), "SIGHUP stops it");
            kill_process(pid, stop)?;
            ensure!(notification(CALM).as_deref() == Some("STOPPING=1"), "it does not stop");
            ask::eventually("it exits", CALM, || Ok(process.try_wait()?.is_some()))?;
            ensure!(process.wait()?.success(), "its exit code is not 0");
            Ok(())
        };
        let observed = observe();
        process.kill().and(process.wait())?;
        observed.with_context(|| fs::read_to_string(log).unwrap_or_default())
    }
}

fn written(folder: &Path, name: &str, text: String) -> anyhow::Result<PathBuf> {
    fs::write(folder.join(name), text)?;
    Ok(folder.join(name))
}

#[tokio::test(flavor = "multi_thread")]
async fn all_services_treat_flags_files_and_signals_alike() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    let (console, backup) = (Console::prepare(&cluster, "console")?, Backup::init(&cluster)?);
    let (folder, host) = (tempfile::tempdir()?, cluster.nodes()[0].admin.ip());
    let (folder, free) = (folder.path(), || TcpListener::bind((host, 0)));
    // All ports are held at once, so that they differ.
    let [peers, clients, admin] = [free()?, free()?, free()?].map(|it| it.local_addr());
    let (peers, clients, admin, root) = (peers?, clients?, admin?, folder.join("root"));
    fs::create_dir(folder.join("www"))?;
    cluster.authority()?.issue("spare", &[host])?.write(folder, "spare")?;
    let TlsFiles { certificate, key, .. } = TlsFiles::in_folder(folder, "spare");
    // The agent presents the operator's certificate.
    let operator = cluster.operator().context("the cluster has TLS")?;
    let pair = format!("certificate = {certificate:?}\nkey = {key:?}\n");
    let tls = format!("authority = {:?}\n{pair}", operator.authority);
    let node = format!(
        "node_id = 9\nname = 'spare'\nroot = {root:?}\n\
         [listen]\npeers = '{peers}'\nclients = '{clients}'\nadmin = '{admin}'\n[tls]\n{tls}"
    );
    let front = format!("nodes = ['{clients}']\nlisten.lmtp = '{peers}'\n[nodes_tls]\n{tls}");
    let public = format!("listen = '{admin}'\ndirectory = 'www'\n[https]\n{pair}");
    for (words, config, key) in [
        ("holdfastd", written(folder, "holdfast.toml", node)?, key.clone()),
        ("holdfast-front", written(folder, "front.toml", front)?, key.clone()),
        ("holdfast-backup", backup.settings(), operator.key),
        ("holdfast-console", console.settings(), console.folder().join("https.key")),
        ("holdfast-console --public", written(folder, "public.toml", public)?, key),
    ] {
        let service = Service { words, config, key };
        service.flags().and_then(|()| service.files()).context(words)?;
        service.keys().context(words)?;
        for stop in [Signal::TERM, Signal::INT] {
            service.survives_hangup_and_stops_on(stop).context(words)?;
        }
    }
    Ok(())
}

#[test]
fn dagctl_prints_no_key_from_an_argument_or_a_variable() -> anyhow::Result<()> {
    for key in pasted_keys() {
        for place in ["an argument", "HOLDFAST_NODES", "HOLDFAST_BACKUP_SETTINGS"] {
            let mut command = Command::new(testkit::scratch::bins()?.join("dagctl"));
            command.args(["backup", "status", "--help"]);
            match place {
                "an argument" => command.arg(&key),
                variable => command.env(variable, &key),
            };
            let ending = ask::within(command, CALM)?;
            let is_named = ending.words.contains(&format!("{place} is a private key"));
            ensure!(ending.code == 2 && is_named && !ending.words.contains("HUSH"), "{ending:?}");
        }
    }
    Ok(())
}
