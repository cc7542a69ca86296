use alloc::collections::{BTreeMap, BTreeSet};
use alloc::{format, vec};

use dag_types::Generation;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;
use crate::accounts::release::Join;
use crate::accounts::scene::{ANN, BOB, Site, password};
use crate::accounts::{self, AccountChange};
use crate::holds::{self, ConfirmHolds, SetHolds};
use crate::report::{DismissReport, ReportChanges};
use crate::{Forget, Order, Place, PlacedMailbox};

const CAT: &str = "cat@a.example";
const HR: &str = "hr@a.example";
const LIST: &str = "list@a.example";
/// It is later than every time that an action has.
const PARTED_MS: u64 = 600_000;
const KEPT_MS: u64 = 1 << 40;

fn id(number: u8) -> MailboxId {
    MailboxId([number; 16])
}

fn bytes(number: u8) -> Bytes {
    vec![number; 16].into()
}

/// One order of each kind, for a directory that has this mailbox.
pub(crate) fn samples(mailbox: Bytes) -> Vec<Order> {
    let mut old = common();
    old.rename(1, ANN, CAT);
    old.purge(2);
    let merge = |step: Step| {
        let entries = EntryReader::new(step).next_entries(&old.state).unwrap();
        let (step, databases) = (step.into(), vec![16]);
        Order::MergeMailboxes(MergeMailboxes { step, entries, databases, ..Default::default() })
    };
    let change =
        UnmergedChange { mailbox: mailbox.clone(), text: "x".into(), ..Default::default() };
    vec![
        merge(Step::Release),
        merge(Step::Claim),
        Order::DismissReport(DismissReport { mailbox: mailbox.clone() }),
        Order::ReportChanges(ReportChanges { changes: vec![change] }),
        Order::Join(Join { source: mailbox.clone(), target: bytes(2) }),
        Order::RestoreReleases(crate::accounts::release::RestoreReleases {
            releases: vec![Default::default()],
        }),
        Order::SetHolds(SetHolds { mailboxes: vec![mailbox], is_held: true }),
        Order::ConfirmHolds(ConfirmHolds { database: 16, generation: 2 }),
    ]
}

/// Ann has the mailbox 1, and Bob has 2.
fn common() -> Site {
    let mut site = Site { has_stamps: true, ..Site::with(&[]) };
    site.create(1, ANN);
    site.create(2, BOB);
    site
}

impl Site {
    /// The password is the mailbox's number.
    fn create(&mut self, number: u8, address: &str) {
        if self.mailbox(address).is_none() {
            let user = password(address, &number.to_string());
            self.set(AccountChange { mailbox: bytes(number), ..user }).unwrap();
        }
    }

    fn readdress(&mut self, number: u8, add: &[&str], remove: &[&str]) {
        let [add, remove] = [add, remove].map(|it| it.iter().map(|it| it.to_string()).collect());
        self.order(Order::ChangeAddresses(ChangeAddresses { mailbox: bytes(number), add, remove }));
    }

    fn rename(&mut self, number: u8, from: &str, to: &str) {
        self.readdress(number, &[to], &[from]);
    }

    /// Removes and adds the primary address, which becomes the last alias.
    fn demote(&mut self, number: u8) {
        let primary = self.addresses(number).remove(0);
        self.readdress(number, &[&primary], &[&primary]);
    }

    fn retire(&mut self, number: u8, is_deleted: bool) {
        let kept_until_ms = u64::from(is_deleted) * KEPT_MS;
        self.order(Order::Retire(Retire {
            mailbox: bytes(number),
            kept_until_ms,
            ..Retire::default()
        }));
    }

    fn purge(&mut self, number: u8) {
        self.retire(number, true);
        self.order(Order::Forget(Forget { mailbox: bytes(number) }));
    }

    fn restore(&mut self, number: u8, address: &str) {
        let placed = PlacedMailbox {
            mailbox: bytes(number),
            addresses: vec![address.into()],
            ..Default::default()
        };
        self.order(Order::Place(Place { database: 16, mailboxes: vec![placed] }));
    }

    fn record(&self, number: u8) -> Option<MailboxRecord> {
        query::by_id(&self.state, id(number)).unwrap()
    }

    fn addresses(&self, number: u8) -> Vec<String> {
        self.record(number).iter().flat_map(|it| it.texts().map(String::from)).collect()
    }

    fn is_parked(&self, number: u8) -> bool {
        self.addresses(number) == [address::parked(id(number)).as_str()]
    }

    fn reported(&self) -> Vec<(u8, ChangeKind)> {
        let (mut all, mut from) = (Vec::new(), Bytes::new());
        loop {
            let page = report::page(&self.state, &from, 2).unwrap();
            all.extend(page.changes.iter().map(|it| (it.mailbox[0], it.kind())));
            if page.next.is_empty() {
                return all;
            }
            from = page.next;
        }
    }

    /// Merges as a node does. `spared` are the mailboxes with mail that the old copy never saw.
    fn merge_all(&mut self, old: &Site, spared: &[u8]) {
        self.merge_since(old, spared, 0);
    }

    fn merge_since(&mut self, old: &Site, spared: &[u8], parted_ms: u64) {
        for step in [Step::Release, Step::Claim] {
            let mut reader = EntryReader::new(step);
            let mut all = Vec::new();
            while let entries = reader.next_entries(&old.state).unwrap()
                && !entries.is_empty()
            {
                all.extend(entries);
            }
            // A page can end anywhere.
            for entries in all.chunks(2).map(<[_]>::to_vec) {
                let (step, kept_ms, databases) = (step.into(), KEPT_MS, vec![16]);
                let order =
                    MergeMailboxes { step, entries, kept_ms, databases, ignores_eras: false };
                let Outcome::MergedMailboxes(merged) = self.order(Order::MergeMailboxes(order))
                else {
                    panic!("not a merge");
                };
                for mailbox in merged.purged {
                    let changes = vec![UnmergedChange::new(id(mailbox[0]), ChangeKind::Purge)];
                    self.order(match spared.contains(&mailbox[0]) {
                        true => Order::ReportChanges(ReportChanges { changes }),
                        false => Order::Forget(Forget { mailbox }),
                    });
                }
            }
        }
        self.merge(old, parted_ms);
    }
}

#[test]
fn renames_swaps_and_moved_aliases_are_merged() {
    let mut serving = common();
    serving.readdress(1, &[HR], &[]);
    let mut lost = serving.clone();
    lost.readdress(1, &[CAT], &[ANN, HR]);
    lost.readdress(2, &[ANN, HR], &[BOB]);
    lost.rename(1, CAT, BOB);
    lost.create(3, CAT);
    serving.merge_all(&lost, &[]);
    assert_eq!([1, 2, 3].map(|it| serving.addresses(it)), [vec![BOB], vec![ANN, HR], vec![CAT]]);
    assert_eq!(serving.account(ANN).unwrap().password_hash, "2");
    assert_eq!(serving.reported(), []);
}

#[test]
fn a_mailbox_whose_address_is_taken_is_parked_with_its_own_account() {
    let mut serving = common();
    let mut lost = serving.clone();
    lost.create(3, CAT);
    lost.create(4, HR);
    serving.create(5, CAT);
    serving.readdress(1, &[HR], &[]);
    serving.merge_all(&lost, &[]);
    assert!(serving.is_parked(3) && serving.is_parked(4));
    assert_eq!([CAT, HR].map(|it| serving.account(it).unwrap().password_hash), ["5", "1"]);
    assert_eq!(serving.account(address::parked(id(3)).as_str()).unwrap().password_hash, "3");
    assert_eq!(serving.reported(), [(3, ChangeKind::Address), (4, ChangeKind::Address)]);
    let cat = address::Address::parse(CAT).unwrap();
    assert!(crate::accounts::release::has_former_owner(&serving.state, &cat).unwrap());
    serving.readdress(1, &[], &[HR]);
    serving.readdress(4, &[HR], &[]);
    assert_eq!(serving.reported(), [(3, ChangeKind::Address)]);
    serving.order(Order::DismissReport(DismissReport::default()));
    assert_eq!(serving.reported(), []);
}

