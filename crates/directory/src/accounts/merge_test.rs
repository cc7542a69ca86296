use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::{format, vec};

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::scene::{ANN, BOB, Site, app, password, user, without_app};
use super::*;
use crate::{Forget, Order, Retire};

const HOUR_MS: u64 = 3_600_000;

#[test]
fn a_later_change_of_another_field_does_not_bring_the_old_password_back() {
    let mut serving = Site::with(&[ANN]);
    let mut lost = serving.clone();
    lost.set(password(ANN, "changed")).unwrap();
    serving.now.ms += HOUR_MS;
    serving.set(app(ANN, "phone", "x")).unwrap();
    let version = serving.account(ANN).unwrap().version;
    let position = feed::position(&serving.state).unwrap();
    assert_eq!(serving.merge(&lost, 0).taken, 1);
    let merged = serving.account(ANN).unwrap();
    assert!(merged.password_hash == "changed" && merged.version > version);
    assert_eq!(serving.app_names(ANN), ["phone"]);
    assert_eq!(feed::since(&serving.state, position).unwrap(), Some(vec![merged.mailbox]));
}

#[test]
fn a_lost_sites_sending_limit_is_merged_and_ends_with_its_domain() {
    let mut serving = Site::with(&[]);
    serving.domain("b.example", false);
    let mut lost = serving.clone();
    let row = |site: &Site| sending::get(&site.state, "@b.example").unwrap();
    let set = |site: &mut Site, record, limit| {
        let record = sending::SendingRecord { limit: Some(limit), ..record };
        let order = Order::SetSending(sending::SetSending { record, stamp: site.now });
        site.items(order)[0].effect()
    };
    let absent = row(&lost);
    assert_eq!(set(&mut lost, absent.clone(), 5), Effect::Created);
    assert_eq!(set(&mut lost, absent, 6), Effect::Refused, "it was read before the first change");
    let table = crate::table::SENDING;
    let rows = dag_types::StateView::scan(&lost.state, &[table], &[table + 1], 9).unwrap();
    assert_eq!(rows.len(), 1, "the table's byte is its own");
    serving.merge(&lost, 0);
    assert_eq!(row(&serving).limit, Some(5));
    serving.domain("b.example", true);
    serving.merge(&lost, 0);
    assert_eq!(row(&serving).limit, None);
}

#[test]
fn a_loop_that_a_merge_closes_ends_in_a_mailbox() {
    let mut serving = Site::with(&[ANN, BOB]);
    let mut lost = serving.clone();
    lost.forward(ANN, &[BOB]);
    serving.forward(BOB, &[ANN]);
    serving.forward("team@a.example", &[ANN]);
    serving.forward("all@a.example", &["far@b.example", ANN, BOB]);
    serving.merge(&lost, 0);
    for (address, target) in [(ANN, ANN), (BOB, BOB), ("team@a.example", ANN)] {
        assert_eq!(serving.resolve(address).targets, [target]);
    }
    assert_eq!(serving.resolve("all@a.example").targets, ["far@b.example", BOB, ANN]);
}

#[test]
fn an_account_is_listed_if_the_lost_site_overrules_a_change_of_this_one() {
    let mut serving = Site { has_stamps: true, ..Site::with(&[ANN, BOB]) };
    let (mut lost, parted_ms) = (serving.clone(), serving.now.ms + 1);
    serving.now.ms += 1;
    serving.set(password(ANN, "reset")).unwrap();
    lost.now.ms += HOUR_MS;
    for address in [ANN, BOB] {
        lost.set(password(address, "later")).unwrap();
    }
    let listed = serving.merge(&lost, parted_ms).conflicts;
    assert_eq!(listed, [serving.mailbox(ANN).unwrap().mailbox]);
}

