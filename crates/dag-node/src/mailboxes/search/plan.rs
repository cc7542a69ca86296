//! A query in the form in which it is evaluated: texts folded, and cheap conditions first.

use std::collections::BTreeMap;

use dag_api::BadMessage;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::query::Condition;
use imap_state::Ranges;
use mail_mime::search::fold;
use mailbox::command::UidRange;
use memchr::memmem::Finder;

use super::term_set::TermSet;

const CONDITIONS_MAX: usize = 10_000;

/// A query that has been checked and prepared.
pub struct Plan {
    pub(super) root: Clause,
    /// The text conditions, which [`Clause::Term`] refers to by position.
    pub(super) terms: Vec<Term>,
    /// The terms of each scope that has several.
    pub(super) sets: Vec<TermSet>,
}

/// A condition on a message.
pub(super) enum Clause {
    All(Vec<Clause>),
    Any(Vec<Clause>),
    Not(Box<Clause>),
    Uids(Ranges),
    Flags(u32),
    Keyword(String),
    ChangedSince(u64),
    SavedSince(i64),
    LargerThan(u64),
    ReceivedSince(i64),
    SentSince(i64),
    EmailId(String),
    ThreadId(String),
    Term(usize),
}

/// A folded text to find.
pub(super) struct Term {
    pub scope: Scope,
    pub text: String,
    pub finder: Finder<'static>,
    /// The position of its set in the plan, and its own position in that set.
    pub in_set: Option<(usize, usize)>,
}

/// Where a term is looked for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// The fields with this name, which is in lower case.
    Field(String),
    Body,
    /// The body and all headers.
    Text,
}

impl Plan {
    /// Refuses a query with too many conditions.
    pub fn new(query: api::Query) -> Result<Self, BadMessage> {
        if count(&query) > CONDITIONS_MAX {
            return Err(BadMessage { field: "query", wanted: "at most 10,000 conditions" });
        }
        let mut terms = Vec::new();
        Ok(Self { root: node(query, &mut terms), sets: sets(&mut terms), terms })
    }
}

impl Clause {
    /// A range of UIDs outside of which nothing matches.
    pub fn bounds(&self) -> Option<UidRange> {
        match self {
            Self::All(nodes) => {
                nodes.iter().filter_map(Self::bounds).min_by_key(|range| range.last - range.first)
            }
            Self::Uids(uids) => Some(UidRange::new(uids.iter().next()?, uids.iter().next_back()?)),
            _ => None,
        }
    }

    /// Combines conditions of which `decisive` is the value that a single one imposes on all of them.
    pub fn combine<E>(
        nodes: &[Self],
        decisive: bool,
        mut value_of: impl FnMut(&Self) -> Result<Option<bool>, E>,
    ) -> Result<Option<bool>, E> {
        let mut result = Some(!decisive);
        for node in nodes {
            match value_of(node)? {
                Some(value) if value == decisive => return Ok(Some(decisive)),
                Some(_) => {}
                None => result = None,
            }
        }
        Ok(result)
    }
}

fn node(query: api::Query, terms: &mut Vec<Term>) -> Clause {
    let Some(condition) = query.condition else { return Clause::All(Vec::new()) };
    match condition {
        Condition::AllOf(list) => Clause::All(nodes(list, terms)),
        Condition::AnyOf(list) => Clause::Any(nodes(list, terms)),
        Condition::NoneOf(list) => Clause::Not(Box::new(Clause::Any(nodes(list, terms)))),
        Condition::Uids(set) => {
            Clause::Uids(Ranges::new(set.ranges.iter().map(|it| (it.first, it.last))))
        }
        Condition::Flags(flags) => Clause::Flags(flags),
        Condition::Keyword(keyword) => Clause::Keyword(keyword),
        Condition::ChangedSince(modseq) => Clause::ChangedSince(modseq),
        Condition::SavedSince(time) => Clause::SavedSince(time),
        Condition::LargerThan(size) => Clause::LargerThan(size),
        Condition::ReceivedSince(time) => Clause::ReceivedSince(time),
        Condition::SentSince(time) => Clause::SentSince(time),
        Condition::EmailId(id) => Clause::EmailId(id),
        Condition::ThreadId(id) => Clause::ThreadId(id),
        Condition::Field(field) => {
            term(Scope::Field(field.name.to_ascii_lowercase()), &field.text, terms)
        }
        Condition::Body(text) => term(Scope::Body, &text, terms),
        Condition::Text(text) => term(Scope::Text, &text, terms),
    }
}