#[test]
fn a_reservation_from_before_the_loss_passes_its_id_to_nobody() {
    let mut serving = common();
    for (number, address) in [(3, CAT), (4, HR)] {
        serving.step(vec![AccountChange { mailbox: bytes(number), ..password(address, "") }]);
    }
    serving.at.term = Generation(2).base_term();
    serving.now.ms += crate::RESERVED_MS;
    let (request_id, address, candidates) = ("r".into(), HR.into(), vec![16]);
    let reserve =
        crate::Reserve { request_id, address, mailbox: bytes(6), database: 0, candidates };
    serving.order(Order::Reserve(reserve));
    serving.set(AccountChange { mailbox: bytes(5), ..password(CAT, "") }).unwrap();
    assert_eq!([CAT, HR].map(|it| serving.mailbox(it).unwrap().id()), [id(5), id(6)]);
}

#[test]
fn a_purge_is_repeated_or_spared_once_and_frees_the_address_either_way() {
    let mut serving = common();
    let mut lost = serving.clone();
    for (purged, new, address) in [(1, 3, ANN), (2, 4, BOB)] {
        lost.purge(purged);
        lost.create(new, address);
    }
    serving.merge_all(&lost, &[2]);
    serving.merge_all(&lost, &[]);
    assert!(serving.record(1).is_none() && !serving.record(2).unwrap().is_live());
    assert_eq!([ANN, BOB].map(|it| serving.account(it).unwrap().password_hash), ["3", "4"]);
    assert_eq!(serving.reported(), [(2, ChangeKind::Purge)]);
    serving.retire(2, false);
    serving.merge_all(&lost, &[]);
    assert!(serving.record(2).unwrap().is_live() && serving.is_parked(2));
    assert_eq!(serving.reported(), [(2, ChangeKind::NoAddress)]);
}

#[test]
fn a_mailbox_whose_purge_was_spared_keeps_an_address_by_which_it_is_known() {
    let mut serving = common();
    serving.readdress(2, &[HR], &[]);
    let mut lost = serving.clone();
    lost.readdress(2, &[CAT], &[BOB, HR]);
    lost.purge(2);
    serving.merge_all(&lost, &[2]);
    assert_eq!(serving.addresses(2), [BOB]);
}

#[test]
fn a_purge_here_is_not_undone_whatever_the_clocks_say() {
    let mut serving = common();
    let mut lost = serving.clone();
    lost.now.ms += 3_600_000;
    lost.create(3, CAT);
    lost.readdress(1, &[HR], &[]);
    serving.create(4, CAT);
    serving.purge(4);
    serving.purge(1);
    assert!(!serving.mentions("ann@") && !serving.mentions("cat@"));
    serving.merge_all(&lost, &[]);
    assert!(serving.record(1).is_none() && serving.mailbox(CAT).is_none());
    assert!(serving.is_parked(3) && !serving.record(3).unwrap().is_live());
    assert!(serving.reported().contains(&(3, ChangeKind::PurgedAddress)));
    serving.purge(3);
    assert!(serving.reported().is_empty() && !serving.mentions("cat@"));
}

#[test]
fn a_restore_at_either_site_outlasts_the_purge_that_it_undid() {
    let mut purged = common();
    purged.purge(1);
    let mut restored = purged.clone();
    restored.restore(1, ANN);
    for (mut serving, lost) in [(purged.clone(), &restored), (restored.clone(), &purged)] {
        serving.merge_all(lost, &[]);
        assert!(serving.record(1).unwrap().is_live() && serving.addresses(1) == [ANN]);
    }
}

#[test]
fn without_stamps_a_difference_is_reported_and_nothing_is_taken() {
    let mut serving = Site::with(&[]);
    serving.create(1, ANN);
    serving.create(2, BOB);
    let mut lost = serving.clone();
    lost.rename(1, ANN, CAT);
    lost.create(3, ANN);
    lost.retire(2, true);
    serving.has_stamps = true;
    serving.merge_all(&lost, &[]);
    assert!(serving.addresses(1) == [ANN] && serving.is_parked(3));
    assert!(serving.account(BOB).unwrap().disabled);
    use ChangeKind::{Address, AddressRemoval, Deletion};
    assert_eq!(
        serving.reported(),
        [(1, Address), (1, AddressRemoval), (2, Deletion), (3, Address)]
    );
}

#[test]
fn an_address_stays_removed_after_its_stamp_was_dropped() {
    let mut serving = common();
    serving.readdress(1, &[HR], &[]);
    let lost = serving.clone();
    serving.readdress(1, &[], &[HR]);
    for text in (0..=ADDRESSES_MAX).map(|number| format!("{number}@a.example")) {
        serving.readdress(1, &[&text], &[]);
        serving.readdress(1, &[], &[&text]);
    }
    assert_eq!(stamps::of(&serving.state, &id(1).0).unwrap().addresses.len(), ADDRESSES_MAX + 1);
    serving.merge_all(&lost, &[]);
    assert_eq!(serving.addresses(1), [ANN]);
}

#[test]
fn holds_are_recorded_for_listed_mailboxes_and_confirmed_for_one_generation() {
    let mut site = common();
    site.order(Order::SetHolds(SetHolds { mailboxes: vec![bytes(1), bytes(9)], is_held: true }));
    site.order(Order::ConfirmHolds(ConfirmHolds { database: 16, generation: 2 }));
    site.create(3, CAT);
    site.rename(1, ANN, HR);
    assert_eq!(holds::all(&site.state).unwrap(), [site.record(1).unwrap()]);
    let confirmed = |it| holds::are_confirmed(&site.state, DatabaseId(16), Generation(it)).unwrap();
    assert_eq!([2, 3].map(confirmed), [true, false]);
    site.order(Order::SetHolds(SetHolds { mailboxes: vec![bytes(1)], is_held: false }));
    assert_eq!(holds::all(&site.state).unwrap(), []);
}

const NAMES: [&str; 5] = [ANN, BOB, CAT, HR, "x@a.example"];

/// A kind of action, a mailbox among those that the site has, an address, and the site's clock.
type Action = (u8, usize, usize, u64);

/// The kinds from 9 on change a mailbox's own forward, and those from 12 on change a list.
fn actions(most: usize, kinds: u8) -> impl Strategy<Value = Vec<Action>> {
    prop::collection::vec((0..kinds, 0..8_usize, 0..NAMES.len(), 0..5_000_u64), 0..most)
}

/// New mailboxes get numbers from `first` on. Returns the state after each action.
fn perform(site: &mut Site, actions: &[Action], first: u8) -> Vec<Site> {
    let mut states = vec![site.clone()];
    for (new, &(kind, mailbox, name, ms)) in (first..).zip(actions) {
        let all = query::all(&site.state).unwrap();
        let (record, name) = (all.get(mailbox % all.len().max(1)), NAMES[name]);
        site.now.ms = ms;
        match (kind, record.map(|it| (it.mailbox[0], it.address.as_str()))) {
            (0 | 1, _) | (_, None) => site.create(new, name),
            (2, Some((number, _))) => site.readdress(number, &[name], &[]),
            (3, Some((number, _))) => site.readdress(number, &[], &[name]),
            (5, Some((number, _))) if ms % 2 == 0 => {
                site.readdress(number, &[name], &[]);
                site.demote(number);
            }
            (4 | 5, Some((number, primary))) => site.rename(number, primary, name),
            (6 | 7, Some((number, _))) => site.retire(number, kind == 6),
            (8, Some((number, _))) => site.purge(number),
            (12.., Some((_, primary))) => {
                let targets = [primary, &format!("{new}@far.example")];
                site.forward(LIST, if kind == 12 { &[] } else { &targets });
            }
            (_, Some((number, primary))) => {
                let private = format!("{number}@{new}.private.example");
                let targets = [primary, &private];
                site.forward(primary, if kind == 9 { &[] } else { &targets });
            }
        }
        states.push(site.clone());
    }
    states
}

