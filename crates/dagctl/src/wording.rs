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
];

/// Recorded text as it is shown to people.
pub fn readable(recorded: &str) -> String {
    PHRASES.iter().fold(recorded.to_owned(), |text, &(old, new)| text.replace(old, new))
}

#[cfg(test)]
mod tests {
    use super::*;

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
