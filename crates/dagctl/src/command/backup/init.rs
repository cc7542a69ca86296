//! `dagctl backup init`: the repository, its key and the configuration file.
//!
//! The repository's `config` is written last, so a repository never exists without a key and its spare copy. Every
//! step accepts what an interrupted run has left.

mod copy;
mod files;
mod storage;

use std::path::{Path, PathBuf, absolute};

use backup::{Config, Problem, Repository, Settings, Tls};
use backup_restore::repository::cannot_use;
use backup_target::{CONFIG, ErrorKind, Location};
use dag_admin::identity::who_am_i;
use dag_types::DagId;
use enrolment::layout::{Port, Terms};
use serde::Serialize;

use super::lock::Lock;
use crate::admin::Admin;
use crate::enrol::installation::TERMS;
use crate::enrol::place::{self, Place};
use crate::enrol::profile::Profile;
use crate::enrol::services::Service;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::repository::SettingsArgs;
use crate::suggestion::quoted;
use crate::target::TargetArgs;
use crate::way::TlsArgs;

/// The metrics address of an installed agent.
const METRICS: ([u8; 4], u16) = ([127, 0, 0, 1], 7406);

/// What is created where.
#[derive(Debug, clap::Args)]
pub struct InitArgs {
    /// An empty directory, or s3://BUCKET with an optional /PREFIX
    location: String,
    /// File for the secret key. If the file exists, its key is used [default: backup/backup.key
    /// beside the configuration file]
    #[arg(long, value_name = "FILE", visible_alias = "key")]
    key_out: Option<PathBuf>,
    /// File for a spare copy of the key, for example on a removable drive. Without this option, the
    /// command asks you to paste the key from your own copy
    #[arg(long, value_name = "FILE")]
    spare_key: Option<PathBuf>,
    /// How long every restore point is retained [default: 30d]
    #[arg(long, value_name = "TIME")]
    keep: Option<units::Span>,
    /// Time between two full backups of a mailbox [default: 30d]
    #[arg(long, value_name = "TIME")]
    cycle: Option<units::Span>,
    /// URL of the S3 server, for example https://s3.example.org
    #[arg(long, value_name = "URL")]
    #[allow(rustdoc::bare_urls, reason = "the text is shown as help")]
    endpoint: Option<String>,
    /// File with the agent's access_key_id and secret_access_key for S3
    #[arg(long, value_name = "FILE")]
    credentials: Option<PathBuf>,
    /// S3 region [default: the one in the endpoint's host name, or us-east-1]
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// CA certificates (PEM) used to verify the S3 server [default: the system's]
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// HTTP proxy through which the S3 server is reached, for example http://proxy.example.org:3128
    #[arg(long, value_name = "URL")]
    #[allow(rustdoc::bare_urls, reason = "the text is shown as help")]
    proxy: Option<String>,
    /// Put the bucket's name in the host name instead of the path
    #[arg(long)]
    virtual_host: bool,
    /// Use these S3 credentials once to create the bucket and set its default retention. Every new
    /// object in the bucket then cannot be deleted by anyone for keep + cycle + 5 days
    #[arg(long, value_name = "FILE", requires = "endpoint")]
    setup_credentials: Option<PathBuf>,
    /// Fill the repository with a copy of the one in this configuration file, whose key it gets.
    /// Run the command again to resume, or to add what is new
    #[arg(long, value_name = "FILE", conflicts_with = "spare_key")]
    copy_of: Option<PathBuf>,
    #[command(flatten)]
    file: SettingsArgs,
}

/// What the command has done.
#[derive(Debug, Serialize)]
struct Outcome {
    location: String,
    repository_id: String,
    /// False if the repository existed.
    created: bool,
    #[serde(flatten)]
    lock: Lock,
    key: PathBuf,
    public_key: String,
    settings: PathBuf,
    warnings: Vec<String>,
    next: String,
}