/// Whether each mailbox is live, and its addresses. Fails unless the index and the counts agree with that.
fn observed(site: &Site) -> BTreeMap<u8, (bool, BTreeSet<String>)> {
    let all = query::all(&site.state).unwrap();
    let owners = all.iter().flat_map(|it| it.texts().map(move |text| (text.to_string(), it.id())));
    let mut owners: Vec<_> = owners.collect();
    owners.sort();
    let index = query::page(&site.state, "", 1_000).unwrap();
    assert_eq!(owners, index.into_iter().map(|(text, it)| (text, it.id())).collect::<Vec<_>>());
    let counted = [16, 17].map(|it| query::count(&site.state, DatabaseId(it)).unwrap());
    assert_eq!(counted.iter().sum::<u64>(), all.len() as u64);
    all.iter()
        .map(|it| (it.mailbox[0], (it.is_live(), it.texts().map(String::from).collect())))
        .collect()
}

fn forwards(site: &Site) -> Vec<(String, Vec<accounts::Target>)> {
    let rows = accounts::page(&site.state, accounts::FORWARDS, &[], 99).unwrap().0;
    let present = rows.into_iter().filter(accounts::ForwardRecord::is_present);
    present.map(|it| (it.source, it.targets)).collect()
}

proptest! {
    #![proptest_config(Config { cases: 1_000, rng_seed: RngSeed::Fixed(75), failure_persistence: None, ..Config::default() })]

    #[test]
    fn whatever_only_the_lost_site_did_to_mailboxes_is_repeated(before in actions(8, 9), apart in actions(16, 9)) {
        let mut serving = common();
        perform(&mut serving, &before, 10);
        let mut lost = serving.clone();
        perform(&mut lost, &apart, 100);
        serving.merge_all(&lost, &[]);
        prop_assert_eq!(observed(&serving), observed(&lost));
        let primaries = |site: &Site| query::all(&site.state).unwrap().into_iter().map(|it| it.address).collect::<Vec<_>>();
        prop_assert_eq!(primaries(&serving), primaries(&lost));
        prop_assert_eq!(serving.reported(), []);
    }

    #[test]
    fn a_change_of_a_mailbox_is_applied_or_reported_whatever_the_clocks_say(
        before in actions(8, 9), here in actions(12, 9), there in actions(12, 9),
    ) {
        let mut serving = common();
        perform(&mut serving, &before, 10);
        let (mut lost, shared) = (serving.clone(), observed(&serving));
        serving.now.era += 1;
        perform(&mut serving, &here, 50);
        perform(&mut lost, &there, 100);
        serving.merge_all(&lost, &[]);
        let (there, now, reported) = (observed(&lost), observed(&serving), serving.reported());
        for (number, was) in &shared {
            let (Some(there), Some(now)) = (there.get(number), now.get(number)) else { continue };
            let has = |kind| reported.contains(&(*number, kind));
            prop_assert!(there.1.difference(&was.1).all(|it| now.1.contains(it) || has(ChangeKind::Address)));
            prop_assert!(was.1.difference(&there.1).all(|it| !now.1.contains(it) || has(ChangeKind::AddressRemoval)));
            prop_assert!([was.0, now.0].contains(&there.0) || has(ChangeKind::Deletion) || has(ChangeKind::Undeletion));
        }
    }

    #[test]
    fn nothing_is_reported_that_its_own_site_has_superseded(
        before in actions(8, 9), apart in actions(16, 9), lag in 0..16_usize,
    ) {
        let mut other = common();
        perform(&mut other, &before, 10);
        let mut changing = other.clone();
        let copies = perform(&mut changing, &apart, 100);
        other.merge_all(&changing, &[]);
        for mut site in [changing, other] {
            site.merge_all(&copies[lag % copies.len()], &[]);
            prop_assert_eq!(site.reported(), []);
        }
    }

    #[test]
    fn whatever_only_the_lost_site_did_to_a_list_is_repeated(
        before in actions(8, 15), apart in actions(16, 15),
    ) {
        let mut serving = common();
        perform(&mut serving, &before, 10);
        let mut lost = serving.clone();
        perform(&mut lost, &apart, 100);
        serving.merge_since(&lost, &[], PARTED_MS);
        let list = |site: &Site| {
            let targets = accounts::forward(&site.state, LIST).unwrap().unwrap_or_default().targets;
            // Any address of a member reaches it.
            let member = |it: accounts::Target| site.mailbox(&it.folded).map(|it| it.id()).ok_or(it);
            Vec::from_iter(targets.into_iter().map(member))
        };
        prop_assert_eq!(list(&serving), list(&lost));
        prop_assert!(!serving.reported().contains(&(0, ChangeKind::Forward)));
    }

    #[test]
    fn whatever_only_the_lost_site_did_to_own_forwards_is_repeated(
        before in actions(8, 12), apart in actions(16, 12),
    ) {
        let mut serving = common();
        perform(&mut serving, &before, 10);
        let mut lost = serving.clone();
        perform(&mut lost, &apart, 100);
        serving.merge_all(&lost, &[]);
        prop_assert_eq!(forwards(&serving), forwards(&lost));
        prop_assert_eq!(serving.reported(), []);
    }

    /// Each site may rename Ann. The lost one changes her forward or her list, and the serving one may do so too.
    #[test]
    fn a_change_of_a_forward_is_applied_or_reported_whatever_the_lost_sites_clock_says(
        (is_own, has_markers, is_set_back) in any::<(bool, bool, bool)>(),
        (renames_here, keeps_names) in any::<(bool, bool)>(),
        steps in prop::collection::vec((any::<bool>(), 0..6_usize), 0..8),
    ) {
        let names = [ANN, CAT, HR];
        let source = |site: &Site| if is_own { site.addresses(1).remove(0) } else { LIST.into() };
        let set = |site: &mut Site, to: Option<&str>| {
            let own = site.addresses(1).remove(0);
            site.forward(&source(site), &to.map_or(vec![], |to| vec![&own[..], to]))
        };
        let outside = |site: &Site| site.resolve(&source(site)).targets.get(1).cloned();
        let mut shared = common();
        set(&mut shared, Some(PRIVATE));
        for name in names[1..].iter().filter(|_| has_markers) {
            shared.forward(name, &[BOB]);
            shared.forward(name, &[]);
        }
        let (mut sites, mut has_changed) = ([shared.clone(), shared.clone()], [false; 2]);
        for (number, (is_here, kind)) in steps.into_iter().enumerate() {
            let site = &mut sites[usize::from(is_here)];
            site.now.ms = if is_set_back && !is_here { 0 } else { PARTED_MS + 100 * number as u64 };
            if kind >= names.len() {
                let to = format!("{number}@far.example");
                let effect = set(site, (kind > names.len()).then_some(&to[..]));
                has_changed[usize::from(is_here)] |= effect != accounts::Effect::Unchanged;
            } else if is_here == renames_here && keeps_names {
                site.readdress(1, &[names[kind]], &[]);
                site.demote(1);
            } else if is_here == renames_here && site.addresses(1) != [names[kind]] {
                site.rename(1, &site.addresses(1)[0], names[kind]);
            }
        }
        let [lost, serving] = sites;
        let mut site = serving.clone();
        for old in [&lost, &lost, &shared] {
            site.merge_since(old, &[], PARTED_MS);
            let is_reported = !site.reported().is_empty();
            prop_assert!(site.addresses(1)[1..].iter().all(|it| !site.resolve(it).is_forwarded));
            match has_changed {
                [true, true] if outside(&site) != outside(&lost) => {
                    prop_assert_eq!((outside(&site), is_reported), (outside(&serving), true));
                }
                [true, true] => {}
                [true, false] => prop_assert_eq!((outside(&site), is_reported), (outside(&lost), false)),
                [false, _] => prop_assert_eq!((outside(&site), is_reported), (outside(&serving), false)),
            }
        }
    }

    #[test]
    fn no_merge_gives_a_mailbox_or_an_address_to_the_wrong_person(
        before in actions(8, 12), here in actions(12, 12), there in actions(12, 12), lag in 0..12_usize,
    ) {
        let mut serving = common();
        perform(&mut serving, &before, 10);
        let (mut lost, shared) = (serving.clone(), observed(&serving));
        perform(&mut serving, &here, 50);
        let copies = perform(&mut lost, &there, 100);
        let lagging = &copies[lag % copies.len()];
        let merged = |old: &[&Site]| {
            let mut site = serving.clone();
            old.iter().for_each(|old| site.merge_all(old, &[]));
            site
        };
        let site = merged(&[&lost]);
        let (here, there, now, reported) = (observed(&serving), observed(&lost), observed(&site), site.reported());
        for (number, (_, addresses)) in &now {
            let account = accounts::account(&site.state, &id(*number).0).unwrap();
            prop_assert!(account.is_none_or(|it| it.password_hash == number.to_string()));
            prop_assert!(here.contains_key(number) || !shared.contains_key(number), "a purge was undone");
            let had = |side: &BTreeMap<u8, (bool, BTreeSet<String>)>, text| side.get(number).is_some_and(|it| it.1.contains(text));
            prop_assert!(addresses.iter().all(|it| had(&here, it) || had(&there, it) || address::is_parked(it)));
        }
        for (source, targets) in forwards(&site) {
            let owner = site.mailbox(&source).map_or(0, |it| it.mailbox[0]);
            let is_own = |text: &str| text.starts_with(&format!("{owner}@")) || now[&owner].1.contains(text);
            prop_assert!(owner != 0 && targets.iter().all(|it| is_own(&it.folded)), "{source}");
        }
        for (number, kept) in here.iter().filter(|(number, _)| !shared.contains_key(number)) {
            prop_assert_eq!(now.get(number), Some(kept));
        }
        for (number, new) in there.iter().filter(|(number, _)| !shared.contains_key(number)) {
            let is_reported = reported.iter().any(|(it, _)| it == number);
            prop_assert!(now.get(number).is_some_and(|it| it == new || is_reported));
        }
        prop_assert_eq!(&observed(&merged(&[&lost, &lost])), &now);
        prop_assert_eq!(&observed(&merged(&[&lost, lagging])), &now);
        // A lagging copy can have a mailbox under a purged address that it has given up since.
        let mut other = merged(&[lagging]);
        if other.reported().iter().all(|(_, kind)| *kind != ChangeKind::PurgedAddress) {
            other.merge_all(&lost, &[]);
            let superseded = |number: &u8| reported.contains(&(*number, ChangeKind::PurgedAddress));
            let without = |mut all: BTreeMap<u8, _>| { all.retain(|number, _| !superseded(number)); all };
            prop_assert_eq!(without(observed(&other)), without(now));
        }
    }
}

