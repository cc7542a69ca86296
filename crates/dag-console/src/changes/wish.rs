//! The change that a person asks for, as an address or a form describes it.

use dag_admin::admin::Admin;
use dag_admin::change::drain::Drain;
use dag_admin::change::seed::Seed;
use dag_admin::change::{Approval, activation, switchover};
use dag_admin::check::CheckLine;
use dag_admin::failure::Failure;
use dag_admin::names::{self, Names};
use dag_api::admin::v1::{DatabaseCopy, GetStatusResponse, MoveDatabaseRequest, SeedKind};
use dag_types::DatabaseId;
use serde::Deserialize;
use units::Rate;

use crate::links;
use crate::web::Refusal;

/// Far above the longest name or rate.
const VALUE_BYTES_MAX: usize = 256;

/// The parameters of all four changes. Lists are separated by commas.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Fields {
    database: String,
    to: String,
    node: String,
    from: String,
    limit: String,
    whole: String,
    site: String,
    lost: String,
    skip: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wish {
    /// Without `to`, the best copy is chosen.
    Switchover {
        database: String,
        to: Option<String>,
        skip: Vec<String>,
    },
    Drain {
        node: String,
        skip: Vec<String>,
    },
    Reseed(Reseed),
    /// `lost` lists the sites and nodes that the person declares lost. The nodes choose the site of a recovery that has none.
    Activation {
        site: String,
        lost: Vec<String>,
        is_recovery: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reseed {
    pub database: String,
    pub node: String,
    pub from: Option<String>,
    /// As it was typed, and in bytes a second.
    pub limit: Option<(String, u64)>,
    pub whole: bool,
}

impl Reseed {
    pub fn seed(&self) -> Seed<'_> {
        Seed {
            kind: SeedKind::Reseed,
            database: &self.database,
            node: &self.node,
            from: self.from.as_deref(),
            bytes_per_second: self.limit.as_ref().map_or(0, |(_, rate)| *rate),
            path: "",
            whole: self.whole,
        }
    }
}

impl Wish {
    /// The path says which change is meant.
    pub fn read(path: &str, fields: Fields) -> Result<Self, Refusal> {
        let skip = list("skip", &fields.skip)?;
        Ok(match path {
            links::SWITCHOVER => Self::Switchover {
                database: required("database", &fields.database)?,
                to: optional("to", &fields.to)?,
                skip,
            },
            links::DRAIN => Self::Drain { node: required("node", &fields.node)?, skip },
            links::RESEED => Self::Reseed(Reseed {
                database: required("database", &fields.database)?,
                node: required("node", &fields.node)?,
                from: optional("from", &fields.from)?,
                limit: optional("limit", &fields.limit)?.map(rate).transpose()?,
                whole: fields.whole == "yes",
            }),
            links::ACTIVATION => Self::Activation {
                site: required("site", &fields.site)?,
                lost: list("lost", &fields.lost)?,
                is_recovery: false,
            },
            links::RECOVERY => Self::Activation {
                site: optional("site", &fields.site)?.unwrap_or_default(),
                lost: list("lost", &fields.lost)?,
                is_recovery: true,
            },
            _ => return Err(Refusal::not_found("There is no such change.")),
        })
    }

    /// The route, and the parameters that [`Self::read`] turns into this wish again.
    pub fn fields(&self) -> (&'static str, Vec<(&'static str, String)>) {
        match self.clone() {
            Self::Switchover { database, to, skip } => (
                links::SWITCHOVER,
                vec![
                    ("database", database),
                    ("to", to.unwrap_or_default()),
                    ("skip", skip.join(",")),
                ],
            ),
            Self::Drain { node, skip } => {
                (links::DRAIN, vec![("node", node), ("skip", skip.join(","))])
            }
            Self::Reseed(Reseed { database, node, from, limit, whole }) => (
                links::RESEED,
                vec![
                    ("database", database),
                    ("node", node),
                    ("from", from.unwrap_or_default()),
                    ("limit", limit.unwrap_or_default().0),
                    ("whole", if whole { "yes" } else { "" }.to_owned()),
                ],
            ),
            Self::Activation { site, lost, is_recovery } => {
                let route = if is_recovery { links::RECOVERY } else { links::ACTIVATION };
                (route, vec![("site", site), ("lost", lost.join(","))])
            }
        }
    }

    /// The page of its plan.
    pub fn path(&self) -> String {
        let (route, fields) = self.fields();
        links::with_query(route, &fields)
    }

    /// The same wish with one more check ignored, if that check can be.
    pub fn skipping(&self, check: &CheckLine) -> Option<Self> {
        let mut wish = self.clone();
        let (Self::Switchover { skip, .. } | Self::Drain { skip, .. }) = &mut wish else {
            return None;
        };
        skip.push(check.name.clone());
        check.skippable.then_some(wish)
    }

    /// The method of the API that executes it.
    pub fn method(&self) -> &'static str {
        match self {
            Self::Switchover { .. } => "MoveDatabase",
            Self::Drain { .. } => "DrainNode",
            Self::Reseed(_) => "StartSeed",
            Self::Activation { .. } => "ActivateSite",
        }
    }

    /// Fails with a suggestion unless the DAG has everything that is named.
    pub fn check_names(&self, status: &GetStatusResponse) -> Result<(), Refusal> {
        let (database, nodes) = match self {
            Self::Switchover { database, to, .. } => (Some(database), [to.as_ref(), None]),
            Self::Drain { node, .. } => (None, [Some(node), None]),
            Self::Reseed(it) => (Some(&it.database), [Some(&it.node), it.from.as_ref()]),
            Self::Activation { site, .. } => {
                let sites: Vec<&str> = status.sites.iter().map(|it| it.name.as_str()).collect();
                // A node that is starting lists no sites. The plan then judges the name.
                let is_known = sites.iter().any(|it| it.eq_ignore_ascii_case(site));
                if sites.is_empty() || site.is_empty() || is_known {
                    return Ok(());
                }
                let what = format!("There is no site {site}.");
                return Err(Refusal::not_found(what).why(names::suggestion(site, &sites, "sites")));
            }
        };
        let unknown = |it: Failure| Refusal { why: it.why, ..Refusal::not_found(it.what) };
        // The directory has copies like any database, but the status does not list it as one.
        let database = database.filter(|name| copies(name, status).next().is_none());
        database.map(|name| names::database(status, name)).transpose().map_err(unknown)?;
        let names = Names::of(status);
        nodes.into_iter().flatten().try_for_each(|it| names.number(it).map(drop).map_err(unknown))
    }

    /// Has the nodes execute it. Returns the operation, or 0 if none was needed.
    pub async fn start(
        &self,
        approval: Approval,
        status: &GetStatusResponse,
        admin: &Admin,
    ) -> Result<u64, Failure> {
        let names = Names::of(status);
        match self {
            Self::Switchover { database, to, skip } => {
                let Approval { token, request_id, reason } = approval;
                let order = order(database, to.as_deref(), skip, &names)?;
                let order = MoveDatabaseRequest { token, request_id, reason, ..order };
                Ok(switchover::execute(&order, admin).await?.operation)
            }
            Self::Drain { node, skip } => {
                Ok(Drain { node, skip }.start(approval, &names, admin).await?.operation)
            }
            Self::Reseed(reseed) => reseed.seed().start(approval, &names, admin).await,
            Self::Activation { site, lost, is_recovery } => {
                let goal = activation::Goal { site, lost, is_recovery: *is_recovery };
                Ok(activation::start(goal, approval, admin).await?.operation)
            }
        }
    }
}