/// Executes the command. `admin` is the DAG that the configuration file will refer to.
pub async fn run(
    args: &InitArgs,
    admin: &Result<Admin>,
    target: &TargetArgs,
    form: Form,
) -> Result {
    let invited = Invited::find(args, target)?;
    let (admin, tls) = invited.as_ref().map_or((admin, &target.tls), |it| (&it.admin, &it.tls));
    // No DAG has to be known, but a mistake in the options that select one is an error.
    let admin = match admin {
        Err(failure) if failure.exit != Exit::Unreachable => return Err(failure.clone()),
        admin => admin.as_ref().ok(),
    };
    let path = absolute(args.file.path())?;
    let original = args.copy_of.as_deref().map(absolute).transpose()?;
    let original = original.as_deref().map(Settings::read).transpose();
    let original = original.map_err(cannot_use("open the original"))?;
    let mut wanted = args.settings(&path, original.as_ref())?;
    wanted.metrics = invited.as_ref().map(|it| it.metrics).or(wanted.metrics);
    let written = path.try_exists()?.then(|| args.written_settings(&path, &wanted)).transpose()?;
    let mut settings = written.clone().unwrap_or(wanted);
    let location = settings.repository.location.to_string();
    let failed = || cannot_use(format!("create a repository at {location}"));
    let target = settings.repository.open().map_err(cannot_use(format!("use {location}")))?;
    let spare = args.spare_key.as_deref().map(absolute).transpose()?;
    files::check_places(&settings, &path, spare.as_deref())?;

    let original = match original {
        Some(original) => Some(copy::open_original(original, &settings).await?),
        None => None,
    };

    let mut warnings = Vec::new();
    let setup = args.setup_credentials.as_deref();
    let mut found = backup_target::find(&*target, CONFIG).await;
    // A bucket policy can grant the agent its permissions only after the bucket has been created.
    if let Some(credentials) = setup
        && matches!(settings.repository.location, Location::S3 { .. })
        && found.as_ref().is_err_and(|error| error.kind == ErrorKind::Denied)
    {
        storage::set_up(&settings, credentials).await?;
        form.say(format!("The bucket of {location} is set up."));
        found = backup_target::find(&*target, CONFIG).await;
    }
    let mut exists = match found {
        Ok(found) => found.is_some(),
        Err(error) if storage::can_create(&settings, setup.is_some(), &error) => false,
        Err(error) => return Err(storage::explain(&settings, error)),
    };
    if exists && spare.is_some() {
        let removed = attach(&settings).await?.remove_corrupt_config().await;
        exists = !removed.map_err(failed())?;
    }
    if let Some(original) = original.as_ref().filter(|_| !exists) {
        storage::check_empty(&settings, &*target).await?;
        let lock = storage::prepare(&settings, setup, form).await?;
        warnings.extend(lock.warnings(&settings));
        if args.file.is_installed() {
            warnings.extend(files::give_to_agent(&settings));
        }
        original.start_copy(target.clone(), lock.lock_seconds).await.map_err(failed())?;
    }
    let (repository, lock) = if exists || original.is_some() {
        let repository = attach(&settings).await?;
        let lock = Lock::recorded(&repository).await;
        let problems = repository.problems(0).into_iter();
        warnings.extend(
            problems.filter(|it| matches!(it, Problem::Config(_))).map(|it| it.to_string()),
        );
        if let Some(original) = &original {
            warnings.extend(copy::fill(original, &settings, form).await?);
        }
        // After a disaster, the nodes that `dagctl` knows may be empty or gone.
        if written.is_none() {
            warnings.extend(connect(&mut settings, admin, tls).await.map_or_else(
                |_| vec!["The DAG is unreachable; set `nodes` before you start the agent.".into()],
                |found| found.warnings,
            ));
            files::write_settings(&settings, &path)?;
        }
        (repository, lock)
    } else {
        files::check_spare(&settings.key, spare.as_deref())?;
        let mut connected = settings.clone();
        let dag = connect(&mut connected, admin, tls).await?;
        // A repository that has lost its `config` gets a new one with the id that its segments have.
        let former = settings.open(None).await.ok();
        if former.is_none() {
            storage::check_empty(&settings, &*target).await?;
        }
        let lock = storage::prepare(&settings, setup, form).await?;
        warnings.extend(lock.warnings(&settings));
        let key = files::key(&settings.key)?;
        files::read_back(&key, &settings.key, spare.as_deref())?;
        if written.is_none() {
            warnings.extend(dag.warnings);
            files::write_settings(&connected, &path)?;
        }
        if args.file.is_installed() {
            warnings.extend(files::give_to_agent(&settings));
        }
        let created = target.now().await.map_err(cannot_use(format!("use {location}")))?;
        let (locked, lock_seconds) = (lock.locked, lock.lock_seconds);
        let mut config = Config { dag: dag.id, locked, lock_seconds, ..Config::new(created) };
        if let Some(former) = former {
            config.id = former.config().id.clone();
            config.dag = former.dag().await.map_err(failed())?;
            warnings.push("The repository had lost its object `config`, and has a new one.".into());
        }
        let repository = Repository::create(target, key, config).await.map_err(failed())?;
        // The results of earlier tests may have outlasted a lost `config`.
        repository.record_lock(lock_seconds).await.map_err(failed())?;
        (repository, lock)
    };

    let file = quoted(&path.display().to_string());
    let agent = invited.as_ref().filter(|_| original.is_none());
    if let Some(Invited { place, metrics, .. }) = agent {
        Service::Backup.restart(place, Some(*metrics)).await?;
    }
    let next = match (exists || agent.is_some(), args.file.is_installed()) {
        _ if original.is_some() => format!("dagctl backup verify --backup-settings {file}"),
        (true, true) => "dagctl backup status".to_owned(),
        (true, false) => format!("dagctl backup status --backup-settings {file}"),
        (false, true) => "holdfast-backup --check && systemctl enable --now holdfast-backup".into(),
        (false, false) => format!("holdfast-backup --config {file}"),
    };
    let outcome = Outcome {
        location,
        repository_id: repository.config().id.clone(),
        created: !exists,
        lock,
        public_key: files::key(&settings.key)?.public(),
        key: settings.key,
        settings: path,
        warnings,
        next,
    };
    form.print(&outcome, Outcome::page)
}