fn nodes(mut list: api::Queries, terms: &mut Vec<Term>) -> Vec<Clause> {
    list.queries.sort_by_cached_key(cost);
    list.queries.into_iter().map(|query| node(query, terms)).collect()
}

fn term(scope: Scope, text: &str, terms: &mut Vec<Term>) -> Clause {
    let text = fold(text);
    // An empty text is in every message, but not every message has a given field.
    if text.is_empty() && !matches!(scope, Scope::Field(_)) {
        return Clause::All(Vec::new());
    }
    terms.push(Term { scope, finder: Finder::new(&text).into_owned(), text, in_set: None });
    Clause::Term(terms.len() - 1)
}

fn sets(terms: &mut [Term]) -> Vec<TermSet> {
    let mut scopes: BTreeMap<Scope, Vec<&mut Term>> = BTreeMap::new();
    for term in terms {
        scopes.entry(term.scope.clone()).or_default().push(term);
    }
    let mut sets = Vec::new();
    for mut members in scopes.into_values().filter(|members| members.len() > 1) {
        for (position, term) in members.iter_mut().enumerate() {
            term.in_set = Some((sets.len(), position));
        }
        sets.push(TermSet::new(members.iter().map(|term| term.text.as_str())));
    }
    sets
}

fn operands(query: &api::Query) -> &[api::Query] {
    match &query.condition {
        Some(Condition::AllOf(list) | Condition::AnyOf(list) | Condition::NoneOf(list)) => {
            &list.queries
        }
        _ => &[],
    }
}

fn count(query: &api::Query) -> usize {
    1 + operands(query).iter().map(count).sum::<usize>()
}

fn cost(query: &api::Query) -> u8 {
    match &query.condition {
        Some(Condition::Body(_) | Condition::Text(_)) => 2,
        Some(Condition::Field(_) | Condition::SentSince(_)) => 1,
        _ => operands(query).iter().map(cost).max().unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(condition: Condition) -> api::Query {
        api::Query { condition: Some(condition) }
    }

    fn all_of(conditions: impl IntoIterator<Item = Condition>) -> api::Query {
        let queries = conditions.into_iter().map(query).collect();
        query(Condition::AllOf(api::Queries { queries }))
    }

    #[test]
    fn an_unknown_operand_matters_only_if_no_other_one_decides() {
        let (yes, no, unknown) = (Some(true), Some(false), None);
        for (values, all, any) in [
            (&[][..], yes, no),
            (&[yes, no], no, yes),
            (&[unknown, yes], unknown, yes),
            (&[unknown, no], no, unknown),
            (&[unknown, unknown], unknown, unknown),
        ] {
            let nodes: Vec<Clause> = (0..values.len()).map(Clause::Term).collect();
            let value_of = |node: &Clause| match node {
                Clause::Term(at) => Ok(values[*at]),
                _ => Err(()),
            };
            assert_eq!(Clause::combine(&nodes, false, value_of), Ok(all), "{values:?}");
            assert_eq!(Clause::combine(&nodes, true, value_of), Ok(any), "{values:?}");
        }
    }

    #[test]
    fn terms_are_folded_and_header_fields_come_first() {
        let field = api::FieldText { name: "X-Tag".into(), text: String::new() };
        let body = |text: &str| Condition::Body(text.into());
        let plan = Plan::new(all_of([body("Grüße\n an"), body(""), Condition::Field(field)]));
        let terms = plan.expect("a valid query").terms;
        assert_eq!(terms.iter().map(|it| &it.text).collect::<Vec<_>>(), ["", "GRUSSE AN"]);
        assert!(terms[0].scope == Scope::Field("x-tag".into()));
    }

    #[test]
    fn only_uids_that_every_match_has_bound_the_walk() {
        let ranges = [(9, 7), (2, 8)].map(|(first, last)| api::UidRange { first, last }).to_vec();
        let uids = Condition::Uids(api::UidSet { ranges });
        let bounds = |query| Plan::new(query).expect("a valid query").root.bounds();
        assert_eq!(bounds(all_of([Condition::Flags(1), uids.clone()])), Some(UidRange::new(2, 9)));
        let others = Condition::NoneOf(api::Queries { queries: vec![query(uids)] });
        assert_eq!(bounds(query(others)), None);
    }

    #[test]
    fn too_many_conditions_are_refused() {
        let of_length = |length| Plan::new(all_of(vec![Condition::Flags(1); length]));
        assert!(of_length(CONDITIONS_MAX - 1).is_ok() && of_length(CONDITIONS_MAX).is_err());
    }
}
