//! The roles of names, as the nodes last reported them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use dag_api::access::v1::WhoAmIResponse;
use dag_api::admin::v1::ListAccessResponse;
use dag_types::{Role, Roles};
use files::Access;
use serde::{Deserialize, Serialize};

use crate::lock;
use crate::web::Refusal;
use crate::web::person::{Person, blocked, not_a_person};

/// For this long after a node's response, the roles count as current.
pub const CURRENT_FOR: Duration = Duration::from_secs(5);
/// A node that has heard from the control leader this recently is up to date.
const UP_TO_DATE_MS: u64 = 2_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The bits of [`Roles`], whose numbers never change.
    roles: u32,
    pub blocked: bool,
}

impl Grant {
    fn new(roles: &[String], blocked: bool) -> Self {
        let roles: Vec<Role> = roles.iter().filter_map(|name| Role::named(name)).collect();
        Self { roles: Roles::of(&roles).0, blocked }
    }

    fn roles(self) -> Roles {
        Roles(self.roles)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The lineage's epoch and the control log's index at which it was read.
    position: (u64, u64),
    enforced: bool,
    pub grants: BTreeMap<String, Grant>,
}

#[derive(Default)]
pub struct Knowledge {
    table: Option<Table>,
    /// What a node said about the console's own certificate. A service asks only if it cannot read the table.
    pub own: Option<WhoAmIResponse>,
    pub heard: Option<Instant>,
    /// Why the table could not be read.
    pub failure: Option<String>,
}

impl Knowledge {
    fn grant(&self, name: &str) -> Grant {
        self.table.as_ref().and_then(|table| table.grants.get(name)).copied().unwrap_or_default()
    }

    pub fn is_current(&self) -> bool {
        self.heard.is_some_and(|at| at.elapsed() < CURRENT_FOR)
    }

    fn obstacle(&self, console: &str) -> Option<String> {
        self.own.as_ref().and_then(own_unfitness).or_else(|| match &self.table {
            Some(table) => unfitness(console, table.enforced, self.grant(console)),
            None => Some(format!(
                "It has never been able to read the grants: {}",
                self.failure.as_deref().unwrap_or("no node responds.")
            )),
        })
    }
}

/// Why a service with this grant must serve nobody.
fn unfitness(name: &str, enforced: bool, grant: Grant) -> Option<String> {
    let command = format!("`dagctl access grant {name}=delegate,operator`");
    if !enforced {
        Some(format!(
            "The DAG does not enforce roles, so every name would be allowed everything. Grant \
             roles to people and programs, and then run {command}."
        ))
    } else if grant.blocked {
        Some(format!("The console's name, {name}, is blocked."))
    } else if grant.roles().contains(Role::Node) {
        Some(format!(
            "The console's certificate, {name}, is a node's certificate. Issue the console's own \
             with `dagctl cert console`."
        ))
    } else if !grant.roles().contains(Role::Delegate) {
        Some(format!(
            "The console's name, {name}, does not have the role `delegate`. Run {command}."
        ))
    } else {
        None
    }
}

pub fn own_unfitness(own: &WhoAmIResponse) -> Option<String> {
    unfitness(&own.name, own.enforced, Grant::new(&own.roles, own.blocked))
}

pub struct Grants {
    pub file: Option<PathBuf>,
    pub knowledge: Mutex<Knowledge>,
}

impl Grants {
    /// Begins with the table in `file`, if that can be read.
    pub fn open(file: Option<PathBuf>) -> Self {
        let table = file.as_deref().filter(|file| file.exists()).and_then(|file| {
            let warn = |error: &anyhow::Error| {
                tracing::warn!(file = %file.display(), %error, "ignoring the saved grants");
            };
            load(file).inspect_err(warn).ok()
        });
        Self { file, knowledge: Mutex::new(Knowledge { table, ..Knowledge::default() }) }
    }

    /// Why the service with this name can serve nobody, if that is so.
    pub fn obstacle(&self, console: &str) -> Option<String> {
        lock(&self.knowledge).obstacle(console)
    }

    pub fn is_blocked(&self, name: &str) -> bool {
        lock(&self.knowledge).grant(name).blocked
    }

    pub fn is_delegate(&self, name: &str) -> bool {
        let grant = lock(&self.knowledge).grant(name);
        grant.roles().contains(Role::Delegate) && !grant.blocked
    }

    /// A person of the service `console`.
    pub fn person(&self, name: &str, console: &str) -> Result<Person, Refusal> {
        let knowledge = lock(&self.knowledge);
        if let Some(why) = knowledge.obstacle(console) {
            let what = "This console cannot admit anybody.";
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return Err(Refusal::new(status, "console-not-admitted", what).why(why));
        }
        let grant = knowledge.grant(name);
        if grant.blocked {
            return Err(blocked(name));
        }
        if grant.roles().contains(Role::Delegate) {
            return Err(not_a_person(name));
        }
        Ok(Person {
            name: name.to_owned(),
            roles: grant.roles().of_person(),
            is_current: knowledge.is_current(),
            has_session: false,
            console_roles: Some(knowledge.grant(console).roles().of_delegate()),
        })
    }

    /// The person of a personal console. Until a node says otherwise, every page is offered: all that it shows was
    /// fetched with that person's own certificate.
    pub fn own_person(&self) -> Result<Person, Refusal> {
        let knowledge = lock(&self.knowledge);
        let own = knowledge.own.clone().unwrap_or_default();
        if own.blocked {
            return Err(blocked(&own.name));
        }
        let name = Some(own.name).filter(|name| !name.is_empty());
        Ok(Person {
            name: name.or_else(|| std::env::var("USER").ok()).unwrap_or_else(|| "operator".into()),
            roles: match own.enforced {
                true => Grant::new(&own.roles, false).roles(),
                false => Role::Operator.into(),
            },
            is_current: knowledge.is_current(),
            has_session: false,
            console_roles: None,
        })
    }

