//! Current wording for recorded text that cannot change.
//!
//! Some text is composed when the control log is applied, or is compared by the leader that resumes
//! an operation, so it must be the same in every release. It is translated for display only: never
//! in JSON, and never in the reason that an operator gave.

/// Recorded phrases and their replacements, applied in this order.
const PHRASES: &[(&str, &str)] = &[
    // Actions and changes of events.
    ("form database anew", "reform database"),
    ("end forming anew", "end reform"),
    ("give seed up", "abandon seed"),
    ("put copy in place", "install copy"),
    ("below the root", "in the data directory"),
    // Plans, steps and outcomes of seeds.
    (" beside what is there", " alongside any existing copy"),
    (", a copy more", ", an additional copy"),
    (" in the place of replica ", " replacing replica "),
    ("its database was formed anew", "its database was reformed"),
    ("its database went on without it", "its database was reformed without it"),
    (" was activated meanwhile", " was activated in the meantime"),
    // Steps of a join.
    ("give the lost store of ", "replace the lost store of "),
    (" up for the new one", " with the new one"),
    (" on the list of site ", " on the member list of site "),
    (" as the witness that follows node ", " as the witness that replaces node "),
    (" is a member like all others", " becomes a full member"),
    // Rejections by the control group. A failed check reads "CHECK: SUBJECT: FOUND, needed: LIMIT; ADVICE".
    (" belongs to database ", " is already used by the database with ID "),
    ("no placement: ", "the copies cannot be placed: "),
    (
        "request id was used for another request, or is none",
        "request ID is invalid or was used for another request",
    ),
    ("runs on another store than the registered one", "does not use its registered data directory"),
    (
        "was lost or exchanged; it comes back as a new store",
        "was lost or swapped; use `dagctl node replace`",
    ),
    (
        "was turned back or cloned; it is in quarantine and comes back only as a new store",
        "was rolled back or cloned; it is quarantined until you move its data directory aside and run `dagctl node replace`",
    ),
    (" is no host:port", " is not in the form HOST:PORT"),
    (" is no HOST:PORT", " is not in the form HOST:PORT"),
    ("unknown, needed: a number", "not found, needed: the number of an existing operation"),
    ("`dagctl ops list` shows them", "`dagctl ops list` shows the operations"),
    (", and repeat this when it is over", ", and retry when it has finished"),
    ("repeat this when `dagctl ops show ", "retry when `dagctl ops show "),
    ("` says Done", "` reports Done"),
    ("not so, needed: ", "no, needed: "),
    (
        "needed: see the settings' documentation",
        "needed: valid values; see `dagctl dag set --help`",
    ),
    (
        "it is formed anew, needed: no operation",
        "it is being reformed, needed: no running operation",
    ),
    ("it is to serve and lost at once", "it is both the site to activate and declared lost"),
    ("it was given up, and is not whole yet", "it was declared lost and has not fully rejoined"),
    ("needed: the witness that this one follows", "needed: the witness that this one replaces"),
    (
        "`dagctl copy remove DB@NODE` takes each away",
        "remove each with `dagctl copy remove DB@NODE`",
    ),
    // Rejections about copies.
    ("needed: no copy yet", "needed: no copy on that node"),
    ("none, needed: a copy there", "no copy, needed: a copy on that node"),
    ("`dagctl copy reseed` builds a copy anew", "`dagctl copy reseed` rebuilds an existing copy"),
    ("builds it anew where it is", "rebuilds it in place"),
    ("`dagctl copy add` makes another one", "`dagctl copy add` creates one"),
    ("`dagctl copy add` makes another copy", "add another copy first with `dagctl copy add`"),
    ("its mail would be gone", "its mail would be lost"),
    ("the only one, needed: another copy", "the only copy, needed: at least one other copy"),
    ("another path than now", "a path other than the current one"),
    ("no other database's folder", "a directory that no other database uses"),
    ("give every database a folder of its own", "give each database its own directory"),
    ("a seed under way", "a seed in progress"),
    ("needed: none is compared", "needed: no comparison in progress"),
    (" voters stay, ", " voters would remain, "),
    ("resume or heal another copy first", "resume or repair another copy first"),
    ("heal another copy, or make one more with ", "repair another copy, or add one with "),
    // Rejections about access.
    ("blocked, needed: a name that is not;", "blocked, needed: a name without a block;"),
    ("lets the old key in again", "readmits the old key"),
    ("and block this one with that", "and use that name to block this one"),
    ("needed: one that stays", "needed: at least one remaining operator"),
    (
        "whoever makes the first grants is an operator in them",
        "the first grants must make the caller an operator",
    ),
    (
        "another operator has changed it a moment ago",
        "another operator has just changed the caller's roles",
    ),
    // Rejections by the directory.
    ("the address has a mailbox already", "the address already has a mailbox"),
    ("is making a mailbox of this address", "is creating a mailbox with this address"),
    ("shows those there are", "shows the databases"),
    ("that can still be brought back", "that can still be undeleted"),
    (
        "the mailbox moves to another database; wait for the end, or cancel it",
        "the mailbox is being moved to another database; wait for the move to finish, or cancel it",
    ),
    (
        "the mailbox does not move, or another node carries its move on",
        "the mailbox is not being moved, or another node has taken over the move",
    ),
];

/// Recorded text as it is shown to people.
pub fn readable(recorded: &str) -> String {
    PHRASES.iter().fold(recorded.to_owned(), |text, &(old, new)| text.replace(old, new))
}

#[cfg(test)]
mod tests {
    use dag_api::{Problem, Reason};

    use super::*;
    use crate::failure::Failure;

    #[test]
    fn a_rejection_is_translated_for_people_but_not_in_json() {
        let recorded = "operation-exists: operation 9: unknown, needed: a number";
        let failure = Failure::of_problem("x", &Problem::new(Reason::CheckFailed, recorded));
        assert!(failure.to_string().ends_with("the number of an existing operation"), "{failure}");
        assert!(failure.json().contains(recorded));
        let local = Failure::new(failure.exit, "x").why(recorded);
        assert!(local.to_string().ends_with(recorded), "only recorded text is translated");
    }

    #[test]
    fn recorded_phrases_are_translated_and_other_text_is_kept() {
        assert_eq!(readable("form database anew"), "reform database");
        assert_eq!(
            readable("give the lost store of a1 up for the new one"),
            "replace the lost store of a1 with the new one"
        );
        assert_eq!(readable("create database"), "create database");
        for &(old, new) in PHRASES {
            assert_eq!(readable(old), new, "one replacement must not affect another");
        }
    }
}
