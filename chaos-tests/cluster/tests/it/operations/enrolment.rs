//! `dagctl init`, `join` and `invite`. Each machine is a directory and a loopback address.

pub mod first_year;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use certificates::authority::Authority;
use certificates::pem;
use cluster::front::Wire;
use cluster::{ANN, wait};
use local_cluster::process::ProcessName;
use local_cluster::subnet::{self, Subnet};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use testkit::process::TestProcess;
use testkit::scratch::bins;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// Is added to every port.
const OFFSET: u16 = 10_000;
const PATIENCE: Duration = Duration::from_secs(180);
/// A machine's address follows from its place in this list.
const MACHINES: [&str; 9] = ["n1", "n2", "n3", "n4", "w", "new-n1", "new-w", "laptop", "typo"];
const PASSWORD: &str = "correct-horse";
const MAIL_AUTHORITY: &str = "etc/holdfast/front-tls/mail-authority.pem";

/// The machines of one test. Dropping it kills their daemons.
struct Fleet {
    folder: TempDir,
    subnet: Subnet,
}

/// A running `dagctl`.
struct Run {
    child: TestProcess,
    log: tempfile::NamedTempFile,
}

impl Fleet {
    fn new() -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("holdfast-").tempdir()?;
        let ports = [7400, 7401, 7402, 7403].map(|port| port + OFFSET);
        let subnet = subnet::claim(folder.path(), Some(&ProcessName::own()?), &ports)?;
        Ok(Self { folder, subnet })
    }

    fn root(&self, machine: &str) -> PathBuf {
        self.folder.path().join(machine)
    }

    fn address(&self, machine: &str) -> IpAddr {
        let place = MACHINES.iter().position(|it| *it == machine).expect("a known machine");
        self.subnet.address(place as u8 + 1).into()
    }

    /// Starts a command line on a machine. `{n1}` stands for the address of n1.
    fn start(&self, machine: &str, line: &str, input: &str) -> Result<Run> {
        let mut line = line.to_owned();
        for name in MACHINES {
            line = line.replace(&format!("{{{name}}}"), &self.address(name).to_string());
        }
        let mut command = Command::new(bins()?.join("dagctl"));
        command.args(line.split(' ')).env_clear().current_dir(self.folder.path());
        if line.starts_with("init ") {
            command.args(["--port-offset", &OFFSET.to_string()]);
        }
        let is_setup = line.starts_with("init ") || line.starts_with("join ");
        command.arg(if is_setup { "--root" } else { "--cluster" }).arg(self.root(machine));
        let log = tempfile::NamedTempFile::new()?;
        let file = File::options().append(true).open(log.path())?;
        command.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(file);
        let mut child = TestProcess::start(command)?;
        // A command that needs no input may have ended already.
        drop(child.stdin.take().context("a pipe")?.write_all(input.as_bytes()));
        Ok(Run { child, log })
    }

    fn run(&self, machine: &str, line: &str) -> Result<String> {
        self.start(machine, line, "")?.succeeds().with_context(|| format!("{machine}: {line}"))
    }

    fn refuses(&self, machine: &str, line: &str, cause: &str) -> Result<()> {
        let (code, output) = self.start(machine, line, "")?.end()?;
        ensure!(code != 0 && output.contains(cause), "{machine}: no {cause} in: {output}");
        Ok(())
    }

    /// Runs a command again and again until it ends by itself. Each run is killed when it creates a file that no
    /// earlier run has, or else a little later than the run before it.
    fn run_despite_kills(&self, machine: &str, line: &str) -> Result<(i32, String)> {
        let names =
            || ["etc", "run"].into_iter().flat_map(|it| files(&self.root(machine).join(it)));
        let mut seen: BTreeSet<PathBuf> = names().collect();
        let mut lifetime = Duration::from_millis(20);
        for kills in 0.. {
            let mut run = self.start(machine, line, PASSWORD)?;
            let begun = Instant::now();
            while names().all(|name| seen.contains(&name)) && begun.elapsed() < lifetime {
                if run.child.try_wait()?.is_some() {
                    eprintln!("{machine}: {line:.20} was killed {kills} times");
                    ensure!(kills >= 3, "{}", run.output()?);
                    return run.end();
                }
                std::thread::sleep(Duration::from_micros(200));
            }
            if begun.elapsed() >= lifetime {
                lifetime = lifetime.mul_f32(1.3);
            }
            ensure!(lifetime < PATIENCE, "it never ends: {}", run.output()?);
            drop(run);
            seen.extend(names());
        }
        bail!("the loop does not end")
    }

    fn join_despite_kills(&self, machine: &str, token: &str) -> Result<()> {
        let (code, output) = self.run_despite_kills(machine, &format!("join {token}"))?;
        ensure!(code == 0 || output.contains("has already used this token"), "{output}");
        Ok(())
    }

    /// Invites on one machine, and joins on another.
    fn invite(&self, inviter: &str, arguments: &str, newcomer: &str) -> Result<String> {
        let mut invite = self.start(inviter, &format!("invite {arguments}"), "")?;
        let name = arguments.split(' ').next().context("a name")?;
        self.run(newcomer, &format!("join {}", invite.token(name)?))?;
        invite.succeeds()
    }

    fn power_off(&self, machine: &str) {
        let others = ["holdfast-upkeep", "holdfast-backup", "holdfast-console", "holdfast-public"];
        self.kill(machine, &others);
        self.kill(machine, &["holdfast-front", "holdfastd"]);
    }

    fn kill(&self, machine: &str, services: &[&str]) {
        for name in services {
            let process = || {
                let file = self.root(machine).join(format!("run/holdfast/{name}.pid"));
                let pid: u32 = fs::read_to_string(file).ok()?.trim().parse().ok()?;
                let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
                let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
                let program = Path::new(program.to_str()?.trim_end_matches(" (deleted)"));
                let is_ours = words.contains(self.root(machine).to_str()?);
                ProcessName::of(pid, program).ok().filter(|_| is_ours)
            };
            if let Some(process) = process().filter(|it| it.signal(Signal::KILL).is_ok()) {
                process.wait_gone(PATIENCE);
            }
        }
    }

    /// Waits until the cluster is healthy, and lint has exactly these findings.
    fn lints(&self, machine: &str, expected: &[&str]) -> Result<()> {
        self.run(machine, "status --wait-healthy --timeout 120")?;
        let allowed: String = expected.iter().map(|code| format!(" --allow {code}")).collect();
        let output = eventually(|| self.run(machine, &format!("lint{allowed}")))?;
        ensure!(expected.iter().all(|code| output.contains(code)), "{output}");
        Ok(())
    }

    /// Writes `mail.pem` and `mail.key`, and returns the certificate of their CA.
    fn issue_mail_certificate(&self) -> Result<PathBuf> {
        let public = Authority::new("Public CA")?;
        public.write(self.folder.path(), "public")?;
        let mail =
            public.issue_for_server("mail", vec!["mail.example.org".into()], public.end()?)?;
        mail.write(self.folder.path(), "mail")?;
        Ok(self.folder.path().join("public.pem"))
    }

    fn add_ann_and_deliver(&self, operator: &str, gateway: &str) -> Result<()> {
        self.start(operator, &format!("user add {ANN}"), PASSWORD)?.succeeds()?;
        self.deliver(gateway)
    }

    fn deliver(&self, gateway: &str) -> Result<()> {
        eventually(|| {
            let mut wire = Wire::connect(self.address(gateway), 24 + OFFSET)?;
            wire.codes("LHLO mx.example.org", 1)?;
            wire.deliver("Q1", ANN, "Subject: first\r\n\r\nHello")
        })
    }

    /// Reads Ann's message with IMAP over TLS, and asks the listener for Postfix about her domain.
    fn serves(&self, machine: &str, authority: &Path) -> Result<()> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(pem::chain(&fs::read(authority)?).unwrap_or_default());
        let provider = certificates::provider();
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let config = Arc::new(config);
        eventually(|| {
            let socket = TcpStream::connect((self.address(machine), 993 + OFFSET))?;
            socket.set_read_timeout(Some(PATIENCE))?;
            let tls = ClientConnection::new(config.clone(), "mail.example.org".try_into()?)?;
            let mut stream = StreamOwned::new(tls, socket);
            write!(stream, "a LOGIN {ANN} {PASSWORD}\r\nb SELECT INBOX\r\nc FETCH 1 BODY[]\r\n")?;
            let lines = BufReader::new(stream).lines().map_while(Result::ok);
            let lines: Vec<String> = lines.take_while(|line| !line.starts_with("c ")).collect();
            ensure!(lines.iter().any(|line| line == "Subject: first"), "{machine}: {lines:?}");
            Ok(())
        })?;
        let sockets = self.root(machine).join("var/spool/postfix/holdfast");
        let mut lookup = UnixStream::connect(sockets.join("lookup"))?;
        lookup.set_read_timeout(Some(PATIENCE))?;
        lookup.write_all(b"18:domain example.org,")?;
        let mut response = Vec::new();
        BufReader::new(lookup).read_until(b',', &mut response)?;
        let response = String::from_utf8(response)?;
        ensure!(response.contains(":OK "), "{response}");
        Ok(())
    }

    /// The machines on whose disk a file's key is found.
    fn holders(&self, key: &Path) -> Result<Vec<&'static str>> {
        let text = fs::read_to_string(key)?;
        let line = text.lines().nth(2).context("a key")?;
        let has_it = |file: &PathBuf| {
            fs::read(file).is_ok_and(|it| memchr::memmem::find(&it, line.as_bytes()).is_some())
        };
        Ok(MACHINES.into_iter().filter(|it| files(&self.root(it)).iter().any(has_it)).collect())
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        MACHINES.into_iter().for_each(|machine| self.power_off(machine));
        subnet::release(self.subnet, self.folder.path());
    }
}

