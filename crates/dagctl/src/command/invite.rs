//! `dagctl invite`: adds, replaces or renews one machine of a cluster that `dagctl init` has created.

mod terms;

use std::net::IpAddr;
use std::time::Duration;

use certificates::authority::{Issued, names_issuer};
use dag_admin::deadline::Deadline;
use dag_api::admin::v1::{GetStatusResponse, JoinKind, JoinNodeRequest};
use enrolment::layout::{Kind, Machine, Port, Purpose, Terms, is_name};
use enrolment::ledger::Ledger;
use enrolment::refusal::Refusal;
use files::Access;
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{ChangeArgs, typed_command};
use crate::command::join::{describe, kind_name};
use crate::command::node::{members, reconnect};
use crate::command::postfix::apply_packaged;
use crate::enrol::inspection::is_local;
use crate::enrol::installation::TERMS;
use crate::enrol::inviter::{Inviter, Setup, TokenArgs};
use crate::enrol::place::{self, Place};
use crate::enrol::profile::{self, Profile};
use crate::enrol::signer::{MailCertificateArgs, Signer, read_mail_certificate};
use crate::enrol::wire::pin_of;
use crate::enrol::{self, cluster, configuration, newcomer, refused};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::Form;
use crate::target::TargetArgs;
use crate::upkeep::{monitoring, shared};

/// The arguments of `dagctl invite`.
#[derive(Debug, Default, clap::Args)]
#[command(group = clap::ArgGroup::new("purpose").required(true))]
pub struct InviteArgs {
    /// Name of the node, or of the operator
    #[arg(value_parser = name)]
    name: String,
    /// Add a server
    #[arg(long, group = "purpose", requires = "address")]
    server: bool,
    /// Add a witness to a cluster that has none
    #[arg(long, group = "purpose", requires = "address")]
    witness: bool,
    /// Give a person's own machine a profile with the role operator, or renew that profile
    #[arg(long, group = "purpose", requires = "address")]
    operator: bool,
    /// Set up a backup agent, on a machine of its own or on this one
    #[arg(long, group = "purpose", requires = "address")]
    backup: bool,
    /// Set up a console with probes and the status page, and turn on the metrics of all machines.
    /// Each gateway restarts once
    #[arg(long, group = "purpose", requires = "address")]
    console: bool,
    /// Host name under which people open the console [default: its IP address]
    #[arg(long, value_name = "NAME", requires = "console", value_parser = enrol::host_name)]
    hostname: Option<String>,
    /// Its site is added with it.
    #[arg(skip)]
    new_site: bool,
    /// Put an empty machine in the place of a lost node. The old disk can never rejoin
    #[arg(long, group = "purpose")]
    replace: bool,
    /// Give a machine new certificates and keys, even if the old ones have expired
    #[arg(long, group = "purpose")]
    renew: bool,
    /// IP address of the invited machine [default with --replace: the lost node's address]. With
    /// --renew, the only server of a cluster moves there from its loopback address
    #[arg(long, value_name = "IP", value_parser = enrol::address)]
    address: Option<IpAddr>,
    /// Site of the new node [default: the only site, or `elsewhere` for a witness]
    #[arg(long, conflicts_with_all = ["operator", "backup", "console", "replace", "renew"])]
    site: Option<String>,
    /// Also send the CA keys, so that the machine can invite others. Not for a witness
    #[arg(long)]
    with_ca: bool,
    #[command(flatten)]
    mail: MailCertificateArgs,
    /// IP address at which the invited machine reaches this one [default: the address with which
    /// this machine joined]
    #[arg(long, value_name = "IP", value_parser = enrol::address)]
    listen: Option<IpAddr>,
    #[command(flatten)]
    tokens: TokenArgs,
    /// When resuming, replace the token even if it has been used
    #[arg(long)]
    reissue: bool,
}

fn name(text: &str) -> Result<String, String> {
    let name = Some(text.trim()).filter(|name| is_name(name)).map(str::to_owned);
    name.ok_or_else(|| "use at most 48 letters, digits, '-', '_' and '.'".into())
}

#[derive(Serialize)]
struct Invited {
    name: String,
    kind: &'static str,
    address: String,
}