/// The agent that `dagctl invite --backup` has prepared on this machine.
struct Invited {
    place: Place,
    admin: Result<Admin>,
    tls: TlsArgs,
    metrics: std::net::SocketAddr,
}

impl Invited {
    /// None if the options name other nodes, another certificate or another configuration file.
    fn find(args: &InitArgs, target: &TargetArgs) -> Result<Option<Self>> {
        let place = target.cluster.as_deref().map_or(Ok(Place::system()), Place::below)?.of_agent();
        let is_meant = target.nodes.is_empty()
            && target.tls.tls_certificate.is_none()
            && absolute(args.file.path())? == Service::Backup.settings(&place);
        let Some(profile) = is_meant.then(|| Profile::read(place.clone())).transpose()?.flatten()
        else {
            return Ok(None);
        };
        let Terms { machine, layout, .. } =
            place::load(&place.profile().join(TERMS))?.unwrap_or_default();
        let tls = profile.complete(&TlsArgs::default());
        let admin = profile.target(&tls).map(|it| Admin::new(it, None));
        Ok(Some(Self { place, admin, tls, metrics: layout.address(&machine, Port::BackupMetrics) }))
    }
}

impl InitArgs {
    /// The settings that the options describe, with absolute paths.
    fn settings(&self, path: &Path, original: Option<&Settings>) -> Result<Settings> {
        let usage = |why| Failure::new(Exit::Usage, "Cannot create the repository.").why(why);
        // The location is parsed here, because the parser of the command line would quote a password in it.
        let location = match self.location.parse().map_err(usage)? {
            Location::Directory(path) => Location::Directory(absolute(path)?),
            bucket => bucket,
        };
        let file = |path: &Option<PathBuf>| path.as_deref().map(absolute).transpose();
        let repository = backup_target::Settings {
            location,
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            credentials: file(&self.credentials)?,
            ca: file(&self.ca)?,
            proxy: self.proxy.clone(),
            virtual_host: self.virtual_host,
        };
        let mut settings = Settings::new(
            repository,
            absolute(
                self.key_out.clone().unwrap_or_else(|| path.with_file_name("backup/backup.key")),
            )?,
        );
        if let Some(original) = original {
            let Settings { key, mirror, repository, .. } = settings;
            settings = Settings { key, mirror, repository, ..original.clone() };
        }
        settings.keep = self.keep.map_or(settings.keep, |span| span.0);
        settings.cycle = self.cycle.map_or(settings.cycle, |span| span.0);
        match self.file.is_installed() {
            true => settings.metrics = Some(METRICS.into()),
            false => settings.mirror = path.with_extension("mirror"),
        }
        settings.check().map_err(usage)?;
        Ok(settings)
    }