/// The copies of a database or of the directory.
pub fn copies<'a>(
    database: &'a str,
    status: &'a GetStatusResponse,
) -> impl Iterator<Item = &'a DatabaseCopy> {
    status.copies.iter().filter(move |copy| {
        copy.database_id != DatabaseId::CONTROL.0
            && copy.database_name.eq_ignore_ascii_case(database)
    })
}

/// The request for a switchover.
pub fn order(
    database: &str,
    to: Option<&str>,
    skip: &[String],
    names: &Names,
) -> Result<MoveDatabaseRequest, Failure> {
    Ok(MoveDatabaseRequest {
        database_name: database.to_owned(),
        to_node: to.map_or(Ok(0), |node| names.number(node))?,
        skip: skip.to_vec(),
        ..MoveDatabaseRequest::default()
    })
}

fn optional(name: &str, value: &str) -> Result<Option<String>, Refusal> {
    if value.len() > VALUE_BYTES_MAX {
        let why = format!("It may have {VALUE_BYTES_MAX} bytes.");
        return Err(Refusal::invalid(format!("The parameter “{name}” is too long.")).why(why));
    }
    Ok(Some(value.trim().to_owned()).filter(|value| !value.is_empty()))
}

fn required(name: &str, value: &str) -> Result<String, Refusal> {
    optional(name, value)?.ok_or_else(|| {
        Refusal::invalid(format!("The parameter “{name}” is missing."))
            .next("Start the plan from the overview, or from the page of a database or node.")
    })
}

fn list(name: &str, value: &str) -> Result<Vec<String>, Refusal> {
    value.split(',').filter_map(|item| optional(name, item).transpose()).collect()
}

fn rate(typed: String) -> Result<(String, u64), Refusal> {
    match typed.parse::<Rate>() {
        Ok(rate) => Ok((typed, rate.0)),
        Err(error) => Err(Refusal::invalid("The maximum rate is not valid.")
            .why(error)
            .next("Go back and correct it.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(address: &str) -> Result<Wish, Refusal> {
        let (path, query) = address.split_once('?').unwrap();
        Wish::read(path, serde_urlencoded::from_str(query).unwrap())
    }

    #[test]
    fn a_wish_survives_its_own_address() {
        for address in [
            &links::switchover("a&b=c", None),
            &links::activation("bêta"),
            "/plan/switchover?database=DB1&to=n2&skip=copy-queue%2Credundancy",
            "/plan/drain?node=n1&skip=redundancy",
            "/plan/reseed?database=DB1&node=n2&from=n3&limit=5+MB%2Fs&whole=yes",
            "/plan/activation?site=beta&lost=alpha%2Cw",
            "/plan/recovery?site=beta&lost=alpha",
        ] {
            assert_eq!(read(address).unwrap().path(), address);
        }
    }

    #[test]
    fn spaces_and_empty_fields_are_ignored_and_other_faults_are_named() {
        let typed = read("/plan/reseed?database=+DB1&node=n2+&from=&limit=+").unwrap();
        assert_eq!(typed.path(), links::reseed("DB1", "n2"));
        let long = format!("/plan/drain?node={}", "n".repeat(300));
        for (address, words) in [
            ("/plan/drain?node=+", "“node” is missing"),
            ("/plan/reseed?database=DB1&node=n2&limit=0MB", "rate is not valid"),
            (&long, "too long"),
        ] {
            let refusal = read(address).unwrap_err();
            assert!(refusal.status == 400 && refusal.what.contains(words), "{refusal:?}");
        }
    }
}