#[test]
fn an_app_password_of_a_removed_account_does_not_open_its_successor() {
    let mut recreating = Site { has_stamps: true, ..Site::with(&[ANN]) };
    let mut other = recreating.clone();
    recreating.set(AccountChange { remove: true, ..user(ANN) }).unwrap();
    recreating.set(password(ANN, "new")).unwrap();
    recreating.set(app(ANN, "own", "x")).unwrap();
    other.now.ms += HOUR_MS;
    other.set(app(ANN, "former", "y")).unwrap();
    for (mut serving, lost) in [(recreating.clone(), &other), (other.clone(), &recreating)] {
        serving.merge(lost, 0);
        assert_eq!(serving.app_names(ANN), ["own"]);
    }
}

#[test]
fn after_a_fenced_activation_no_clock_can_favour_the_lost_site() {
    let mut serving = Site::with(&[ANN]);
    let parted_ms = serving.now.ms + 1;
    let mut lost = serving.clone();
    lost.now.ms += HOUR_MS;
    lost.set(password(ANN, "earlier")).unwrap();
    serving.now.era += 1;
    serving.set(password(ANN, "later")).unwrap();
    assert_eq!(serving.merge(&lost, parted_ms).conflicts.len(), 1);
    assert_eq!(serving.account(ANN).unwrap().password_hash, "later");
}

#[test]
fn after_a_fork_only_the_times_count() {
    let mut serving = Site::with(&[ANN]);
    let mut rejected = serving.clone();
    serving.now.era += 1;
    serving.set(password(ANN, "earlier")).unwrap();
    rejected.now.ms += HOUR_MS;
    rejected.set(password(ANN, "later")).unwrap();
    let accounts = vec![rejected.account(ANN).unwrap()];
    let order = MergeAccounts { accounts, ignores_eras: true, ..MergeAccounts::default() };
    serving.order(Order::MergeAccounts(order));
    assert_eq!(serving.account(ANN).unwrap().password_hash, "later");
}

#[test]
fn a_change_wins_over_what_it_replaced_even_if_the_clock_went_back() {
    let mut serving = Site::with(&[ANN]);
    let lost = serving.clone();
    serving.now.ms = 0;
    serving.set(password(ANN, "changed")).unwrap();
    assert_eq!(serving.merge(&lost, lost.now.ms + 1), Merged::default());
    assert_eq!(serving.account(ANN).unwrap().password_hash, "changed");
}

#[test]
fn nothing_returns_after_a_purge_or_after_its_marker_was_dropped() {
    let mut serving = Site::with(&[ANN, BOB]);
    serving.set(app(BOB, "stolen", "x")).unwrap();
    let lost = serving.clone();
    let mailbox = serving.mailbox(ANN).unwrap().mailbox;
    serving.order(Order::Forget(Forget { mailbox: mailbox.clone() }));
    serving.set(without_app(BOB, "stolen")).unwrap();
    for number in 0..40 {
        serving.set(app(BOB, &number.to_string(), "x")).unwrap();
        serving.set(without_app(BOB, &number.to_string())).unwrap();
    }
    assert!(!serving.mentions("stolen"));
    let merged = serving.merge(&lost, u64::MAX);
    assert_eq!((merged.taken, merged.unlisted), (0, vec![mailbox]));
    assert!(serving.app_names(BOB).is_empty());
}

#[test]
fn nobody_can_log_in_to_a_mailbox_that_only_the_lost_site_has_deleted_or_purged() {
    const CAT: &str = "cat@a.example";
    let retire = |site: &mut Site, address: &str, kept_until_ms| {
        let mailbox = site.mailbox(address).unwrap().mailbox;
        site.order(Order::Retire(Retire { mailbox, kept_until_ms, only_if_deleted: false }));
    };
    let mut serving = Site::with(&[ANN, BOB, CAT]);
    retire(&mut serving, CAT, u64::MAX);
    let mut lost = serving.clone();
    retire(&mut serving, CAT, 0);
    retire(&mut lost, ANN, u64::MAX);
    lost.order(Order::Forget(Forget { mailbox: lost.mailbox(BOB).unwrap().mailbox }));
    serving.merge(&lost, 0);
    assert!(serving.account(ANN).unwrap().disabled && serving.account(BOB).is_none());
    assert!(!serving.account(CAT).unwrap().disabled);
    serving.set(AccountChange { disabled: Some(false), ..user(ANN) }).unwrap();
    assert_eq!(serving.merge(&lost, 0).taken, 0);
}