impl InviteArgs {
    /// The invitation of a server for `dagctl site add`.
    pub fn of_new_site(server: &Machine, tokens: &TokenArgs) -> Self {
        let (name, address, site) =
            (server.name.clone(), Some(server.ip()), Some(server.site.clone()));
        Self {
            name,
            address,
            site,
            server: true,
            new_site: true,
            tokens: tokens.clone(),
            ..Self::default()
        }
    }

    /// What is invited, unless that is a node.
    fn other_kind(&self) -> Option<Kind> {
        let kinds = [
            (self.operator, Kind::Operator),
            (self.backup, Kind::Backup),
            (self.console, Kind::Console),
        ];
        kinds.into_iter().find_map(|(is_chosen, kind)| is_chosen.then_some(kind))
    }

    fn purpose(&self) -> Purpose {
        if self.renew {
            Purpose::Renewal
        } else if self.replace {
            Purpose::Replacement
        } else {
            Purpose::Addition
        }
    }

    /// Whether the cluster has to admit a node afterwards.
    fn changes_members(&self) -> bool {
        !self.renew && self.other_kind().is_none()
    }

    fn invalid(&self) -> Failure {
        Failure::new(Exit::Usage, format!("Cannot invite {}; nothing was changed.", self.name))
    }
}

/// Executes the command.
pub async fn run(
    args: &InviteArgs,
    target: &TargetArgs,
    deadline: &Deadline,
    form: Form,
) -> Result {
    let (place, mut saved) = find_profile(target)?;
    let mut signer = read_signer(&place, args.tokens.days)?;
    let admin = Admin::within(target.resolve()?, deadline.clone()).because("dagctl invite".into());
    let _lock = place.lock("inviter", "`init` or `invite`")?;
    let address =
        args.listen.or(args.address.filter(|_| args.renew)).unwrap_or_else(|| saved.machine.ip());
    if !is_local(address) || address.is_unspecified() {
        let failure =
            args.invalid().why(format!("this machine does not have the address {address}"));
        return Err(failure.next("specify its present address with --listen IP"));
    }
    if !saved.machine.is_node() {
        saved.machine.address = address.to_string();
    }

    // A node that is set up may be half a member, so its terms are not derived again.
    let file = place.state(&format!("invite-{}.state", args.name.to_ascii_lowercase()));
    let ledger: Ledger = place::load(&file)?.unwrap_or_default();
    let confirmed = ledger.invitations().first().filter(|it| it.is_confirmed());
    let resumed = confirmed.map(|it| it.terms.clone()).filter(|terms| {
        let is_same = args.address.is_none_or(|address| address == terms.machine.ip());
        args.changes_members()
            && terms.machine.is_node()
            && terms.purpose() == args.purpose()
            && is_same
    });
    let is_reissued = args.reissue || (confirmed.is_some() && resumed.is_none());
    if args.new_site
        && resumed.is_none()
        && Names::of(&admin.get_status().await?).has_name(&args.name)
    {
        return Ok(());
    }
    let mut terms = match resumed {
        Some(terms) => terms,
        None => args.terms(&saved, &admin, form).await?,
    };
    if args.console {
        form.say("Opening the gateways and the metrics to the console.");
        signer.probe_password = monitoring::admit(&place, terms.machine.ip(), &admin).await?;
        let presented = configuration::mail_files(&place)?
            .and_then(|it| shared::leaf(&std::fs::read(it.certificate).ok()?));
        if let Some(host) = presented
            .filter(|it| !it.covers(&terms.layout.hostname))
            .and_then(|it| it.hosts.into_iter().next())
        {
            terms.layout.hostname = host.replace('*', "mail");
        }
    }
    let machine = &terms.machine;
    if address.is_loopback() && !machine.ip().is_loopback() {
        return Err(args.invalid().why(format!("{} cannot reach {address}", machine.address)));
    }
    if machine.kind() == Kind::Server && !args.renew {
        signer.shared_files = monitoring::encoded_files(&place)?;
    }
    signer.mail = match args.mail.read()? {
        None if machine.kind() == Kind::Server && !args.renew => own_mail(&place, &saved, &signer)?,
        given => given,
    };
    if signer.mail.is_none() && machine.kind() == Kind::Server && !args.renew {
        form.say(
            "Without --mail-cert, the server gets a provisional certificate for mail clients.",
        );
    }

    let setup = Setup {
        address,
        wanted: vec![terms.clone()],
        validity: args.tokens.valid_for,
        file: file.clone(),
        signer,
        admin: (!args.renew).then(|| admin.clone()),
        form,
    };
    let reissue = Vec::from_iter(is_reissued.then(|| machine.name.clone()));
    let inviter = Inviter::open(setup, ledger, &reissue).await?;
    let is_beside = (args.backup || args.console)
        && saved.machine.is_node()
        && machine.ip() == saved.machine.ip();
    let is_own = is_beside
        || terms.moves
        || (machine.name == saved.machine.name && machine.ip() == saved.machine.ip());
    let work = async {
        let mut postfix = Ok(());
        if !is_own {
            inviter.await_others(None).await?;
        } else if let Some(token) = inviter.open_token(&machine.name).await? {
            postfix = newcomer::join(&place, &token, shared::accept, apply_packaged).await?.postfix;
        } else {
            postfix = newcomer::resume(&place, apply_packaged).await?;
        }
        if terms.moves {
            // Other nodes would reject a member at an address that no operator has recorded.
            let moved = Admin::within(target.resolve()?, deadline.clone());
            moved.get_status().await?;
            reconnect::reconnect(false, &moved, Form::Quiet).await?;
        }
        if args.changes_members() {
            let patient = admin.at_least(Duration::from_secs(120));
            let added = add_node(&terms, args.new_site, &patient, form.for_step()).await;
            added.map_err(|it| {
                it.next(format!("correct the cause, then run: {}", typed_command()))
            })?;
            remember_nodes(&place, saved.clone(), &admin).await?;
        }
        Ok(postfix)
    };
    let postfix = inviter.serve(work).await?;
    place::forget(&file)?;
    let invited = Invited {
        name: machine.name.clone(),
        kind: kind_name(machine.kind()),
        address: machine.address.clone(),
    };
    form.print_line(&invited, |invited| headline(invited, terms.purpose()))?;
    if is_beside {
        form.say(describe(&terms, &place));
    }
    if args.server && !args.new_site {
        form.say(format!("Next: dagctl copy add {}@{}", cluster::DATABASE, machine.name));
    }
    if args.replace {
        form.say(
            "The old machine's certificates remain valid until they expire, so erase its disk \
             once the DAG is healthy and no mail is missing. If someone else may have it, see \"A machine was stolen\" in docs/enrolment.md.",
        );
    }
    postfix
}