impl Run {
    fn output(&self) -> Result<String> {
        Ok(fs::read_to_string(self.log.path())?)
    }

    /// Waits for a line that contains this text, and returns the rest of it.
    fn says(&mut self, text: &str) -> Result<String> {
        wait::closely(PATIENCE, || {
            let has_ended = self.child.try_wait()?.is_some();
            let output = self.output()?;
            if let Some((rest, _)) = output.split_once(text).and_then(|it| it.1.split_once('\n')) {
                return Ok(rest.to_owned());
            }
            ensure!(!has_ended, "no `{text}` in: {output}");
            wait::not_yet(format!("no `{text}` in: {output}"))
        })
    }

    fn token(&mut self, name: &str) -> Result<String> {
        self.says(&format!("On {name}: dagctl join "))
    }

    fn end(mut self) -> Result<(i32, String)> {
        wait::closely(PATIENCE, || match self.child.try_wait()? {
            Some(status) => Ok((status.code().unwrap_or(-1), self.output()?)),
            None => wait::not_yet(format!("it still runs: {}", self.output()?)),
        })
    }

    fn succeeds(self) -> Result<String> {
        let (code, output) = self.end()?;
        ensure!(code == 0, "exit code {code}: {output}");
        Ok(output)
    }
}

fn eventually<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    wait::for_success(PATIENCE / 2, attempt)
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_machine_is_set_up_despite_kills_and_grows() -> Result<()> {
    let fleet = Fleet::new()?;
    let init = "init example.org --server n1={n1}";
    let with_user = format!("{init} --user {ANN}");
    fleet.refuses("n1", &with_user, "Cannot use this password")?;
    let settings = fleet.root("n1").join("etc/holdfast/holdfast.toml");
    fs::create_dir_all(fleet.root("n1").join("etc/holdfast"))?;
    fs::write(&settings, "# Notes\n")?;
    let (code, output) = fleet.run_despite_kills("n1", &with_user)?;
    ensure!(code == 0 && output.contains("The cluster for example.org"), "{output}");
    ensure!(fs::read(settings.with_added_extension("before-join"))? == b"# Notes\n");
    let repeated = fleet.start("n1", &with_user, "another password")?.succeeds()?;
    ensure!(repeated.contains("nothing was changed"), "{repeated}");
    fleet.refuses("n1", "init example.net --server n1={n1}", "LAYOUT_FIXED")?;
    fleet.refuses("n2", init, "Address already in use")?;
    fleet.refuses("n2", &format!("{init} --cluster n2"), "use --root")?;

    fleet.deliver("n1")?;
    let authority = fleet.root("n1").join(MAIL_AUTHORITY);
    fleet.serves("n1", &authority)?;
    fleet.lints("n1", &["SINGLE_SITE", "NO_BACKUP"])?;
    ensure!(fleet.run("n1", "forward resolve postmaster@example.org")?.contains(ANN));
    let mut keys = files(&fleet.root("n1").join("etc"));
    keys.retain(|file| {
        fs::read(file).is_ok_and(|it| memchr::memmem::find(&it, b"PRIVATE").is_some())
    });
    ensure!(keys.len() == 6, "four keys of its own and two of the CAs: {keys:?}");
    ensure!(keys.iter().all(|key| key.metadata().is_ok_and(|it| it.permissions().mode() & 7 == 0)));

    // Options take precedence over the profile, and the profile completes them.
    ensure!(fleet.run("n1", "access whoami")?.starts_with("root-n1 "));
    fleet.run("n1", "cert operator bob")?;
    ensure!(fleet.run("n1", "cert node")?.contains(&fleet.address("n1").to_string()));
    let bob = "--tls-certificate n1/etc/holdfast/admin/ca/bob.pem --tls-key n1/etc/holdfast/admin/ca/bob.key";
    ensure!(fleet.run("n1", &format!("access whoami {bob}"))?.starts_with("bob "));
    ensure!(fleet.run("n1", "access whoami --nodes {n1}:17403")?.starts_with("root-n1 "));
    fleet.refuses("n1", "status --nodes {n1}:1 --timeout 1", ":1")?;

    // The machine renews itself, gets a real mail certificate and keeps it. Renewal needs no cluster.
    let key = fleet.root("n1").join("etc/holdfast/tls/node.key");
    let old = fs::read(&key)?;
    fleet.run("n1", "invite n1 --renew")?;
    ensure!(fs::read(&key)? != old);
    fleet.serves("n1", &authority)?;
    let authority = fleet.issue_mail_certificate()?;
    let renew = "invite n1 --renew --mail-cert mail.pem --mail-key mail.key";
    let front_toml = settings.with_file_name("front.toml");
    let text = fs::read_to_string(&front_toml)?;
    fs::write(&front_toml, text.replace("front-tls/mail.pem", "other.pem"))?;
    fleet.refuses("n1", renew, "would not use the new mail certificate")?;
    fs::write(&front_toml, text)?;
    fleet.run("n1", renew)?;
    fleet.run("n1", "invite n1 --renew")?;
    ensure!(fleet.holders(&fleet.folder.path().join("mail.key"))? == ["n1"]);
    fleet.serves("n1", &authority)?;

    fleet.invite("n1", "n2 --server --address {n2}", "n2")?;
    fleet.invite("n1", "w --witness --address {w}", "w")?;
    fleet.serves("n2", &authority)?;
    fleet.run("w", "status --wait-healthy --timeout 120")?;
    MACHINES.into_iter().for_each(|machine| fleet.power_off(machine));
    fleet.invite("n1", "w --renew --timeout 2", "w")?;
    fleet.invite("n1", "n2 --renew --timeout 2", "n2")?;
    fleet.run("n1", "invite n1 --renew --timeout 2")?;
    fleet.serves("n2", &authority)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_init_succeeds_only_with_its_own_daemons_running() -> Result<()> {
    let fleet = Fleet::new()?;
    let init = "init example.org --server n1={n1}";
    // The creation fails after the machine has joined, because the DAG's definition cannot be read.
    let definition = fleet.root("n1").join("etc/holdfast/enrolment/dag.toml");
    fs::create_dir_all(&definition)?;
    fleet.refuses("n1", init, "dag.toml")?;
    fs::remove_dir(definition)?;

    let pid_file = fleet.root("n1").join("run/holdfast/holdfastd.pid");
    let moved = pid_file.with_extension("moved");
    fs::rename(&pid_file, &moved)?;
    let without_file = fleet.refuses("n1", init, "another process listens on");
    fs::rename(&moved, &pid_file)?;
    without_file?;

    let pid = fs::read(&pid_file)?;
    fs::write(&pid_file, "garbled")?;
    let with_garbled_file = fleet.refuses("n1", init, "still holds it");
    fs::write(&pid_file, pid)?;
    with_garbled_file?;

    fleet.power_off("n1");
    fleet.run("n1", init)?;
    fleet.add_ann_and_deliver("n1", "n1")
}

#[tokio::test(flavor = "multi_thread")]
async fn two_servers_and_a_witness_refuse_bad_tokens_and_replace_their_machines() -> Result<()> {
    let fleet = Fleet::new()?;
    let authority = fleet.issue_mail_certificate()?;
    let line = "init example.org --server n1={n1} --server n2={n2} --witness w={w} --with-ca \
                --mail-cert mail.pem --mail-key";
    fleet.refuses("n1", &format!("{line} public.key"), "is not the key")?;
    let line = format!("{line} mail.key");
    let mut init = fleet.start("n1", &line, "")?;
    let token = init.token("n2")?;
    let join = format!("join {token}");
    let join_witness = format!("join {}", init.token("w")?);

    fleet.refuses("n1", &line, "ENROLMENT_BUSY")?;
    fleet.refuses("n2", &join[..join.len() - 1], "TOKEN_INVALID")?;
    let data = fleet.root("typo").join("var/lib/holdfast/mail");
    fs::create_dir_all(data.parent().context("a parent")?)?;
    fs::write(&data, "precious")?;
    fleet.refuses("typo", &join, "MACHINE_HAS_DATA")?;
    ensure!(files(&fleet.root("typo")) == [data] && !fleet.root("n2").exists());

    // Clients that stall delay nobody, and are disconnected.
    let mut stalled = TcpStream::connect((fleet.address("n1"), 7400 + OFFSET))?;
    stalled.write_all(&[22, 3, 1])?;
    let mut joins =
        vec![fleet.start("w", &join_witness, "")?, fleet.start("w", &join_witness, "")?];
    let mut ends = [joins.remove(0).end()?, joins.remove(0).end()?];
    ends.sort();
    ensure!(ends[0].0 == 0 && (ends[1].0 == 0 || ends[1].1.contains("ENROLMENT_BUSY")), "{ends:?}");
    ensure!(fleet.run("w", &join_witness)?.contains("w is set up as a witness"));
    stalled.set_read_timeout(Some(PATIENCE))?;
    stalled.read_to_end(&mut Vec::new())?;

    // Another machine with the witness's address finds its token used, also after a restart of `init`.
    drop(init);
    fleet.refuses("n2", &join, "INVITER_UNAVAILABLE")?;
    let mut init = fleet.start("n1", &line, "")?;
    ensure!(init.token("n2")? == token && !init.output()?.contains("On w:"));
    fleet.power_off("w");
    fleet.refuses("new-w", &join_witness, "TOKEN_USED")?;
    drop(init);
    let mut init = fleet.start("n1", &format!("{line} --reissue w"), "")?;
    let (first, second) = token.split_at(60);
    let wrapped = format!("On w: dagctl join \r\n{}\r\n", init.token("w")?.to_uppercase());
    fleet.refuses("new-w", &join_witness, "TOKEN_UNKNOWN")?;
    fleet.start("w", "join -", &wrapped)?.succeeds()?;
    fleet.join_despite_kills("n2", &format!("{first} {second}"))?;
    init.succeeds()?;

    fleet.add_ann_and_deliver("n2", "n1")?;
    fleet.serves("n2", &authority)?;
    fleet.lints("n2", &["NO_BACKUP"])?;
    for (machine, key, holders) in [
        ("n2", "tls/node.key", &["n2"][..]),
        ("n2", "front-tls/gateway.key", &["n2"]),
        ("n2", "admin/operator.key", &["n2"]),
        ("w", "tls/node.key", &["w"]),
        ("n1", "front-tls/mail.key", &["n1", "n2"]),
        ("n1", "admin/ca/authority.key", &["n1", "n2"]),
        ("n1", "admin/ca/clients-authority.key", &["n1", "n2"]),
    ] {
        let found = fleet.holders(&fleet.root(machine).join("etc/holdfast").join(key))?;
        ensure!(found == holders, "{key} of {machine} is on {found:?}");
    }

    // The machine on which `init` ran is replaced from the other server, whose command is killed on the way.
    fleet.refuses("n2", "invite w --replace --with-ca", "never gets the CA keys")?;
    fleet.refuses("n2", "invite n1 --server --address {n3}", "--replace")?;
    fleet.refuses("n2", "invite n1 --replace", "n1 is running")?;
    fleet.power_off("n1");
    let replace = "invite n1 --replace --address {new-n1}";
    let mut invite = fleet.start("n2", replace, "")?;
    let join = format!("join {}", invite.token("n1")?);
    fleet.refuses("n1", &join, "MACHINE_HAS_DATA")?;
    fleet.run("new-n1", &join)?;
    drop(invite);
    fleet.run("n2", replace)?;
    fleet.run("new-n1", "status --wait-healthy --timeout 120")?;
    fleet.power_off("w");
    fleet.invite("new-n1", "w --replace --address {new-w}", "new-w")?;
    fleet.lints("new-n1", &["NO_BACKUP"])?;
    fleet.power_off("n2");
    fleet.serves("new-n1", &authority)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_sites_are_set_up_from_a_workstation_and_grow() -> Result<()> {
    let fleet = Fleet::new()?;
    let line = "init example.org --workstation {laptop} --witness w={w} \
                --server n1={n1}@alpha,n2={n2}@alpha,n3=";

    let mut init = fleet.start("laptop", &format!("{line}{{typo}}@beta --valid-for 1s"), "")?;
    let late = format!("join {}", init.token("n1")?);
    let (code, output) = init.end()?;
    ensure!(code == 1 && output.contains("TOKEN_EXPIRED"), "{output}");
    fleet.refuses("n1", &late, "TOKEN_EXPIRED")?;

    // An address is corrected after a server has joined.
    let mut init = fleet.start("laptop", &format!("{line}{{typo}}@beta"), "")?;
    fleet.run("n1", &format!("join {}", init.token("n1")?))?;
    fleet.run("w", &format!("join {}", init.token("w")?))?;
    drop(init);
    let mut init = fleet.start("laptop", &format!("{line}{{n3}}@beta -o json"), "")?;
    let mut joins = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let rest = init.says(&format!("{{\"machine\":\"{name}\","))?;
        let invitation: Value = serde_json::from_str(&format!("{{{rest}"))?;
        joins.push(fleet.start(
            name,
            "join -",
            invitation["token"].as_str().context("a token")?,
        )?);
    }
    joins.into_iter().try_for_each(|join| join.succeeds().map(drop))?;
    let output = init.succeeds()?;
    let created: Value = serde_json::from_str(output.lines().last().context("a result")?)?;
    ensure!(created["witness"] == "w" && output.lines().count() == 4, "{output}");
    fleet.add_ann_and_deliver("laptop", "n3")?;
    fleet.serves("n1", &fleet.root("n1").join(MAIL_AUTHORITY))?;
    let key = fleet.root("laptop").join("etc/holdfast/admin/ca/authority.key");
    ensure!(fleet.holders(&key)? == ["laptop"]);
    fleet.refuses("n1", "invite n2 --renew", "CA_KEY_MISSING")?;

    fleet.refuses("laptop", "invite n4 --server --address {n4}", "alpha, beta")?;
    let mut invite = fleet.start("laptop", "invite n4 --server --address {n4} --site beta", "")?;
    fleet.join_despite_kills("n4", &invite.token("n4")?)?;
    invite.succeeds()?;
    fleet.serves("n4", &fleet.root("n4").join(MAIL_AUTHORITY))?;
    fleet.lints("n4", &["NO_BACKUP"])?;

    let mut invite = fleet.start("laptop", "invite n2 --renew", "")?;
    let renewal = invite.token("n2")?;
    fleet.refuses("n1", &format!("join {renewal}"), "MACHINE_NOT_ENROLLED")?;
    fleet.join_despite_kills("n2", &renewal)?;
    invite.succeeds()?;
    fleet.serves("n2", &fleet.root("n2").join(MAIL_AUTHORITY))?;

    // Only the inviter can tell that an operator's token comes from the wrong address. No connection comes from a
    // broadcast address.
    let mut invite =
        fleet.start("laptop", "invite bob --operator --address 127.255.255.255", "")?;
    let stolen = format!("join {}", invite.token("bob")?);
    fleet.refuses("typo", &stolen, "WRONG_MACHINE")?;
    invite.says("Rejected the token of bob")?;
    ensure!(!fleet.run("laptop", "access list")?.contains("bob"));
    drop(invite);
    fleet.invite("laptop", "bob --operator --address {typo}", "typo")?;
    ensure!(fleet.run("typo", "access whoami")?.starts_with("bob "));
    ensure!(fleet.run("typo", "user list")?.contains(ANN));

    // Another cluster's inviter at the same address never sees the token.
    let mut other =
        fleet.start("new-w", "init example.net --workstation {laptop} --server x={new-n1}", "")?;
    other.token("x")?;
    fleet.refuses("new-n1", &stolen, "INVITER_UNTRUSTED")
}