#[test]
fn a_rename_at_the_lost_site_breaks_no_list() {
    let mut serving = common();
    serving.forward(HR, &[ANN]);
    let mut lost = serving.clone();
    lost.rename(1, ANN, CAT);
    serving.merge_all(&lost, &[]);
    assert_eq!(serving.resolve(HR).targets, [CAT]);
}

#[test]
fn a_purged_mailbox_leaves_no_forward_at_an_address_that_only_the_lost_site_gave_it() {
    let mut serving = common();
    let mut lost = serving.clone();
    lost.rename(1, ANN, CAT);
    lost.forward(CAT, &[CAT, "ann@private.example"]);
    lost.forward(HR, &[CAT, BOB]);
    serving.purge(1);
    serving.merge_all(&lost, &[]);
    serving.create(3, CAT);
    assert_eq!(serving.resolve(CAT).targets, [CAT]);
    assert_eq!(serving.resolve(HR).targets, [BOB]);
}

#[test]
fn a_forward_captures_no_mailbox_that_the_other_site_created() {
    let (mut forwarding, mut creating) = (common(), common());
    forwarding.forward(CAT, &["former@private.example"]);
    creating.create(3, CAT);
    let lost = creating.clone();
    creating.merge_all(&forwarding, &[]);
    assert_eq!(creating.resolve(CAT).targets, [CAT]);
    assert_eq!(creating.reported(), [(3, ChangeKind::Forward)]);
    forwarding.merge_all(&lost, &[]);
    assert!(forwarding.mailbox(CAT).is_none());
    assert_eq!(forwarding.reported(), [(3, ChangeKind::Address)]);
}

#[test]
fn no_forward_is_reported_for_repetition_at_an_address_of_somebody_else() {
    let (mut serving, mut lost) = (common(), common());
    lost.create(3, CAT);
    lost.forward(CAT, &[CAT, "cat@private.example"]);
    lost.forward(HR, &[CAT, BOB]);
    lost.forward("dan@example.org", &["dan@private.example"]);
    lost.forward("solo@example.org", &[CAT]);
    serving.create(4, CAT);
    serving.create(5, "dan@example.org");
    serving.merge_all(&lost, &[]);
    let changes = crate::report::page(&serving.state, &[], 100).unwrap().changes;
    let forwards: Vec<_> = changes.iter().filter(|it| it.kind() == ChangeKind::Forward).collect();
    assert!(!forwards.is_empty() && forwards.iter().all(|it| !it.text.starts_with('\n')));
    assert!(forwards.iter().all(|it| it.number == 1 && it.mailbox != bytes(4)), "{forwards:?}");
}

#[test]
fn the_record_of_a_sync_does_not_cover_the_block_of_an_operator_at_the_other_site() {
    let change = |source: Option<&str>| AccountChange {
        disabled: Some(true),
        source_hash: source.map(String::from),
        ..accounts::scene::user(ANN)
    };
    let (mut blocked, mut synced) = (common(), common());
    blocked.set(change(None)).unwrap();
    synced.now.ms += 100;
    synced.set(change(Some("blocked by the sync"))).unwrap();
    for (mut serving, lost) in [(blocked.clone(), &synced), (synced.clone(), &blocked)] {
        for _ in 0..2 {
            serving.merge_all(lost, &[]);
            let account = accounts::account(&serving.state, &bytes(1)).unwrap().unwrap();
            assert_eq!((account.disabled, account.source_hash.as_str()), (true, ""));
        }
    }
}

const PRIVATE: &str = "ann@private.example";
const NEWER: &str = "ann@newer.example";

/// Merges twice, and then an older copy, which must both change nothing.
fn merged(mut serving: Site, lost: &Site, older: &Site) -> Site {
    serving.merge_all(lost, &[]);
    for old in [lost, older] {
        let before = forwards(&serving);
        serving.merge_all(old, &[]);
        assert_eq!(forwards(&serving), before);
    }
    serving
}