fn headline(invited: &Invited, purpose: Purpose) -> String {
    let Invited { name, kind, address } = invited;
    match purpose {
        Purpose::Renewal => format!("{name} has new certificates."),
        Purpose::Replacement => format!("The machine at {address} has replaced {name}."),
        Purpose::Founding | Purpose::Addition => format!("{name} has joined as {kind}."),
    }
}

/// Checks that these servers could be invited from this machine.
pub fn check_servers(
    servers: &[Machine],
    target: &TargetArgs,
    status: &GetStatusResponse,
) -> Result {
    let by_hand = |it: Failure| {
        it.why("without `dagctl init`, use `dagctl dag timeouts wan` and `dagctl node join --new-site`")
    };
    let (place, Terms { mut layout, .. }) = find_profile(target).map_err(by_hand)?;
    read_signer(&place, Duration::ZERO)?;
    layout.nodes = cluster::nodes(status, layout.offset());
    layout.nodes.retain(|node| {
        servers.iter().all(|it| (&it.name, &it.address) != (&node.name, &node.address))
    });
    layout
        .nodes
        .extend(servers.iter().map(|it| Machine { kind: Kind::Server.into(), ..it.clone() }));
    let why = layout.problems(None);
    if why.is_empty() { Ok(()) } else { Err(Failure { why, ..Failure::new(Exit::Usage, "") }) }
}