    /// Reads the configuration file that exists. It is never rewritten, so it must agree with the options.
    fn written_settings(&self, path: &Path, wanted: &Settings) -> Result<Settings> {
        let written = Settings::read(path).map_err(cannot_use("create the repository"))?;
        let (old, new) = (&written.repository, &wanted.repository);
        let differences = [
            ("location", old.location != new.location),
            ("key", written.key != wanted.key),
            ("keep", self.keep.is_some() && written.keep != wanted.keep),
            ("cycle", self.cycle.is_some() && written.cycle != wanted.cycle),
            ("endpoint", new.endpoint.is_some() && old.endpoint != new.endpoint),
            ("region", new.region.is_some() && old.region != new.region),
            ("credentials", new.credentials.is_some() && old.credentials != new.credentials),
            ("ca", new.ca.is_some() && old.ca != new.ca),
            ("proxy", new.proxy.is_some() && old.proxy != new.proxy),
            ("virtual_host", new.virtual_host && !old.virtual_host),
        ];
        match differences.into_iter().find(|(_, differs)| *differs) {
            None => Ok(written),
            Some((name, _)) => Err(refusal(format!(
                "{} exists and has another `{name}`; edit that file, or choose another with \
                 --backup-settings",
                path.display()
            ))),
        }
    }
}

fn refusal(why: impl ToString) -> Failure {
    Failure::new(Exit::Failed, "Cannot create the repository.").why(why)
}

/// Opens a repository that exists, without writing to it.
async fn attach(settings: &Settings) -> Result<Repository> {
    let location = &settings.repository.location;
    if !settings.key.try_exists()? {
        return Err(refusal(format!(
            "{location} already holds a repository; give its key file with --key, or choose \
             another location"
        )));
    }
    settings.open(None).await.map_err(cannot_use(format!("use the repository at {location}")))
}

/// What was learned from the DAG.
#[derive(Default)]
struct Dag {
    id: Option<DagId>,
    warnings: Vec<String>,
}

/// Enters the nodes and the agent's certificate in the settings.
async fn connect(settings: &mut Settings, admin: Option<&Admin>, tls: &TlsArgs) -> Result<Dag> {
    let Some(admin) = admin else {
        let warning =
            "No DAG is known; set `nodes` in the configuration file before you start the agent.";
        let warnings = Vec::from_iter(settings.nodes.is_empty().then(|| warning.into()));
        return Ok(Dag { id: None, warnings });
    };
    let status = admin.get_status().await?;
    let reported = status.nodes.iter().filter(|it| !it.witness).map(|it| it.admin_address.clone());
    for address in admin.nodes().iter().map(|it| it.admin.to_string()).chain(reported) {
        if !address.is_empty() && !settings.nodes.contains(&address) {
            settings.nodes.push(address);
        }
    }
    let mut dag = Dag { id: DagId::from_slice(&status.dag_id), ..Dag::default() };
    let caller = who_am_i(admin).await?;
    if caller.certificate_end_ms == 0 {
        return Ok(dag);
    }
    // An operator's certificate on the agent's machine would let one intruder destroy the DAG and stop its backup.
    match (&tls.tls_authority, &tls.tls_certificate, &tls.tls_key) {
        (Some(authority), Some(certificate), Some(key)) if caller.roles == ["backup"] => {
            let (authority, certificate) = (absolute(authority)?, absolute(certificate)?);
            settings.tls = Some(Tls { authority, certificate, key: absolute(key)? });
        }
        _ => dag.warnings.push(
            "The agent needs a certificate that has only the role `backup`. Issue one with \
             `dagctl cert backup NAME`, and enter it under [tls] in the configuration file."
                .into(),
        ),
    }
    Ok(dag)
}

impl Outcome {
    fn page(&self) -> String {
        let mut lines = vec![match self.created {
            true => format!("Created the backup repository {}.", self.location),
            false => {
                format!("The backup repository {} exists, and the key opens it.", self.location)
            }
        }];
        lines.push(self.lock.line());
        lines.push(format!("Key:            {} ({})", self.key.display(), self.public_key));
        lines.push(format!("Configuration:  {}", self.settings.display()));
        lines.extend(self.lock.policy_text());
        lines.extend(self.warnings.iter().map(|warning| format!("Warning: {warning}")));
        lines.push(format!("Next: {}", self.next));
        lines.join("\n")
    }
}