    /// Takes a node's table, unless that node is cut off and behind: it would lift later blocks. Returns the table
    /// if its grants are new.
    pub fn learn(&self, epoch: u64, response: &ListAccessResponse) -> Option<Table> {
        let age = response.age.as_ref();
        let grants = response.grants.iter();
        let table = Table {
            position: (epoch, age.map_or(0, |age| age.control_log_index)),
            enforced: response.enforced,
            grants: grants.map(|it| (it.name.clone(), Grant::new(&it.roles, it.blocked))).collect(),
        };
        let mut knowledge = lock(&self.knowledge);
        (knowledge.heard, knowledge.own) = (Some(Instant::now()), None);
        let known = knowledge.table.as_ref();
        let is_up_to_date = age.is_some_and(|age| age.age_ms < UP_TO_DATE_MS);
        if !is_up_to_date && known.is_some_and(|known| table.position < known.position) {
            return None;
        }
        let is_new = known
            .is_none_or(|known| (known.enforced, &known.grants) != (table.enforced, &table.grants));
        let new = is_new.then(|| table.clone());
        knowledge.table = Some(table);
        new
    }
}

/// The file is the table's JSON after a line with its checksum: a flipped bit could grant a role.
fn load(file: &Path) -> anyhow::Result<Table> {
    let text = std::fs::read_to_string(file)?;
    let (sum, json) = text.split_once('\n').unwrap_or_default();
    anyhow::ensure!(sum == blake3::hash(json.as_bytes()).to_hex().as_str(), "the file is damaged");
    Ok(serde_json::from_str(json)?)
}

/// If this fails, the older table is removed, because it may lack a block.
pub fn save(file: &Path, table: &Table) -> std::io::Result<()> {
    let json = serde_json::to_string(table)?;
    let text = format!("{}\n{json}", blake3::hash(json.as_bytes()));
    files::replace(file, text.as_bytes(), Access::mode(0o600))
        .inspect_err(|_| drop(std::fs::remove_file(file)))
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{self as api, StateAge};

    use super::*;

    /// A table in which the console has these roles, and ann is an operator.
    fn response(
        console: &str,
        is_ann_blocked: bool,
        index: u64,
        age_ms: u64,
    ) -> ListAccessResponse {
        let grant = |name: &str, roles: &str, blocked| api::Grant {
            name: name.into(),
            roles: roles.split(',').map(String::from).collect(),
            blocked,
        };
        ListAccessResponse {
            grants: vec![
                grant("console", console, false),
                grant("ann", "operator", is_ann_blocked),
            ],
            enforced: true,
            age: Some(StateAge { age_ms, control_log_index: index }),
        }
    }

    fn code(grants: &Grants, name: &str) -> Option<&'static str> {
        grants.person(name, "console").err().map(|refusal| refusal.code)
    }

    #[test]
    fn both_names_need_a_role_and_the_method_must_be_delegable() {
        let grants = Grants::open(None);
        grants.learn(1, &response("delegate", false, 1, 0));
        let ann = grants.person("ann", "console").unwrap();
        assert!(ann.may("ListEvents") && !ann.may("MoveDatabase"));
        grants.learn(1, &response("delegate,operator", false, 2, 0));
        let ann = grants.person("ann", "console").unwrap();
        assert!(ann.may("MoveDatabase") && !ann.may("ChangeAccess"));
        assert!(!grants.person("stranger", "console").unwrap().may("GetStatus"));
        assert_eq!(code(&grants, "console"), Some("not-a-person"));
    }

    #[test]
    fn nobody_is_admitted_without_grants_that_make_the_console_a_delegate() {
        let grants = Grants::open(None);
        assert_eq!(code(&grants, "ann"), Some("console-not-admitted"));
        let unenforced =
            ListAccessResponse { enforced: false, ..response("delegate", false, 1, 0) };
        for table in [response("operator", false, 1, 0), unenforced] {
            grants.learn(1, &table);
            assert_eq!(code(&grants, "ann"), Some("console-not-admitted"));
        }
    }

    #[test]
    fn a_node_that_is_cut_off_and_behind_lifts_no_block() {
        let grants = Grants::open(None);
        grants.learn(2, &response("delegate", true, 9, 0));
        for (epoch, index) in [(2, 8), (1, 50)] {
            grants.learn(epoch, &response("delegate", false, index, 60_000));
            assert_eq!(code(&grants, "ann"), Some("NAME_BLOCKED"));
        }
        grants.learn(2, &response("delegate", false, 10, 60_000));
        assert_eq!(code(&grants, "ann"), None);
    }

    #[test]
    fn a_saved_table_counts_only_if_every_byte_is_intact() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("grants");
        let table = Grants::open(None).learn(1, &response("delegate", false, 1, 0)).unwrap();
        save(&file, &table).unwrap();
        let ann = Grants::open(Some(file.clone())).person("ann", "console").unwrap();
        assert!(ann.may("GetStatus") && !ann.is_current);
        let whole = std::fs::read(&file).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &whole[..at]] {
                std::fs::write(&file, damaged).unwrap();
                assert!(load(&file).is_err(), "at byte {at}");
            }
        }
    }
}