#[test]
fn a_change_of_its_own_forward_follows_a_mailbox_that_the_other_site_renames() {
    let renames: [(fn(&mut Site), &str); 4] = [
        (|site| site.rename(1, ANN, CAT), CAT),
        (
            |site| {
                site.rename(1, ANN, "x@a.example");
                site.rename(1, "x@a.example", CAT);
            },
            CAT,
        ),
        (
            |site| {
                site.rename(1, ANN, CAT);
                site.create(3, ANN);
            },
            CAT,
        ),
        (
            |site| {
                site.rename(1, ANN, CAT);
                site.rename(2, BOB, ANN);
                site.rename(1, CAT, BOB);
            },
            BOB,
        ),
    ];
    let changes = [
        (None, Some(NEWER)),
        (Some(PRIVATE), Some(NEWER)),
        (Some(PRIVATE), None),
        (Some(PRIVATE), Some(PRIVATE)),
    ];
    let mut wrong = Vec::new();
    for (way, (rename, name)) in renames.into_iter().enumerate() {
        for (before, after) in changes {
            for (is_renamed_here, adds_alias) in
                [(true, false), (true, true), (false, false), (false, true)]
            {
                let set = |site: &mut Site, to: Option<&str>| {
                    site.forward(ANN, &to.map_or(vec![], |to| vec![ANN, to]));
                };
                let mut shared = common();
                set(&mut shared, before);
                shared.now.ms += 1_000;
                let (mut renaming, mut changing) = (shared.clone(), shared.clone());
                rename(&mut renaming);
                set(&mut changing, after);
                if adds_alias {
                    changing.readdress(1, &[HR], &[]);
                }
                let site = match is_renamed_here {
                    true => merged(renaming, &changing, &shared),
                    false => merged(changing, &renaming, &shared),
                };
                let wanted = Vec::from_iter([name].into_iter().chain(after));
                let is_right = site.resolve(name).targets == wanted
                    && site.addresses(1) == [name, HR][..=usize::from(adds_alias)]
                    && [ANN, HR].iter().all(|it| !site.resolve(it).is_forwarded);
                wrong.extend((!is_right).then_some((
                    way,
                    before,
                    after,
                    is_renamed_here,
                    adds_alias,
                )));
            }
        }
    }
    assert!(wrong.is_empty(), "{} cases: {wrong:?}", wrong.len());
}

#[test]
fn the_later_of_two_changes_of_a_renamed_mailboxs_forward_is_kept() {
    let mut shared = common();
    shared.forward(ANN, &[ANN, PRIVATE]);
    let (mut renaming, mut removing) = (shared.clone(), shared.clone());
    renaming.rename(1, ANN, CAT);
    renaming.forward(CAT, &[CAT, NEWER]);
    removing.now.ms += 1_000;
    removing.forward(ANN, &[]);
    for (serving, lost) in [(&renaming, &removing), (&removing, &renaming)] {
        assert_eq!(merged(serving.clone(), lost, &shared).resolve(CAT).targets, [CAT]);
    }
    renaming.now.ms += 2_000;
    renaming.forward(CAT, &[NEWER]);
    assert_eq!(merged(removing.clone(), &renaming, &shared).resolve(CAT).targets, [NEWER]);
    renaming.merge_all(&removing, &[]);
    assert_eq!(renaming.resolve(CAT).targets, [NEWER]);
    assert_eq!(report::page(&renaming.state, &[], 9).unwrap().changes[0].text, CAT);
}

#[test]
fn an_alias_keeps_its_forward_when_either_site_makes_it_the_primary_address() {
    let mut shared = common();
    shared.readdress(1, &[HR], &[]);
    shared.forward(HR, &[BOB]);
    shared.forward(ANN, &[ANN, PRIVATE]);
    let mut renaming = shared.clone();
    renaming.readdress(1, &[], &[ANN]);
    for (serving, lost) in [(&renaming, &shared), (&shared, &renaming)] {
        assert_eq!(merged(serving.clone(), lost, &shared).resolve(HR).targets, [BOB]);
    }
}

#[test]
fn of_two_different_new_addresses_only_the_primary_one_has_the_own_forward() {
    let mut shared = common();
    shared.forward(ANN, &[ANN, PRIVATE]);
    for is_lost_later in [false, true] {
        let (mut serving, mut lost) = (shared.clone(), shared.clone());
        if is_lost_later { &mut lost } else { &mut serving }.now.ms += 60_000;
        serving.rename(1, ANN, HR);
        lost.rename(1, ANN, CAT);
        let site = merged(serving, &lost, &shared);
        let [primary, alias] = &site.addresses(1)[..] else { panic!("{:?}", site.addresses(1)) };
        assert_eq!(site.resolve(primary).targets, [primary.as_str(), PRIVATE]);
        assert_eq!(site.resolve(alias).targets, [alias.as_str()]);
    }
}

/// Both sites have added Cat. The lost site's one is the mailbox 3, which has a forward and is on a list.
fn with_parked_member() -> (Site, String) {
    let mut serving = common();
    let mut lost = serving.clone();
    lost.create(3, CAT);
    lost.forward(CAT, &[CAT, PRIVATE]);
    lost.forward(HR, &[CAT, BOB]);
    serving.create(4, CAT);
    serving.merge_all(&lost, &[]);
    (serving, address::parked(id(3)).as_str().into())
}

#[test]
fn a_parked_mailbox_gets_no_mail_and_keeps_its_forwards_for_its_next_address() {
    let (mut site, parked) = with_parked_member();
    assert_eq!(site.resolve(&parked), Default::default());
    assert_eq!([HR, CAT].map(|it| site.resolve(it).targets), [[BOB], [CAT]]);
    site.rename(3, &parked, "x@a.example");
    assert_eq!(site.resolve(HR).targets, [BOB, "x@a.example", PRIVATE]);
}

#[test]
fn the_account_and_the_forward_of_a_parked_mailbox_add_no_domain() {
    let (mut site, parked) = with_parked_member();
    site.set(AccountChange { remove: true, ..password(&parked, "") }).unwrap();
    site.set(password(&parked, "restored")).unwrap();
    site.forward(&parked, &[NEWER]);
    assert!(!accounts::is_hosted(&site.state, "parked.holdfast.invalid").unwrap());
}

#[test]
fn the_report_tells_that_a_forward_has_an_address() {
    let mut serving = common();
    let mut lost = serving.clone();
    lost.readdress(1, &[CAT, HR], &[]);
    serving.forward(CAT, &[BOB]);
    serving.readdress(2, &[HR], &[]);
    serving.forward(HR, &[ANN]);
    serving.merge_all(&lost, &[]);
    let changes = report::page(&serving.state, &[], 9).unwrap().changes;
    let causes = BTreeSet::from_iter(changes.iter().map(|it| (&it.text[..], it.number)));
    assert_eq!(causes, [(CAT, 1), (HR, 0)].into());
}

#[test]
fn a_joined_mailbox_leaves_its_place_in_forwards_to_the_other() {
    let (mut site, parked) = with_parked_member();
    site.forward("both@a.example", &[CAT, &parked]);
    site.retire(3, true);
    for written in [5, 0] {
        site.order(Order::Join(Join { source: bytes(3), target: bytes(4) }));
        assert_eq!(site.written, written);
    }
    let targets = |source| accounts::forward(&site.state, source).unwrap().unwrap().targets;
    assert_eq!(targets(HR), [CAT, BOB].map(accounts::scene::target));
    assert_eq!(targets("both@a.example"), [CAT].map(accounts::scene::target));
    assert_eq!(site.resolve(CAT).targets, [CAT]);
}

#[test]
fn a_list_gets_its_member_back_when_a_later_pass_has_listed_that_mailbox() {
    let mut serving = common();
    let mut lost = serving.clone();
    lost.create(3, CAT);
    lost.forward(HR, &[CAT]);
    serving.create(4, CAT);
    serving.merge(&lost, 0);
    assert!(!serving.resolve(HR).is_forwarded);
    serving.merge_all(&lost, &[]);
    serving.rename(3, address::parked(id(3)).as_str(), "x@a.example");
    assert_eq!(serving.resolve(HR).targets, ["x@a.example"]);
}

#[test]
fn a_forward_leaves_the_report_once_it_has_the_reported_targets() {
    let (mut serving, mut lost) = (common(), common());
    lost.forward(HR, &[ANN]);
    serving.now.ms += 1_000;
    serving.forward(HR, &[BOB]);
    serving.merge_all(&lost, &[]);
    assert_eq!(serving.reported(), [(0, ChangeKind::Forward)]);
    serving.forward(HR, &[ANN]);
    assert_eq!(serving.reported(), []);
}

