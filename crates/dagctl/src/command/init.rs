//! `dagctl init`: creates a cluster from this machine and those that join it.
//!
//! This machine joins last, through the same exchange as the others. Until then it has only the CAs and the ledger,
//! so a mistake in the arguments costs nothing.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use certificates::authority::make_authorities;
use dag_admin::dag_file::Timeouts;
use dag_admin::deadline::Deadline;
use enrolment::layout::{Kind, Layout, Machine, PORT_OFFSET_MAX, Purpose, Terms, is_name};
use enrolment::ledger::{Ledger, Phase};
use enrolment::refusal::Refusal;
use files::Access;
use serde::Serialize;

use crate::admin::Admin;
use crate::change::typed_command;
use crate::command::postfix::apply_packaged;
use crate::command::user::FirstUser;
use crate::command::{dag, postfix};
use crate::enrol::inspection::{check_system, is_local};
use crate::enrol::installation::start_stopped;
use crate::enrol::inviter::{Inviter, Setup, TokenArgs};
use crate::enrol::place::{self, Place};
use crate::enrol::profile::Profile;
use crate::enrol::signer::{MailCertificateArgs, Signer};
use crate::enrol::{self, cluster, newcomer, refused};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::suggestion;
use crate::output::Form;
use crate::repository::{PointArgs, RepositoryArgs, SettingsArgs};
use crate::suggestion::quoted;
use crate::upkeep::shared;
use crate::way::TlsArgs;

/// This file of the state directory says that the cluster comes from a backup.
const RESTORE_MARK: &str = "from-backup";

const LEDGER: &str = "init.state";
/// Holds the CAs until this machine has joined and the cluster is complete.
const AUTHORITIES: &str = "ca";
const AUTHORITY_VALIDITY: Duration = Duration::from_secs(3650 * 86_400);
const NODE: &str = "NAME=IP[@SITE]";

/// The arguments of `dagctl init`.
#[derive(Debug, clap::Args)]
pub struct InitArgs {
    /// The first mail domain, such as example.org
    #[arg(value_parser = enrol::host_name)]
    domain: String,
    /// A server, which holds mail and runs a gateway. Repeat it for every server, including this
    /// machine. The first server's site is the primary site [default: n1=127.0.0.1]
    #[arg(long, value_name = NODE, value_parser = enrol::node, value_delimiter = ',')]
    server: Vec<Machine>,
    /// The witness, a small machine that votes but holds no database copies
    #[arg(long, value_name = NODE, value_parser = enrol::node)]
    witness: Option<Machine>,
    /// Add this first user, whose address must be in DOMAIN, and forward the postmaster's mail to
    /// them. The command prompts for the password, or reads it from the first line of standard input
    #[arg(long, value_name = "ADDRESS", value_parser = crate::items::name)]
    user: Option<String>,
    /// Restore all mail and accounts from the backup that this backup.toml describes, instead of
    /// creating an empty database. Mail is deferred or accepted meanwhile, and never rejected
    #[arg(long, value_name = "FILE", conflicts_with = "user")]
    restore: Option<PathBuf>,
    /// With --restore, use the last restore point before this time [default: the latest]
    #[arg(long, value_name = "TIME", requires = "restore", value_parser = crate::moment::moment)]
    at: Option<jiff::Timestamp>,
    #[command(flatten)]
    mail: MailCertificateArgs,
    /// Name in the provisional certificate that the servers use without --mail-cert [default:
    /// mail.DOMAIN]
    #[arg(long, value_name = "NAME", value_parser = enrol::host_name)]
    hostname: Option<String>,
    /// Configure the Postfix of every server, as `dagctl postfix apply` does
    #[arg(long, conflicts_with = "root")]
    postfix: bool,
    /// Keep the CA keys on every server, so that any of them can replace a lost machine [default:
    /// only on this machine]
    #[arg(long)]
    with_ca: bool,
    /// Also offer POP3, on the ports 110 and 995
    #[arg(long)]
    pop3: bool,
    /// Run no node on this machine, which has this address. It keeps the CA keys and the profile
    #[arg(long, value_name = "IP", value_parser = enrol::address, requires = "server")]
    workstation: Option<IpAddr>,
    /// Name of the DAG
    #[arg(long, default_value = "mail", value_parser = dag_name)]
    name: String,
    /// Timeout profile [default: wan for several sites or a distant
    /// witness, otherwise default]
    #[arg(long, value_name = "PROFILE", value_parser = ["fast", "default", "wan"])]
    timeouts: Option<String>,
    #[command(flatten)]
    tokens: TokenArgs,
    /// When resuming, replace this machine's token even if it has been used. Can be repeated
    #[arg(long, value_name = "NAME")]
    reissue: Vec<String>,
    /// Put all files below this directory, and start the daemons without systemd
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// Add this number to every port, for a test cluster that runs without root
    #[arg(long, value_name = "NUMBER", default_value_t = 0, conflicts_with = "postfix", value_parser = clap::value_parser!(u16).range(..=i64::from(PORT_OFFSET_MAX)))]
    port_offset: u16,
}

