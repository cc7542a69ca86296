//! The spelling of keywords, and the room for them: RFC 9051 2.3.2, 7.1.

use dag_types::Millis;
use mailbox::command::FlagAction::{Add, Remove};
use mailbox::command::{Append, FlagAction, KEYWORDS_ARE_KEPT, MoveMessages, StoreFlags};
use mailbox::response::{Outcome, Reason};
use mailbox::{Command, Operation};

use crate::world::*;

/// By the rules of a DAG whose nodes know this version.
fn run(world: &mut World, known: u32, operation: impl Into<Operation>) -> Outcome {
    let command = Command::new(format!("k{}", world.index), Millis(world.now_ms), operation.into());
    world.apply(&command.by_rules_of(known)).0.outcome.expect("an outcome")
}

fn change(uid: u32, action: FlagAction, keywords: &[impl ToString]) -> StoreFlags {
    let keywords = keywords.iter().map(ToString::to_string).collect();
    StoreFlags { keywords, ..store(ANNA, &[(uid, uid)], action, 0) }
}

fn keywords_of(world: &World, uid: u32) -> Vec<String> {
    let mut keywords = world.message(ANNA, INBOX, uid).expect("there").keywords;
    keywords.sort();
    keywords
}

/// The INBOX knows 128 keywords, of which only `k127` is in use, by the first of its two messages.
fn full_table() -> World {
    let mut world = anna_and_ben();
    world.fill_inbox(2);
    let all: Vec<String> = (0..128).map(|number| format!("k{number}")).collect();
    world.run(change(1, Add, &all));
    world.run(change(1, Remove, &all[..127]));
    world
}

#[test]
fn a_keyword_keeps_its_first_spelling() {
    for (known, spelled) in [(KEYWORDS_ARE_KEPT, "ProjectX"), (KEYWORDS_ARE_KEPT - 1, "projectx")] {
        let mut world = anna_and_ben();
        world.fill_inbox(2);
        run(&mut world, known, change(1, Add, &["ProjectX"]));
        run(&mut world, known, change(2, Add, &["PROJECTX"]));
        assert_eq!([keywords_of(&world, 1), keywords_of(&world, 2)], [[spelled], [spelled]]);
        run(&mut world, known, change(2, Remove, &["projectX"]));
        assert!(keywords_of(&world, 2).is_empty());
    }
}

#[test]
fn keywords_that_no_message_has_do_not_count() {
    let mut world = full_table();
    let is_refused =
        |outcome| matches!(outcome, Outcome::Rejected(it) if it.reason() == Reason::LimitExceeded);
    assert!(is_refused(run(&mut world, KEYWORDS_ARE_KEPT - 1, change(2, Add, &["new"]))));
    run(&mut world, KEYWORDS_ARE_KEPT, change(2, Add, &["k5", "new"]));
    assert_eq!(keywords_of(&world, 1), ["k127"]);
    assert_eq!(keywords_of(&world, 2), ["k5", "new"]);

    let more: Vec<String> = (0..126).map(|number| format!("m{number}")).collect();
    assert!(is_refused(run(&mut world, KEYWORDS_ARE_KEPT, change(2, Add, &more))));
    assert!(!is_refused(run(&mut world, KEYWORDS_ARE_KEPT, change(2, Add, &more[..125]))));
}

#[test]
fn a_command_does_not_free_the_keywords_that_it_has_given_out() {
    let mut world = full_table();
    let mut batch = append_many(ANNA, INBOX, &["a", "b"]);
    (batch.messages[0].keywords, batch.messages[1].keywords) =
        (vec!["k0".into()], vec!["b".into()]);
    run(&mut world, KEYWORDS_ARE_KEPT, batch);
    assert_eq!([keywords_of(&world, 3), keywords_of(&world, 4)], [["k0"], ["b"]]);

    let mut world = full_table();
    world.run(create_folder(ANNA, 0, "Other"));
    let keywords = vec!["k0".to_owned(), "Moved".to_owned()];
    run(&mut world, KEYWORDS_ARE_KEPT, Append { keywords, ..append(ANNA, 2, "c") });
    let mut moved = transfer(&[(1, 1)], INBOX);
    moved.folder = 2;
    run(&mut world, KEYWORDS_ARE_KEPT, MoveMessages::from(moved));
    assert_eq!(keywords_of(&world, 3), ["Moved", "k0"]);
}