#[test]
fn a_rename_outranks_no_change_that_an_operator_made_under_a_clock_that_was_set_back() {
    let mut shared = common();
    shared.forward(LIST, &[ANN, PRIVATE]);
    shared.forward(ANN, &[ANN, PRIVATE]);
    shared.forward(CAT, &[BOB]);
    shared.forward(CAT, &[]);
    for is_renamed_here in [false, true] {
        let (mut serving, mut lost) = (shared.clone(), shared.clone());
        lost.now.ms = 0;
        lost.forward(LIST, &[]);
        lost.forward(ANN, &[ANN, NEWER]);
        if is_renamed_here { &mut serving } else { &mut lost }.rename(1, ANN, CAT);
        let site = merged(serving, &lost, &shared);
        assert!(!site.resolve(LIST).is_forwarded);
        assert_eq!(site.resolve(CAT).targets, [CAT, NEWER]);
    }
}

#[test]
fn a_forward_that_both_sites_created_is_reported_under_a_clock_that_was_set_back() {
    let (mut serving, mut lost) = (common(), common());
    lost.forward(HR, &[ANN]);
    serving.now.ms = PARTED_MS;
    serving.forward(HR, &[BOB]);
    serving.merge_since(&lost, &[], PARTED_MS);
    assert_eq!(serving.reported(), [(0, ChangeKind::Forward)]);
}

#[test]
fn a_forward_that_was_set_just_before_the_parting_and_superseded_is_not_reported() {
    let mut shared = common();
    shared.now.ms = PARTED_MS + 4_000;
    shared.forward(LIST, &[PRIVATE]);
    for targets in [&[NEWER][..], &[]] {
        let mut serving = shared.clone();
        serving.forward(LIST, targets);
        serving.merge_since(&shared, &[], PARTED_MS);
        assert_eq!(serving.reported(), []);
    }
}

/// Checks the entries for a change that only the lost site has made, under a clock that was set back, and that the
/// serving site has overruled with `undo` after the same change. There are none if that change had arrived. Returns the
/// merged site.
fn overruled(
    shared: &Site,
    change: impl Fn(&mut Site),
    undo: impl Fn(&mut Site),
    expected: &[(u8, ChangeKind)],
) -> Site {
    let (mut serving, mut lost) = (shared.clone(), shared.clone());
    lost.now.ms = 0;
    change(&mut lost);
    let mut informed = lost.clone();
    (serving.now.ms, informed.now.ms) = (PARTED_MS, PARTED_MS);
    change(&mut serving);
    for (site, expected) in [(&mut informed, &[][..]), (&mut serving, expected)] {
        undo(site);
        for old in [&lost, &lost, shared] {
            site.merge_since(old, &[], PARTED_MS);
            assert_eq!(site.reported(), expected);
        }
    }
    serving
}

/// The same for two changes that undo each other. Repeating the first one settles the entries.
fn overruled_and_repeated(
    shared: &Site,
    set: impl Fn(&mut Site, bool),
    value: bool,
    expected: &[(u8, ChangeKind)],
) {
    let mut site = overruled(shared, |it| set(it, value), |it| set(it, !value), expected);
    set(&mut site, value);
    assert_eq!(site.reported(), []);
}

#[test]
fn an_alias_that_gives_way_is_reported() {
    let set = |site: &mut Site, has: bool| match has {
        true => site.readdress(1, &[HR], &[]),
        false => site.readdress(1, &[], &[HR]),
    };
    let mut shared = common();
    overruled_and_repeated(&shared, set, true, &[(1, ChangeKind::Address)]);
    set(&mut shared, true);
    overruled_and_repeated(&shared, set, false, &[(1, ChangeKind::AddressRemoval)]);
}

#[test]
fn a_move_of_an_alias_that_gives_way_is_reported() {
    let give = |site: &mut Site, to_bob: bool| {
        site.readdress(2 - u8::from(to_bob), &[], &[HR]);
        site.readdress(1 + u8::from(to_bob), &[HR], &[]);
    };
    let mut shared = common();
    give(&mut shared, false);
    let expected = [(1, ChangeKind::AddressRemoval), (2, ChangeKind::Address)];
    overruled_and_repeated(&shared, give, true, &expected);
}

#[test]
fn a_primary_address_that_gives_way_is_reported_until_its_mailbox_is_purged() {
    let demote = |site: &mut Site| {
        let primary = site.addresses(1).remove(0);
        site.readdress(1, &[], &[&primary]);
        site.readdress(1, &[&primary], &[]);
    };
    let mut shared = common();
    shared.readdress(1, &[HR], &[]);
    let expected = [(1, ChangeKind::PrimaryAddress)];
    overruled_and_repeated(&shared, |site, _| demote(site), true, &expected);

    let (mut serving, mut lost) = (common(), common());
    lost.rename(1, ANN, CAT);
    serving.now.ms = PARTED_MS;
    serving.rename(1, ANN, HR);
    serving.merge_since(&lost, &[], PARTED_MS);
    assert_eq!(serving.addresses(1), [HR, CAT]);
    assert_eq!(serving.reported(), expected);
    serving.purge(1);
    serving.merge_since(&lost, &[], PARTED_MS);
    assert!([ANN, CAT, HR].iter().all(|it| !serving.mentions(it)));
}

#[test]
fn a_deletion_or_an_undeletion_that_gives_way_is_reported() {
    let set = |site: &mut Site, is_deleted| site.retire(1, is_deleted);
    let mut shared = common();
    overruled_and_repeated(&shared, set, true, &[(1, ChangeKind::Deletion)]);
    set(&mut shared, true);
    overruled_and_repeated(&shared, set, false, &[(1, ChangeKind::Undeletion)]);
}

#[test]
fn an_undeletion_that_gives_way_to_a_purge_is_reported_without_an_address() {
    let mut shared = common();
    shared.retire(1, true);
    let expected = [(1, ChangeKind::Undeletion)];
    let site = overruled(&shared, |it| it.retire(1, false), |it| it.purge(1), &expected);
    assert!(!site.mentions("ann@"));
}

#[test]
fn a_purge_that_gives_way_to_a_restore_is_reported() {
    overruled(&common(), |it| it.purge(1), |it| it.restore(1, ANN), &[(1, ChangeKind::Deletion)]);
}

#[test]
fn a_lagging_copy_gives_no_alias_to_a_mailbox_whose_purge_gave_way() {
    for (is_removed, is_reused) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut serving = common();
        serving.retire(2, true);
        let mut lost = serving.clone();
        lost.readdress(2, &[CAT], &[]);
        let lagging = lost.clone();
        if is_removed {
            lost.readdress(2, &[], &[CAT]);
        }
        lost.purge(2);
        if is_reused {
            lost.create(3, CAT);
        }
        serving.now.ms = PARTED_MS;
        serving.retire(2, false);
        for copies in [[&lost, &lagging], [&lagging, &lost]] {
            let mut site = serving.clone();
            copies.iter().for_each(|old| site.merge_all(old, &[]));
            assert!(site.record(2).unwrap().is_live());
            assert_eq!(site.addresses(2), [BOB]);
            assert_eq!(site.mailbox(CAT).map(|it| it.id()), is_reused.then_some(id(3)));
            assert!(site.reported().contains(&(2, ChangeKind::Deletion)));
            assert_eq!(site.reported().contains(&(2, ChangeKind::Address)), !is_removed);
        }
    }
}

#[test]
fn a_purge_that_gives_way_takes_no_alias_that_an_earlier_merge_brought() {
    let (mut serving, mut first) = (common(), common());
    first.readdress(2, &[CAT], &[]);
    serving.merge_all(&first, &[]);
    serving.retire(2, true);
    let mut lost = serving.clone();
    lost.purge(2);
    serving.retire(2, false);
    serving.merge_all(&lost, &[]);
    assert_eq!(serving.addresses(2), [BOB, CAT]);
}