fn dag_name(text: &str) -> Result<String, String> {
    is_name(text).then(|| text.into()).ok_or_else(|| "use letters, digits, '-', '_' and '.'".into())
}

impl InitArgs {
    /// The cluster, and this machine.
    fn layout(&self) -> Result<(Layout, Machine)> {
        let mut servers = self.server.clone();
        if servers.is_empty() {
            let address = Ipv4Addr::LOCALHOST.to_string();
            servers.push(Machine { name: "n1".into(), address, ..Machine::default() });
        }
        let sited = servers.iter().filter(|server| !server.site.is_empty()).count();
        let is_mixed = sited > 0 && sited < servers.len();
        let servers = servers.into_iter().map(|server| (server, Kind::Server, "main"));
        let witness = self.witness.clone().map(|witness| (witness, Kind::Witness, "elsewhere"));
        let complete = |((node, kind, site), id): ((Machine, Kind, &str), u64)| Machine {
            id,
            kind: kind.into(),
            site: if node.site.is_empty() { site.into() } else { node.site },
            ..node
        };
        let layout = Layout {
            nodes: servers.chain(witness).zip(1..).map(complete).collect(),
            domain: self.domain.clone(),
            hostname: self.hostname.clone().unwrap_or_else(|| format!("mail.{}", self.domain)),
            port_offset: self.port_offset.into(),
            with_postfix: self.postfix,
            with_ca: self.with_ca,
            has_mail_certificate: self.mail.mail_cert.is_some(),
            with_managesieve: true,
            with_pop3: self.pop3,
        };
        let workstation = self.workstation.map(|address| Machine {
            name: "admin".into(),
            kind: Kind::Operator.into(),
            address: address.to_string(),
            ..Machine::default()
        });
        let mut why = layout.problems(workstation.as_ref());
        why.extend(is_mixed.then(|| "give either every server a site, or none".to_owned()));
        if layout.witness().is_some() && layout.servers().count() == 1 {
            why.push("a witness needs at least two servers; omit it, or add a server".into());
        }
        let names: Vec<&str> = layout.nodes.iter().map(|node| node.name.as_str()).collect();
        for name in self.reissue.iter().filter(|name| layout.node(name).is_none()) {
            why.push(format!("--reissue {name}: {}", suggestion(name, &names, "machines")));
        }
        let domain_of = |user: &str| enrol::host_name(user.rsplit_once('@')?.1).ok();
        if let Some(user) =
            self.user.as_ref().filter(|it| domain_of(it).as_ref() != Some(&self.domain))
        {
            let what = format!("{user} is not an address in {}.", self.domain);
            return Err(Failure::new(Exit::Usage, what).next("correct or omit --user"));
        }
        if !why.is_empty() {
            let failure = Failure::new(Exit::Usage, "These machines cannot form a cluster.");
            return Err(Failure { why, ..failure.next("dagctl help init") });
        }
        let own = workstation.or_else(|| layout.servers().find(|it| is_local(it.ip())).cloned());
        let own = own.filter(|own| is_local(own.ip())).ok_or_else(|| {
            refused(Refusal::WrongMachine, "This machine has none of the given addresses.")
                .why("the command runs on a server or on a workstation, but not on the witness")
                .next("list this machine too, with --server NAME=IP or --workstation IP")
        })?;
        Ok((layout, own))
    }

    /// What is restored.
    fn point(&self) -> Option<PointArgs> {
        let file = SettingsArgs { backup_settings: Some(self.restore.clone()?) };
        Some(PointArgs { repository: RepositoryArgs { file, trust_until: None }, at: self.at })
    }

    /// The invitations of all machines, this one first.
    fn terms(layout: &Layout, own: &Machine) -> Vec<Terms> {
        let others = layout.nodes.iter().filter(|node| *node != own);
        let machines = [own].into_iter().chain(others);
        machines.map(|it| layout.terms(it, Purpose::Founding, it == own)).collect()
    }
}