#[test]
fn a_denial_counts_even_if_only_the_lost_site_had_granted_the_access() {
    let disable = |disabled| AccountChange { disabled: Some(disabled), ..user(ANN) };
    let remove = AccountChange { remove: true, ..user(BOB) };
    let mut serving = Site::with(&[ANN, BOB]);
    serving.set(disable(true)).unwrap();
    serving.set(remove.clone()).unwrap();
    let mut lost = serving.clone();
    for change in [disable(false), app(ANN, "phone", "x"), password(BOB, "again")] {
        lost.set(change).unwrap();
    }
    serving.now.ms += HOUR_MS;
    serving.unmerged_before = serving.now;
    for change in [disable(true), without_app(ANN, "phone"), remove] {
        assert_ne!(serving.set(change.clone()), Ok(Effect::Unchanged));
        assert_eq!((serving.set(change), serving.written), (Ok(Effect::Unchanged), 0));
    }
    serving.merge(&lost, 0);
    assert!(serving.account(ANN).unwrap().disabled && serving.app_names(ANN).is_empty());
    assert!(serving.account(BOB).is_none());
}

#[test]
fn the_newest_sixteen_app_passwords_of_two_sites_are_kept() {
    let mut serving = Site::with(&[ANN]);
    let mut lost = serving.clone();
    serving.now.ms += HOUR_MS;
    for number in 0..10 {
        lost.set(app(ANN, &format!("old {number}"), "x")).unwrap();
        serving.set(app(ANN, &format!("new {number}"), "x")).unwrap();
    }
    serving.merge(&lost, 0);
    let names = serving.app_names(ANN);
    assert_eq!((names.len(), names[10].as_str()), (APP_PASSWORDS_MAX, "old 4"));
    assert_eq!(serving.merge(&lost, 0).taken, 0);
}

#[derive(Debug, Clone)]
enum Action {
    Password,
    Disable(bool),
    App(u8, bool),
    Remove,
    Forward(bool),
    Domain(bool),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        3 => Just(Action::Password),
        2 => any::<bool>().prop_map(Action::Disable),
        4 => (0..3_u8, any::<bool>()).prop_map(|(name, adds)| Action::App(name, adds)),
        1 => Just(Action::Remove),
        2 => any::<bool>().prop_map(Action::Forward),
        1 => any::<bool>().prop_map(Action::Domain),
    ]
}

/// `unique` differs for each action.
fn perform(site: &mut Site, action: &Action, unique: &str) {
    let change = match *action {
        Action::Password => password(ANN, unique),
        Action::Disable(disabled) => AccountChange { disabled: Some(disabled), ..user(ANN) },
        Action::App(name, true) => app(ANN, &name.to_string(), unique),
        Action::App(name, false) => without_app(ANN, &name.to_string()),
        Action::Remove => AccountChange { remove: true, ..user(ANN) },
        Action::Forward(is_set) => {
            let target = format!("{unique}@far.example");
            site.forward("sales@a.example", &[target.as_str()][..usize::from(is_set)]);
            return;
        }
        Action::Domain(remove) => {
            site.domain("b.example", remove);
            return;
        }
    };
    site.set(change).unwrap();
}