#[test]
fn a_mailbox_that_a_rename_and_an_overruled_purge_leave_without_an_address_is_reported() {
    let mut serving = common();
    serving.retire(2, true);
    let mut lost = serving.clone();
    lost.rename(2, BOB, CAT);
    lost.purge(2);
    serving.retire(2, false);
    serving.merge_all(&lost, &[]);
    assert!(serving.is_parked(2) && serving.reported().contains(&(2, ChangeKind::NoAddress)));
}

#[test]
fn a_restore_at_the_lost_site_undeletes_a_mailbox_whose_purge_never_arrived() {
    let mut serving = common();
    serving.retire(1, true);
    let mut lost = serving.clone();
    lost.purge(1);
    lost.restore(1, ANN);
    serving.merge_all(&lost, &[]);
    assert!(serving.record(1).unwrap().is_live());
}

#[test]
fn a_domain_that_gives_way_is_reported() {
    let set = |site: &mut Site, is_hosted: bool| {
        site.domain("b.example", !is_hosted);
    };
    let mut shared = common();
    for is_hosted in [true, false] {
        overruled_and_repeated(&shared, set, is_hosted, &[(0, ChangeKind::Domain)]);
        set(&mut shared, true);
    }
}

#[test]
fn a_change_is_reported_although_a_superseded_one_here_had_the_same_time() {
    let mut shared = common();
    shared.now.ms = PARTED_MS;
    shared.set(password(ANN, "shared")).unwrap();
    shared.forward(LIST, &[PRIVATE]);
    shared.domain("b.example", false);
    shared.now.ms = 0;
    let (mut serving, mut lost) = (shared.clone(), shared);
    serving.now.era += 1;
    let change = |site: &mut Site, text: &str, is_removed| {
        site.set(password(ANN, text)).unwrap();
        site.forward(LIST, &[text]);
        site.domain("b.example", is_removed);
    };
    change(&mut lost, NEWER, true);
    change(&mut serving, BOB, true);
    change(&mut serving, ANN, false);
    assert_eq!(serving.merge(&lost, PARTED_MS).conflicts, [bytes(1)]);
    let reported = serving.reported();
    assert!(
        [ChangeKind::Forward, ChangeKind::Domain].iter().all(|it| reported.contains(&(0, *it)))
    );
}

/// Both clocks are behind the shared stamps, so the first change at either site gets the same stamp.
#[test]
fn a_change_is_reported_although_another_one_here_had_the_same_stamp() {
    use accounts::scene::{app, user};
    fn list(text: &str) -> Option<accounts::TextList> {
        Some(accounts::TextList { items: vec![text.into()] })
    }
    let changes: [fn(&mut Site, &str); 6] = [
        |site, text| _ = site.set(password(ANN, text)),
        |site, text| _ = site.set(app(ANN, "phone", text)),
        |site, text| _ = site.set(AccountChange { services: list(text), ..user(ANN) }),
        |site, text| _ = site.set(AccountChange { networks: list(text), ..user(ANN) }),
        |site, text| _ = site.forward(LIST, &[text]),
        |site, text| site.rename(2, &site.addresses(2)[0], text),
    ];
    let mut hidden = Vec::new();
    for (kind, change) in changes.into_iter().enumerate() {
        for here in [&["v@a.example"][..], &["y@a.example"], &["y@a.example", "z@a.example"]] {
            let mut shared = common();
            shared.now.ms = PARTED_MS;
            change(&mut shared, "w@a.example");
            shared.now.ms = 0;
            let (mut serving, mut lost) = (shared.clone(), shared);
            change(&mut lost, "x@a.example");
            here.iter().for_each(|text| change(&mut serving, text));
            let values = |it: &Site| (it.account(ANN), forwards(it), it.addresses(2).remove(0));
            let (before, merged) = (values(&serving), serving.clone().merge(&lost, PARTED_MS));
            serving.merge_since(&lost, &[], PARTED_MS);
            let is_reported = !merged.conflicts.is_empty() || !serving.reported().is_empty();
            if values(&serving) == before && !is_reported {
                hidden.push((kind, here));
            }
        }
    }
    assert_eq!(hidden, []);
}

#[test]
fn a_mailbox_whose_purge_was_spared_keeps_no_alias_that_the_lost_site_had_removed() {
    let mut serving = common();
    serving.readdress(2, &[HR], &[]);
    let mut lost = serving.clone();
    lost.readdress(2, &[CAT], &[]);
    let lagging = lost.clone();
    lost.readdress(2, &[], &[CAT, HR]);
    lost.purge(2);
    for copies in [[&lost, &lagging], [&lagging, &lost]] {
        let mut site = serving.clone();
        copies.iter().for_each(|old| site.merge_all(old, &[2]));
        assert_eq!(
            (site.addresses(2), site.reported()),
            (vec![BOB.into()], vec![(2, ChangeKind::Purge)])
        );
    }
}

#[test]
fn no_address_is_reported_when_all_aliases_are_replaced_here() {
    let [old, new] = ["old", "new"]
        .map(|name| Vec::from_iter((1..ADDRESSES_MAX).map(|it| format!("{name}{it}@a.example"))));
    let [old, new] = [&old, &new].map(|all| Vec::from_iter(all.iter().map(String::as_str)));
    let mut serving = common();
    serving.readdress(1, &old, &[]);
    let lost = serving.clone();
    serving.readdress(1, &new, &old);
    serving.merge_all(&lost, &[]);
    assert_eq!(serving.reported(), []);
}

#[test]
fn the_own_forward_follows_a_primary_address_that_one_request_removes_and_adds() {
    let mut shared = common();
    shared.readdress(1, &[HR], &[]);
    shared.forward(ANN, &[ANN, PRIVATE]);
    let mut lost = shared.clone();
    lost.readdress(1, &[ANN], &[ANN]);
    let demoted = lost.clone();
    lost.readdress(1, &[], &[ANN]);
    for old in [&lost, &demoted] {
        assert_eq!(forwards(&merged(shared.clone(), old, &shared)), forwards(old));
        assert_eq!(old.resolve(HR).targets, [HR, PRIVATE]);
        assert!(!old.resolve(ANN).is_forwarded);
    }
}

#[test]
fn the_later_change_of_its_own_forward_wins_wherever_either_site_has_moved_it() {
    let moves: [fn(&mut Site); 6] = [
        |_| {},
        |site| site.demote(1),
        |site| {
            site.readdress(1, &[], &[ANN]);
            site.readdress(1, &[ANN], &[]);
        },
        |site| (0..2).for_each(|_| site.demote(1)),
        |site| (0..3).for_each(|_| site.demote(1)),
        |site| site.readdress(1, &[], &[ANN]),
    ];
    let set = |site: &mut Site, to: Option<&str>| {
        let own = site.addresses(1).remove(0);
        site.forward(&own, &to.map_or(vec![], |to| vec![&own[..], to]));
    };
    let mut shared = common();
    shared.readdress(1, &[HR, CAT], &[]);
    set(&mut shared, Some(PRIVATE));
    let mut wrong = Vec::new();
    for ways in (0..moves.len()).flat_map(|one| (0..moves.len()).map(move |other| [one, other])) {
        for case in 0..40 {
            let [is_later_here, is_moved_later, is_set_first, has_rival] =
                [1, 2, 4, 8].map(|bit| case & bit != 0);
            let wanted = [Some(NEWER), None, Some(PRIVATE)][case / 16];
            let changes = [wanted, Some(if has_rival { "rival@far.example" } else { PRIVATE })];
            let [later, other] = [0, 1].map(|side| {
                let mut site = shared.clone();
                for is_setting in [is_set_first, !is_set_first] {
                    let is_late = (side == 0) == (is_setting || is_moved_later);
                    site.now.ms =
                        site.now.ms / 10_000 * 10_000 + 10_000 + 1_000 * u64::from(is_late);
                    match is_setting {
                        true if changes[side] == Some(PRIVATE) => {}
                        true => set(&mut site, changes[side]),
                        false => moves[ways[side]](&mut site),
                    }
                }
                site
            });
            let (serving, lost) = if is_later_here { (later, other) } else { (other, later) };
            let site = merged(serving, &lost, &shared);
            let own = site.addresses(1).remove(0);
            let targets = wanted.map(|to| [&own[..], to].map(accounts::scene::target).to_vec());
            let is_right = forwards(&site) == Vec::from_iter(targets.map(|it| (own.clone(), it)))
                && site.reported().contains(&(1, ChangeKind::Forward))
                    == (has_rival && is_later_here);
            wrong.extend((!is_right).then_some((ways, case)));
        }
    }
    assert!(wrong.is_empty(), "{} cases: {wrong:?}", wrong.len());
}