#[derive(Serialize)]
struct Created {
    domain: String,
    /// Null for a restored cluster, which has the databases of the backup.
    database: Option<&'static str>,
    servers: Vec<String>,
    witness: Option<String>,
    /// Null unless this run has added one.
    user: Option<String>,
    profile: PathBuf,
    ca_keys: PathBuf,
    /// False if an earlier run had finished.
    changed: bool,
    postfix_commands: Vec<String>,
}

/// Executes the command.
pub async fn run(args: &InitArgs, deadline: &Deadline, form: Form) -> Result {
    let (layout, own) = args.layout()?;
    let mut wanted = InitArgs::terms(&layout, &own);
    let place = Place::choose(args.root.as_deref(), own.is_node())?;
    let mail = args.mail.read()?;
    check_system(&place, own.kind(), wanted[0].with_postfix())?;
    let file = place.state(LEDGER);
    if !file.exists() {
        check_new_machine(&place, &wanted[0])?;
    }
    let _lock = place.lock("inviter", "`init` or `invite`")?;
    let ledger: Ledger = place::load(&file)?.unwrap_or_default();
    // The same command for a cluster of an earlier release is still a repetition.
    if ledger.invitations().first().is_some_and(|it| !it.terms.layout.with_managesieve) {
        wanted.iter_mut().for_each(|it| it.layout.with_managesieve = false);
    }
    check_restore(args, &place, ledger.phase())?;
    if ledger.phase() == Phase::Finished {
        return repeat(args, &place, &ledger, &wanted, form);
    }
    let user = args.user.as_deref().map(FirstUser::read).transpose()?;
    if let Some(point) = args.point().filter(|_| ledger.phase() != Phase::Creating) {
        point.open().await?;
    }

    let authorities = place.state(AUTHORITIES);
    make_authorities(&authorities, SystemTime::now() + AUTHORITY_VALIDITY)?;
    let mut signer = Signer::read(&authorities, args.tokens.days)?;
    signer.mail = mail;
    let validity = args.tokens.valid_for;
    let own_terms = wanted[0].clone();
    let setup = Setup { address: own.ip(), wanted, validity, file, signer, admin: None, form };
    let inviter = Inviter::open(setup, ledger, &args.reissue).await?;
    if let Some(token) = inviter.open_token(&own.name).await? {
        newcomer::check(&place, &token)?;
    }
    if layout.servers().count() == 2 && layout.witness().is_none() {
        form.say("Warning: two servers cannot fail over automatically without a --witness.");
    }
    let work = async {
        inviter.await_others(Some(&own.name)).await?;
        let postfix = match inviter.open_token(&own.name).await? {
            Some(token) => {
                newcomer::join(&place, &token, shared::accept, apply_packaged).await?.postfix
            }
            None => {
                start_stopped(&place, &own_terms).await?;
                newcomer::resume(&place, apply_packaged).await?
            }
        };
        inviter.enter(Phase::Creating).await?;
        let created = create(args, &place, &layout, &own, user, deadline, form).await;
        created.map_err(|failure| {
            failure.next(format!("correct the cause, then run: {}", typed_command()))
        })?;
        inviter.enter(Phase::Finished).await?;
        Ok(postfix)
    };
    let postfix = inviter.serve(work).await?;
    report(args, &place, &layout, true, form)?;
    postfix.map_err(|failure| failure.why("the cluster was created nevertheless"))
}

/// Once the creation has started, an empty cluster cannot pass for a restored one, nor an unfinished restore for a new
/// cluster.
fn check_restore(args: &InitArgs, place: &Place, phase: Phase) -> Result {
    let has_started =
        phase == Phase::Finished || (phase == Phase::Creating && place.state("dag.toml").exists());
    let (why, next) = match (args.restore.is_some(), place.state(RESTORE_MARK).exists()) {
        (true, false) if has_started => (
            "an earlier run has created the cluster without `--restore`",
            "to restore instead, see \"Start again\" in docs/enrolment.md",
        ),
        (false, true) if has_started && phase != Phase::Finished => (
            "an earlier run has started to restore a backup, and has not finished",
            "repeat the command with `--restore`",
        ),
        _ => return Ok(()),
    };
    Err(refused(
        Refusal::LayoutFixed,
        "The command differs from the earlier one; nothing was changed.",
    )
    .why(why)
    .next(next))
}

/// Examines this machine with a token of a cluster that no machine can belong to.
fn check_new_machine(place: &Place, own: &Terms) -> Result {
    let mut ledger = Ledger::default();
    let invited = ledger.invite(std::slice::from_ref(own), &[], 0, 0, || [0; 32]);
    invited.expect("an empty ledger accepts any terms");
    newcomer::check(place, &ledger.invitations()[0].token(own.machine.ip(), [0; 32])).map(drop)
}

