//! `dagctl sieve`: the scripts of a mailbox or of the operator, and what they would do with a message.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use dag_admin::connect::{cannot, connect};
use dag_admin::plan::Plan;
use dag_admin::trace::describe;
use dag_client::Client;
use dag_client::v1::{self as api, ScriptChange};
use serde::Serialize;
use serde_json::json;

use crate::admin::Admin;
use crate::change::{ChangeArgs, show_plan};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::items::name;
use crate::output::{Form, print_message, table};

/// In the place of an address.
const OPERATOR: &str = "operator";
const BYTES_MAX: u64 = mailbox::limits::SCRIPT_BYTES.max;

/// What can be done with scripts.
#[derive(Debug, clap::Subcommand)]
pub enum SieveCommand {
    /// List the scripts
    List {
        /// Address of the mailbox, or `operator` for the operator's scripts
        #[arg(value_parser = name)]
        owner: String,
    },
    /// Print a script
    Get(ScriptArgs),
    /// Check a script, and add or replace it
    ///
    /// The operator's scripts `before` and `after` run around every user's script. Any script can include the
    /// operator's other ones with `include :global`.
    Put {
        #[command(flatten)]
        script: ScriptArgs,
        /// File with the script, or - for standard input
        file: PathBuf,
        /// Also make it the mailbox's active script
        #[arg(long)]
        activate: bool,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Make a script the one that filters a mailbox's mail
    Activate {
        #[command(flatten)]
        script: ScriptArgs,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Let no script of its own filter a mailbox's mail
    Deactivate {
        /// Address of the mailbox
        #[arg(value_parser = name)]
        address: String,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Remove a script. A mailbox's active script must be deactivated first
    Remove {
        #[command(flatten)]
        script: ScriptArgs,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Show what a delivery would do with a message, and by which lines. Nothing is stored or sent
    Test(TestArgs),
}

/// One script.
#[derive(Debug, clap::Args)]
pub struct ScriptArgs {
    /// Address of the mailbox, or `operator` for the operator's scripts
    #[arg(value_parser = name)]
    owner: String,
    /// Name of the script
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
}

/// A delivery that is only tried.
#[derive(Debug, clap::Args)]
pub struct TestArgs {
    /// Address of the mailbox
    #[arg(value_parser = name)]
    address: String,
    /// File with the message, of at most 1 MiB, or - for standard input
    message: PathBuf,
    /// Try this file instead of the mailbox's active script
    #[arg(long, value_name = "FILE")]
    script: Option<PathBuf>,
    /// Envelope sender [default: the message's Return-Path or From]
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Envelope recipient, such as an address with a detail [default: the address of the mailbox]
    #[arg(long, value_name = "ADDRESS")]
    to: Option<String>,
    /// Treat the message as one that the spam filter has marked
    #[arg(long)]
    spam: bool,
    /// The gateway's imap.separator
    #[arg(long, default_value = "/")]
    separator: String,
    /// The gateway's imap.prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
}

#[derive(Serialize)]
struct ScriptLine {
    name: String,
    size: u64,
    active: bool,
}

/// Executes a command.
pub async fn run(command: SieveCommand, admin: &Admin, form: Form) -> Result {
    let request = |change: ScriptChange, name| api::ChangeScriptRequest {
        change: change.into(),
        name,
        ..Default::default()
    };
    let (owner, request, how) = match command {
        SieveCommand::List { owner } => {
            let line =
                |it: api::Script| ScriptLine { name: it.name, size: it.size, active: it.active };
            let lines = Vec::from_iter(
                list(&connect(admin).await?, &owner, "").await?.into_iter().map(line),
            );
            let row = |it: &ScriptLine| {
                [it.name.clone(), it.size.to_string(), if it.active { "yes" } else { "no" }.into()]
            };
            return form
                .print(&lines, |lines| table(["NAME", "BYTES", "ACTIVE"], lines.iter().map(row)));
        }
        SieveCommand::Get(ScriptArgs { owner, name }) => {
            let script =
                list(&connect(admin).await?, &owner, &name).await?.pop().unwrap_or_default();
            return match form {
                Form::Json => form.print(
                    &json!({"name": name, "active": script.active, "text": script.text}),
                    |_| String::new(),
                ),
                _ => print_message(script.text.as_bytes()),
            };
        }
        SieveCommand::Test(args) => return test(args, admin, form).await,
        SieveCommand::Put { script, file, activate, how } => {
            let text = read_script(&file)?;
            (
                script.owner,
                api::ChangeScriptRequest {
                    text,
                    activate,
                    ..request(ScriptChange::Save, script.name)
                },
                how,
            )
        }
        SieveCommand::Activate { script, how } => {
            (script.owner, request(ScriptChange::Activate, script.name), how)
        }
        SieveCommand::Deactivate { address, how } => {
            (address, request(ScriptChange::Activate, String::new()), how)
        }
        SieveCommand::Remove { script, how } => {
            (script.owner, request(ScriptChange::Remove, script.name), how)
        }
    };
    change(&owner, request, how, admin, form).await
}

async fn list(client: &Client, owner: &str, name: &str) -> Result<Vec<api::Script>> {
    let name = name.to_owned();
    let scripts = match owner {
        OPERATOR => client
            .list_operator_scripts(api::ListOperatorScriptsRequest { name })
            .await
            .map(|it| it.scripts),
        _ => client
            .list_scripts(owner, api::ListScriptsRequest { name, ..Default::default() })
            .await
            .map(|it| it.scripts),
    };
    scripts.map_err(cannot(format!("read the scripts of {owner}")))
}

async fn change(
    owner: &str,
    request: api::ChangeScriptRequest,
    how: ChangeArgs,
    admin: &Admin,
    form: Form,
) -> Result {
    let (name, kind) = (request.name.clone(), request.change());
    if owner == OPERATOR && (kind == ScriptChange::Activate || request.activate) {
        let failure = Failure::new(Exit::Usage, "The operator's scripts are not activated.");
        return Err(failure.why("those with the names `before` and `after` run for every mailbox"));
    }
    let (object, done) = match kind {
        ScriptChange::Activate if name.is_empty() => {
            (format!("The active script of {owner}"), "deactivated")
        }
        ScriptChange::Activate => (format!("The script \"{name}\" of {owner}"), "activated"),
        ScriptChange::Remove => (format!("The script \"{name}\" of {owner}"), "removed"),
        _ => (
            format!("The script \"{name}\" of {owner}"),
            if request.activate { "saved and activated" } else { "saved" },
        ),
    };
    let client = connect(&admin.clone().because(how.reason)).await?;
    // The node takes the removal of an operator's script that does not exist for a repetition.
    if owner == OPERATOR && kind == ScriptChange::Remove {
        list(&client, owner, &name).await?;
    }
    let dry_run = how.plan;
    let result = if owner == OPERATOR {
        let (name, text) = (name.clone(), (kind == ScriptChange::Save).then_some(request.text));
        let request = api::SetOperatorScriptRequest { name, text, only_new: false, dry_run };
        client.set_operator_script(request).await.map(drop)
    } else {
        client.change_script(owner, api::ChangeScriptRequest { dry_run, ..request }).await.map(drop)
    };
    result.map_err(cannot(format!("change the scripts of {owner}")))?;
    if dry_run {
        return show_plan(&Plan::new(object, format!("be {done}")), form);
    }
    form.print(&json!({"owner": owner, "name": name, "change": done}), |_| {
        format!("{object} is {done}.")
    })
}

async fn test(args: TestArgs, admin: &Admin, form: Form) -> Result {
    let content = read(&args.message)?;
    if content.is_empty() {
        return Err(unreadable(&args.message, "it is empty"));
    }
    let request = api::TestScriptRequest {
        mailbox: None,
        text: args.script.as_deref().map(read_script).transpose()?,
        envelope_from: args.from.unwrap_or_else(|| sender_of(&content)),
        envelope_to: args.to.unwrap_or_else(|| args.address.clone()),
        filter: Some(api::Filter {
            delimiters: "+".into(),
            spam: args.spam,
            separator: args.separator,
            prefix: args.prefix,
            ..Default::default()
        }),
        content: content.into(),
    };
    let tested = connect(admin).await?.test_script(args.address.as_str(), request).await;
    let notes = tested.map_err(cannot(format!("test the scripts of {}", args.address)))?.notes;
    let line = |it: &api::FilterNote| {
        let action = it.action().as_str_name().trim_start_matches("FILTER_ACTION_");
        json!({"action": action, "text": it.text, "script": it.script, "of_operator": it.of_operator, "line": it.line})
    };
    let words = Vec::from_iter(notes.iter().map(|it| dag_admin::text::line(&describe(it))));
    form.print(&Vec::from_iter(notes.iter().map(line)), |_| words.join("\n"))
}

fn sender_of(message: &[u8]) -> String {
    let field =
        ["Return-Path", "From"].iter().find_map(|name| mail_mime::fields::first(message, name));
    match field.and_then(|it| it.addresses().next()) {
        Some(mail_mime::address::Address::Mailbox(it)) if !it.local.is_empty() => it.address(),
        _ => String::new(),
    }
}

/// A script is stored byte for byte, unless it was saved as UTF-16.
fn read_script(path: &Path) -> Result<String> {
    let bytes = read(path)?;
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return files::read_text(path).map_err(|error| unreadable(path, error));
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        unreadable(
            path,
            format!(
                "line {} is not UTF-8; save the file as UTF-8",
                valid.split(|it| *it == b'\n').count()
            ),
        )
    })
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = match path.to_str() {
        Some("-") => std::io::stdin().take(BYTES_MAX + 1).read_to_end(&mut bytes),
        _ => {
            std::fs::File::open(path).and_then(|it| it.take(BYTES_MAX + 1).read_to_end(&mut bytes))
        }
    };
    match read.map_err(|error| unreadable(path, error))? as u64 {
        ..=BYTES_MAX => Ok(bytes),
        _ => Err(unreadable(path, "it is larger than 1 MiB")),
    }
}

fn unreadable(path: &Path, why: impl ToString) -> Failure {
    Failure::new(Exit::Failed, format!("Cannot read {}.", path.display())).why(why)
}