/// The place of the saved profile, and what this machine was told when it joined.
fn find_profile(target: &TargetArgs) -> Result<(Place, Terms)> {
    let missing = || {
        refused(Refusal::AuthorityMissing, "This machine has no profile from `init` or `join`.")
            .next("use the machine that created the cluster; for a cluster that was set up by hand, see docs/tls.md")
    };
    let place = Profile::find(target.cluster.as_deref())?
        .map(|it| it.place)
        .filter(|it| *it != it.of_agent())
        .ok_or_else(missing)?;
    let saved = place::load(&place.profile().join(TERMS))?.ok_or_else(missing)?;
    Ok((place, saved))
}

fn read_signer(place: &Place, days: Duration) -> Result<Signer> {
    let directory = place.authorities();
    let missing = |why: &str| {
        refused(Refusal::AuthorityMissing, "This machine does not have the CA keys of its cluster.")
            .why(format!("{} {why}", directory.display()))
            .next("use the machine that created the cluster, or restore that directory from its backup")
    };
    if !directory.join("authority.key").exists() {
        return Err(missing("has no authority.key"));
    }
    let signer = Signer::read(&directory, days)?;
    let trusted = place::read(&place.profile().join("authority.pem"))?.unwrap_or_default();
    let own = pin_of(signer.authority.pem())?;
    let trusted = certificates::pem::chain(&trusted).unwrap_or_default();
    if !trusted.iter().any(|certificate| enrolment::token::pin(certificate) == own) {
        return Err(missing("belongs to another cluster"));
    }
    Ok(signer)
}

/// The certificate that this machine's gateway presents now, unless that is provisional.
fn own_mail(place: &Place, saved: &Terms, signer: &Signer) -> Result<Option<Issued>> {
    let Some(tls) = configuration::mail_files(place)? else {
        if !saved.layout.has_mail_certificate {
            return Ok(None);
        }
        return Err(Failure::new(
            Exit::Usage,
            "The server needs the certificate for mail clients.",
        )
        .why("this machine has no gateway from which to take it")
        .next("add --mail-cert FILE --mail-key FILE"));
    };
    let chain = place::read(&tls.certificate)?.unwrap_or_default();
    if names_issuer(&String::from_utf8_lossy(&chain), signer.clients_authority.pem()) {
        return Ok(None);
    }
    read_mail_certificate(&tls.certificate, &tls.key).map(Some)
}

/// Updates the nodes in this machine's profile, unless its owner has edited the file.
async fn remember_nodes(place: &Place, mut saved: Terms, admin: &Admin) -> Result {
    let file = place.profile().join(profile::FILE);
    let is_unedited = place::read(&file)? == Some(Profile::text(&saved.layout).into_bytes());
    saved.layout.nodes = cluster::nodes(&admin.get_status().await?, saved.layout.offset());
    if is_unedited {
        place::write(&file, Profile::text(&saved.layout).as_bytes(), Access::mode(0o600))?;
    }
    place::store(&place.profile().join(TERMS), &saved)
}

/// Makes a node that has been set up a member, and waits until it has its copies.
async fn add_node(terms: &Terms, new_site: bool, admin: &Admin, form: Form) -> Result {
    let Terms { machine, layout, .. } = terms;
    let admin_address = layout.address(machine, Port::Admin).to_string();
    let request =
        JoinNodeRequest { node_id: machine.id, admin_address, ..JoinNodeRequest::default() };
    let how = ChangeArgs { plan: false, reason: admin.way().reason.clone() };
    if terms.purpose() == Purpose::Replacement {
        let request = JoinNodeRequest { kind: JoinKind::Replace.into(), ..request };
        let words = (machine.name.as_str(), "be replaced", "has its copies again");
        return members::carry(request, how, words, admin, form).await;
    }
    let status = admin.get_status().await?;
    let request = JoinNodeRequest {
        kind: JoinKind::New.into(),
        name: machine.name.clone(),
        site: machine.site.clone(),
        witness: machine.kind() == Kind::Witness,
        new_site,
        ..request
    };
    members::carry(request, how, (&machine.name, "join", "now a member"), admin, form).await?;
    // Limits that an operator has removed from a larger cluster stay removed.
    let others = status.nodes.iter().filter(|node| !node.witness).count();
    if others == 2 || status.nodes.iter().any(|node| node.maximum_active > 0) {
        cluster::limit_servers(admin).await?;
    }
    Ok(())
}