/// What users can observe, by name. Whatever is absent or empty is left out.
fn observed(site: &Site) -> BTreeMap<String, String> {
    let mut facts = BTreeMap::new();
    if let Some(account) = site.account(ANN) {
        facts.extend(
            account.app_passwords().map(|it| (format!("app {}", it.name), it.hash.clone())),
        );
        facts.insert("account".into(), "present".into());
        facts.insert("account password".into(), account.password_hash);
        facts.insert("account disabled".into(), if account.disabled { "yes" } else { "" }.into());
    }
    facts.insert("forward".into(), site.resolve("sales@a.example").targets.concat());
    let is_hosted = is_hosted(&site.state, "b.example").unwrap();
    facts.insert("domain".into(), if is_hosted { "yes" } else { "" }.into());
    facts.retain(|_, value| !value.is_empty());
    facts
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(59), failure_persistence: None, ..Config::default() })]

    /// The model knows no stamps: it replays the observable changes of both sites in the order in which they happened.
    #[test]
    fn a_merge_keeps_the_later_change_of_everything(
        common in prop::collection::vec(action(), 0..8),
        apart in prop::collection::vec((0..2_usize, action()), 0..24),
    ) {
        let mut site = Site::with(&[ANN]);
        for (number, action) in common.iter().enumerate() {
            perform(&mut site, action, &format!("common{number}"));
        }
        let mut model = observed(&site);
        let mut now = site.now;
        let mut sites = [site.clone(), site];
        let of_account = |name: &String| name.starts_with('a');
        for (number, (side, action)) in apart.iter().enumerate() {
            let site = &mut sites[*side];
            now.ms += 100;
            site.now = now;
            let before = observed(site);
            perform(site, action, &format!("apart{number}"));
            let after = observed(site);
            let is_renewed = before.get("account") != after.get("account");
            if is_renewed {
                model.retain(|name, _| !of_account(name));
            }
            let is_removed = !is_renewed && !model.contains_key("account");
            for name in before.keys().chain(after.keys()) {
                if before.get(name) != after.get(name) && !(is_removed && of_account(name)) {
                    model.remove(name);
                    model.extend(after.get(name).map(|value| (name.clone(), value.clone())));
                }
            }
        }
        for (serving, lost) in [(0, 1), (1, 0)] {
            let mut merged = sites[serving].clone();
            merged.merge(&sites[lost], 0);
            prop_assert_eq!(observed(&merged), model.clone());
            prop_assert_eq!(merged.merge(&sites[lost], 0).taken, 0);
            prop_assert_eq!(merged.merge(&sites[serving], 0).taken, 0);
        }
    }

    #[test]
    fn an_account_is_reported_for_the_same_changes_if_the_lost_sites_clock_was_set_back(
        common in prop::collection::vec(action(), 0..8),
        here in prop::collection::vec(action(), 0..8),
        there in prop::collection::vec(action(), 0..4),
    ) {
        let after = |site: &Site, ms, actions: &[Action], name: &str| {
            let mut site = site.clone();
            site.now.ms = ms;
            for (number, action) in actions.iter().enumerate() {
                perform(&mut site, action, &format!("{name}{number}"));
            }
            site
        };
        let shared = after(&Site { has_stamps: true, ..Site::with(&[ANN]) }, HOUR_MS, &common, "common");
        let serving = after(&shared, 4 * HOUR_MS, &here, "here");
        let is_reported = |lost: &Site| !serving.clone().merge(lost, 2 * HOUR_MS).conflicts.is_empty();
        prop_assert!(!is_reported(&shared));
        // The time of the parting is only a lower bound.
        prop_assert!(serving.clone().merge(&shared, 0).conflicts.is_empty());
        let [right, wrong] = [3 * HOUR_MS, HOUR_MS + 1_000].map(|ms| after(&shared, ms, &there, "there"));
        prop_assert_eq!(is_reported(&wrong), is_reported(&right));
        prop_assert!(is_reported(&after(&shared, 0, &there, "there")) || !is_reported(&right));
    }

    #[test]
    fn wrong_clocks_do_not_keep_two_sites_from_agreeing(
        apart in prop::collection::vec((0..2_usize, 0..2_000_u64, action()), 0..24),
    ) {
        let mut sites = [Site::with(&[ANN]), Site::with(&[ANN])];
        for (number, (side, ms, action)) in apart.iter().enumerate() {
            sites[*side].now.ms = *ms;
            perform(&mut sites[*side], action, &format!("apart{number}"));
        }
        let [mut left, mut right] = sites.clone();
        left.merge(&sites[1], 0);
        right.merge(&sites[0], 0);
        prop_assert_eq!(observed(&left), observed(&right));
        // Whatever was merged, the next change is the later one.
        left.set(password(ANN, "last")).unwrap();
        left.merge(&right, 0);
        prop_assert_eq!(left.account(ANN).unwrap().password_hash, "last");
    }
}