#[test]
fn an_alias_passes_its_forward_to_no_other_address_if_its_promotion_gives_way() {
    let mut shared = common();
    shared.readdress(1, &[HR, CAT], &[]);
    shared.forward(CAT, &[BOB]);
    let (mut serving, mut lost) = (shared.clone(), shared.clone());
    (0..2).for_each(|_| lost.demote(1));
    serving.now.ms += 1_000;
    serving.demote(1);
    let before = forwards(&serving);
    assert_eq!(forwards(&merged(serving, &lost, &shared)), before);
}

/// Every history of up to so many steps that change something, each with the addresses whose forwards it has set or removed.
fn forward_histories(
    start: &Site,
    side: &str,
    steps: usize,
) -> Vec<(String, Site, BTreeSet<String>)> {
    let (mut all, mut done) = (vec![(String::new(), start.clone(), BTreeSet::new())], 0);
    for depth in 0..steps {
        let skipped = core::mem::replace(&mut done, all.len());
        for (name, before, touched) in all.clone().into_iter().skip(skipped) {
            for step in ["readd", "rename", "-u", "x", "Fu", "Ru", "Fx", "Rx"] {
                let (mut site, mut touched) = (before.clone(), touched.clone());
                let (own, has_alias) =
                    (site.addresses(1).remove(0), site.addresses(1).contains(&HR.into()));
                let (source, to) = (
                    if step.ends_with('u') { &own[..] } else { HR },
                    format!("{side}{depth}@far.example"),
                );
                match step {
                    "readd" => site.demote(1),
                    "rename" => site.rename(1, &own, &format!("{side}{depth}@a.example")),
                    "-u" => site.readdress(1, &[], &[&own]),
                    "x" if has_alias => site.readdress(1, &[], &[HR]),
                    "x" => site.readdress(1, &[HR], &[]),
                    _ if source == HR && (!has_alias || own == HR) => {}
                    _ => {
                        site.forward(
                            source,
                            &[source, &to][..if step.starts_with('F') { 2 } else { 0 }],
                        );
                        touched.insert(source.into());
                        touched.extend((source == own).then(|| "own".into()));
                    }
                }
                if site.addresses(1) != before.addresses(1) || forwards(&site) != forwards(&before)
                {
                    all.push((format!("{name} {step}"), site, touched));
                }
            }
        }
    }
    all
}

#[test]
fn no_forward_is_dropped_unlisted_and_no_removed_one_is_kept() {
    // Each forward has an outside target of its own.
    let live = |site: &Site| -> BTreeMap<String, String> {
        forwards(site)
            .into_iter()
            .map(|(source, to)| (to.last().unwrap().address.clone(), source))
            .collect()
    };
    let mut wrong = Vec::new();
    // The alias may have a forward, which was set before the mailbox's own, in the same batch or later.
    let seconds = [None, Some(4_000), Some(5_000), Some(6_000)];
    for (second, is_lost_later) in seconds.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut shared = Site { has_stamps: true, ..Site::with(&[]) };
        shared.create(1, ANN);
        shared.readdress(1, &[HR], &[]);
        shared.now.ms = 5_000;
        shared.forward(ANN, &[ANN, PRIVATE]);
        if let Some(ms) = second {
            shared.now.ms = ms;
            shared.forward(HR, &[HR, NEWER]);
        }
        let first = live(&shared);
        let [servings, losts] =
            [("s", !is_lost_later), ("l", is_lost_later)].map(|(side, is_later)| {
                let now = Stamp { ms: 10_000 + 10_000 * u64::from(is_later), ..shared.now };
                let all = forward_histories(&Site { now, ..shared.clone() }, side, 2).into_iter();
                Vec::from_iter(
                    all.map(|(name, site, touched)| (name, site.clone(), touched, live(&site))),
                )
            });
        for (here, there) in servings.iter().flat_map(|one| losts.iter().map(move |it| (one, it))) {
            let mut site = here.1.clone();
            site.merge_all(&there.1, &[]);
            let (now, listed) = (live(&site), report::page(&site.state, &[], 99).unwrap().changes);
            let mut fail = |what: &str, to: &str| {
                wrong.push(format!(
                    "{what} {to} x={second:?} late={is_lost_later} S:{} L:{}",
                    here.0, there.0
                ));
            };
            // Changes of only one site are no conflict.
            for (one, other) in [(here, there), (there, here)] {
                if other.0.is_empty() && (now != one.3 || !listed.is_empty()) {
                    fail("changed", "");
                }
            }
            for (one, other, may_yield) in [(here, there, is_lost_later), (there, here, false)] {
                for (to, source) in one.3.clone() {
                    let is_own = one.1.addresses(1)[0] == source;
                    if first.contains_key(&to) && !other.3.contains_key(&to) {
                        if now.contains_key(&to) || listed.iter().any(|it| it.text.ends_with(&to)) {
                            fail("kept", &to);
                        }
                        continue;
                    }
                    let is_replaced =
                        other.2.contains(&source) || (is_own && other.2.contains("own"));
                    let is_explained = (may_yield && is_replaced && !first.contains_key(&to))
                        || (!is_own && !site.addresses(1).contains(&source));
                    if !is_explained
                        && !now.contains_key(&to)
                        && !listed.iter().any(|it| it.text.ends_with(&to))
                    {
                        fail("dropped", &to);
                    }
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} cases:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn longer_histories_of_forwards_at_only_one_site_are_no_conflict() {
    let mut wrong = Vec::new();
    for (second_ms, now_ms) in [(4_000, 9_000), (5_000, 9_000), (6_000, 9_000), (5_000, 0)] {
        let mut shared = Site { has_stamps: true, ..Site::with(&[]) };
        shared.create(1, ANN);
        shared.readdress(1, &[HR], &[]);
        for (ms, targets) in [(5_000, [ANN, PRIVATE]), (second_ms, [HR, NEWER])] {
            shared.now.ms = ms;
            shared.forward(targets[0], &targets);
        }
        shared.now.ms = now_ms;
        for (name, changed, _) in forward_histories(&shared, "l", 4) {
            for (is_lost, mut site, old) in
                [(true, shared.clone(), &changed), (false, changed.clone(), &shared)]
            {
                site.merge_all(old, &[]);
                if forwards(&site) != forwards(&changed) || !site.reported().is_empty() {
                    wrong.push(format!("{second_ms} {now_ms} {is_lost}:{name}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} cases:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn a_repeated_forward_stays_settled_when_it_moves_to_the_listed_primary_address() {
    let shared = common();
    let (mut serving, mut lost) = (shared.clone(), shared.clone());
    serving.now.ms += 1_000;
    for (site, own, to) in [(&mut lost, CAT, PRIVATE), (&mut serving, HR, NEWER)] {
        site.rename(1, ANN, own);
        site.forward(own, &[own, to]);
    }
    serving.merge_all(&lost, &[]);
    assert_eq!(serving.reported(), [(1, ChangeKind::Forward), (1, ChangeKind::PrimaryAddress)]);
    serving.forward(HR, &[HR, PRIVATE]);
    serving.demote(1);
    assert_eq!(serving.reported(), []);
}