async fn create(
    args: &InitArgs,
    place: &Place,
    layout: &Layout,
    own: &Machine,
    user: Option<FirstUser>,
    deadline: &Deadline,
    form: Form,
) -> Result {
    form.say("Creating the cluster.");
    // The timeouts are measured once, because a second run must define the same DAG.
    let file = place.state("dag.toml");
    if !file.exists() {
        let mark = place.state(RESTORE_MARK);
        if args.restore.is_some() {
            place::write(&mark, b"", Access::mode(0o600))?;
        } else if mark.exists() {
            fs::remove_file(mark)?;
        }
        let timeouts = match args.timeouts.as_deref() {
            Some("fast") => Timeouts::Fast,
            Some("wan") => Timeouts::Wan,
            Some(_) => Timeouts::Default,
            None => cluster::suitable_timeouts(layout).await,
        };
        let text = toml::to_string(&cluster::definition(&args.name, layout, timeouts));
        place::write(&file, text.map_err(anyhow::Error::from)?.as_bytes(), Access::mode(0o600))?;
    }
    let profile = Profile::read(place.clone())?;
    let profile =
        profile.ok_or_else(|| Failure::new(Exit::Failed, "The saved profile is missing."))?;
    let mut target = profile.target(&TlsArgs::default())?;
    target.way.awaits_new_nodes = true;
    let admin = Admin::within(target, deadline.clone());
    let admin = admin.because("dagctl init".into()).at_least(Duration::from_secs(60));
    let workstation = Some(own).filter(|own| !own.is_node());
    if let Some(point) = args.point() {
        let grant = || cluster::grant(layout.nodes.iter().chain(workstation), &admin);
        // No role is enforced before the first grant, so it does not wait for a restore that may be interrupted.
        let early_grant = async {
            while !admin.get_status().await.is_ok_and(|it| !it.databases.is_empty())
                || grant().await.is_err()
            {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            std::future::pending().await
        };
        let restored = tokio::select! {
            restored = dag::restore::apply(point, &file, admin.way(), form.for_step()) => restored,
            never = early_grant => never,
        };
        if restored.is_ok() || admin.get_status().await.is_ok() {
            grant().await?;
        }
        restored?;
        return cluster::limit_servers(&admin).await;
    }
    dag::create(&file, admin.way(), false, admin.patience(), Form::Quiet).await?;
    cluster::grant(layout.nodes.iter().chain(workstation), &admin).await?;
    cluster::furnish(layout, &admin).await?;
    if args.postfix && !place.has_root() {
        // Postfix defers mail until then. If no server has a Postfix that works, the command reports that instead.
        let mounted = dag_admin::databases::await_mounted(&["spool"], &admin);
        drop(tokio::time::timeout(Duration::from_secs(30), mounted).await);
    }
    match user {
        Some(user) => user.add(&layout.domain, &admin).await,
        None => Ok(()),
    }
}

/// Responds to a run after the one that finished.
fn repeat(args: &InitArgs, place: &Place, ledger: &Ledger, wanted: &[Terms], form: Form) -> Result {
    let own = &wanted[0].machine;
    let is_intact =
        !own.is_node() || fs::read_dir(place.data()).is_ok_and(|mut it| it.next().is_some());
    if ledger.has_terms(wanted) && is_intact {
        return report(args, place, &wanted[0].layout, false, form);
    }
    Err(refused(
        Refusal::LayoutFixed,
        "This machine has already created a cluster; nothing was changed.",
    )
    .why("`dagctl invite` adds a machine, or replaces one that has lost its data")
    .next("to give the cluster up instead, see \"Start again\" in docs/enrolment.md"))
}

fn report(args: &InitArgs, place: &Place, layout: &Layout, changed: bool, form: Form) -> Result {
    // The profile has its own copy of the CAs by now.
    let authorities = place.state(AUTHORITIES);
    if authorities.exists() {
        fs::remove_dir_all(authorities)?;
    }
    let commands = if place.has_root() { String::new() } else { postfix::commands() };
    let created = Created {
        domain: layout.domain.clone(),
        database: args.restore.is_none().then_some(cluster::DATABASE),
        servers: layout.servers().map(|server| server.name.clone()).collect(),
        witness: layout.witness().map(|witness| witness.name.clone()),
        user: args.user.clone().filter(|_| changed),
        profile: place.profile(),
        ca_keys: place.authorities(),
        changed,
        postfix_commands: commands.lines().map(str::to_owned).collect(),
    };
    if form == Form::Json {
        return form.print_line(&created, |_| String::new()).map(drop);
    }
    form.print(&created, |created| describe(created, args, place, layout))
}

fn describe(created: &Created, args: &InitArgs, place: &Place, layout: &Layout) -> String {
    let Created { domain, database, .. } = created;
    let state = if created.changed { "is ready" } else { "already exists; nothing was changed" };
    let witness =
        created.witness.as_ref().map(|name| format!(" Witness: {name}.")).unwrap_or_default();
    let servers = created.servers.join(", ");
    let database = database.map(|name| format!(" Database: {name}.")).unwrap_or_default();
    let keys = created.ca_keys.display();
    let postfix = if place.has_root() {
        "Postfix cannot reach sockets below --root. docs/postfix.md shows how to use TCP instead."
    } else if layout.with_postfix {
        "Each server applies these Postfix settings when it joins:"
    } else {
        "To connect Postfix, run `dagctl postfix apply` on each server, or these commands:"
    };
    let mut parts = vec![
        format!("\n{postfix}\n\n{}", created.postfix_commands.join("\n")).trim_end().to_owned(),
        format!("The cluster for {domain} {state}.\nServers: {servers}.{witness}{database}"),
    ];
    parts.push(if layout.with_ca && created.servers.len() > 1 {
        format!("Every server has the CA keys, in {keys}.")
    } else {
        format!(
            "Only this machine has the CA keys. Back up {keys}:\nwithout them, no machine can be \
             added, replaced or renewed. See docs/enrolment.md."
        )
    });
    if !layout.has_mail_certificate {
        parts.push(format!(
            "Mail clients will warn about the provisional certificate for {}. To install yours:\n  {}",
            layout.hostname,
            place.command("cert install CHAIN KEY")
        ));
    }
    if args.server.is_empty() {
        let command = place.command("invite n1 --renew --address IP");
        parts.push(format!(
            "The node listens only on loopback. Before you add a machine, run: {command}"
        ));
    }
    let add = |address: &str| place.command(&format!("user add {address}"));
    parts.push(match (&created.user, &args.user) {
        _ if args.restore.is_some() && !created.changed => {
            "An earlier run has restored the mail. This one has not read the backup.".to_owned()
        }
        _ if args.restore.is_some() => {
            format!(
                "The mail is restored. To continue the backup: {}",
                place.command("invite NAME --backup --address IP")
            )
        }
        (Some(user), _) => format!("{user} can log in. To add more users: {}", add("ADDRESS")),
        (None, Some(user)) => format!("If {user} has no account yet: {}", add(&quoted(user))),
        (None, None) => format!("Next: {}", add(&format!("ann@{domain}"))),
    });
    parts.join("\n\n")
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::{Cli, Command};

    fn layout(line: &str) -> Result<(Layout, Machine), String> {
        let cli = Cli::try_parse_from(format!("dagctl init {line}").split(' '));
        let Command::Init(args) = cli.map_err(|it| it.to_string())?.command else {
            panic!("{line}")
        };
        args.layout().map_err(|failure| failure.to_string())
    }

    #[test]
    fn the_layouts_are_read_as_people_type_them() {
        let (single, own) = layout("Bücher.Example. --user ann@bücher.example").unwrap();
        assert_eq!((&*single.hostname, &*own.address), ("mail.xn--bcher-kva.example", "127.0.0.1"));
        let line =
            "example.org --server b1=127.0.0.2@beta,a1=127.0.0.3@alpha --witness w=127.0.0.4";
        let (sites, own) = layout(line).unwrap();
        let dag = cluster::definition("mail", &sites, Timeouts::Wan);
        assert_eq!(
            (sites.sites(), &*own.name, dag.problems()),
            (vec!["beta", "alpha"], "b1", vec![])
        );
    }

    #[test]
    fn a_mistake_in_the_arguments_is_named() {
        for (line, expected) in [
            ("ann@example.org", "specify a domain name"),
            ("192.0.2.1", "specify a domain name"),
            ("example.org --server 192.0.2.1", "use NAME=IP"),
            ("example.org --server n1=n1.example.org", "not an IP address"),
            ("example.org --server n1=127.0.0.1@a --server n2=127.0.0.2", "every server a site"),
            ("example.org --witness w=192.0.2.3", "loopback"),
            ("example.org --server n1=203.0.113.77", "WRONG_MACHINE"),
            ("example.org --witness w=127.0.0.3", "at least two servers"),
            ("example.org --user ann", "not an address in example.org"),
            ("example.org --user ann@example.net", "not an address in example.org"),
            ("example.org --reissue n7", "--reissue n7"),
        ] {
            let error = layout(line).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
