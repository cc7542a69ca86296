use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use dag_types::DatabaseId;

use super::scene::{ANN, BOB, Site, app, forwarding, password, user, without_app};
use super::*;
use crate::{ChangeAddresses, Forget, Order, RESERVED_MS, Reserve, Retire, query};

fn expecting(expect: Expectation, change: AccountChange) -> AccountChange {
    AccountChange { expect: expect.into(), ..change }
}

fn retire(site: &mut Site, address: &str, kept_until_ms: u64) {
    let mailbox = site.mailbox(address).unwrap().mailbox;
    site.order(Order::Retire(Retire { mailbox, kept_until_ms, only_if_deleted: false }));
}

fn purge(site: &mut Site, address: &str) {
    let mailbox = site.mailbox(address).unwrap().mailbox;
    site.order(Order::Forget(Forget { mailbox }));
}

#[test]
fn an_interrupted_creation_shows_nothing_and_any_later_attempt_finishes_it() {
    let mut site = Site::with(&[]);
    let first = site.step(vec![password(ANN, "one")]).remove(0);
    assert_eq!(first.effect(), Effect::Reserved);
    assert!(site.account(ANN).is_none() && !site.mailbox(ANN).unwrap().is_live());
    assert!(!is_hosted(&site.state, "a.example").unwrap());

    let retry = AccountChange { mailbox: vec![7; 16].into(), ..password(ANN, "two") };
    assert_eq!(site.set(expecting(Expectation::New, retry)), Ok(Effect::Created));
    let mailbox = site.mailbox(ANN).unwrap();
    assert!(mailbox.is_live() && is_hosted(&site.state, "a.example").unwrap());
    assert_eq!((mailbox.mailbox, mailbox.database), (first.mailbox, first.database));
    assert_eq!(query::count(&site.state, DatabaseId(first.database)).unwrap(), 1);
    assert_eq!(site.account(ANN).unwrap().password_hash, "two");
    site.state.check_digest();
}

#[test]
fn a_batch_spreads_its_mailboxes_and_respects_other_reservations() {
    let mut site = Site::with(&[]);
    let mailbox = Bytes::from(vec![1; 16]);
    let reserve = Reserve {
        request_id: "other".into(),
        address: ANN.into(),
        mailbox: mailbox.clone(),
        database: 0,
        candidates: vec![16],
    };
    site.order(Order::Reserve(reserve));
    let results = site.step((0..9).map(|number| user(&format!("u{number}@a.example"))).collect());
    assert_eq!(results.iter().filter(|result| result.database == 17).count(), 5);
    assert_eq!(site.set(user(ANN)), Err(Refusal::BeingMade));
    assert_eq!(site.set(AccountChange { database: 99, ..user(BOB) }), Err(Refusal::NoDatabase));
    site.now.ms += RESERVED_MS;
    assert_eq!(site.set(user(ANN)), Ok(Effect::Created));
    assert_eq!(site.mailbox(ANN).unwrap().mailbox, mailbox);
}

#[test]
fn an_equal_item_writes_nothing_and_passes_every_expectation() {
    let mut site = Site::with(&[ANN]);
    let version = site.account(ANN).unwrap().version;
    let change = AccountChange { expected_version: version, ..password(ANN, "second") };
    assert_eq!(site.set(change.clone()), Ok(Effect::Changed));
    for retry in [change.clone(), expecting(Expectation::New, change)] {
        assert_eq!((site.set(retry), site.written), (Ok(Effect::Unchanged), 0));
    }
    let own = |old: &str| AccountChange {
        expected_password_hash: Some(old.into()),
        ..password(ANN, "third")
    };
    for (change, refusal) in [
        (AccountChange { expected_version: version, ..password(ANN, "x") }, Refusal::Version),
        (own("first"), Refusal::Version),
        (expecting(Expectation::New, password(ANN, "x")), Refusal::Exists),
        (expecting(Expectation::Existing, password(BOB, "x")), Refusal::NotFound),
    ] {
        assert_eq!((site.set(change), site.written), (Err(refusal), 0));
    }
    site.set(AccountChange { disabled: Some(true), ..user(ANN) }).unwrap();
    assert_eq!(site.set(own("second")), Err(Refusal::Version));
}

#[test]
fn an_account_has_sixteen_app_passwords_and_a_bounded_number_of_markers() {
    let mut site = Site::with(&[ANN]);
    for number in 0..100 {
        site.set(app(ANN, &number.to_string(), "x")).unwrap();
        site.set(without_app(ANN, &number.to_string())).unwrap();
    }
    for number in 0..APP_PASSWORDS_MAX {
        assert_eq!(site.set(app(ANN, &format!("kept {number}"), "x")), Ok(Effect::Changed));
    }
    assert_eq!(site.set(app(ANN, "more", "x")), Err(Refusal::AppPasswords));
    assert_eq!(site.account(ANN).unwrap().app_entries.len(), APP_PASSWORDS_MAX + 32);
    site.set(AccountChange { replace_app_passwords: true, ..app(ANN, "only", "x") }).unwrap();
    assert_eq!(site.app_names(ANN), ["only"]);
}

#[test]
fn an_account_follows_its_mailbox_and_goes_with_it() {
    let mut site = Site::with(&[ANN]);
    site.set(password(ANN, "secret")).unwrap();
    let mailbox = site.mailbox(ANN).unwrap().mailbox;
    let mut position = feed::position(&site.state).unwrap();
    let mut was_told = |site: &Site| {
        let told = feed::since(&site.state, position).unwrap();
        position = feed::position(&site.state).unwrap();
        told == Some(vec![mailbox.clone()])
    };
    let rename = ChangeAddresses {
        mailbox: mailbox.clone(),
        add: vec![BOB.into()],
        remove: vec![ANN.into()],
    };
    site.order(Order::ChangeAddresses(rename));
    assert!(was_told(&site) && site.account(ANN).is_none() && site.account(BOB).is_some());

    retire(&mut site, BOB, u64::MAX);
    assert!(was_told(&site));
    assert_eq!(site.set(password(BOB, "x")), Err(Refusal::MailboxDeleted));
    retire(&mut site, BOB, 0);
    assert!(was_told(&site));
    assert_eq!(site.account(BOB).unwrap().password_hash, "secret");

    purge(&mut site, BOB);
    assert!(was_told(&site) && !site.mentions("secret") && !site.mentions(BOB));
}

#[test]
fn the_next_holder_of_an_address_inherits_nothing() {
    let mut site = Site::with(&[ANN]);
    site.set(app(ANN, "phone", "secret")).unwrap();
    retire(&mut site, ANN, 1);
    let next = AccountChange { mailbox: vec![7; 16].into(), ..user(ANN) };
    assert_eq!(site.set(next), Ok(Effect::Created));
    assert!(site.account(ANN).unwrap().password_hash.is_empty() && !site.mentions("secret"));
}

#[test]
fn only_the_account_of_an_expired_mailbox_is_swept() {
    let mut site = Site::with(&[ANN, BOB, "live@a.example"]);
    site.set(password(ANN, "secret")).unwrap();
    retire(&mut site, ANN, 5_000);
    retire(&mut site, BOB, 9_000);
    assert_eq!(expired(&site.state, 0).unwrap(), []);
    let results = site.step(expired(&site.state, 6_000).unwrap());
    assert!(results.iter().map(ItemResult::effect).eq([Effect::Removed]));
    assert!(!site.mentions("secret") && site.account(BOB).is_some());
}

#[test]
fn markers_keep_neither_names_nor_hashes() {
    let mut site = Site::with(&[ANN]);
    site.set(app(ANN, "phone", "secret")).unwrap();
    site.forward("sales@b.example", &["far@c.example"]);
    assert_eq!(site.set(AccountChange { remove: true, ..user(ANN) }), Ok(Effect::Removed));
    assert_eq!(site.forward("sales@b.example", &[]), Effect::Removed);
    assert_eq!(site.domain("b.example", true), Effect::Removed);
    for text in ["first", "phone", "secret", "b.example", "c.example"] {
        assert!(!site.mentions(text), "{text}");
    }
    assert!(site.mailbox(ANN).unwrap().is_live());
}

#[test]
fn a_reader_that_is_too_far_behind_or_ahead_is_told_so() {
    let mut site = Site::with(&[ANN]);
    site.step((0..=feed::KEPT).map(|number| password(ANN, &number.to_string())).collect());
    assert_eq!(feed::since(&site.state, 0).unwrap(), None);
    assert_eq!(feed::since(&site.state, 1).unwrap().unwrap().len(), 1);
    assert_eq!(feed::since(&site.state, feed::KEPT + 2).unwrap(), None);
}

#[test]
fn a_catch_all_takes_only_what_has_no_mailbox_and_no_forward() {
    let mut site = Site::with(&[ANN, BOB, "*@b.example"]);
    site.forward("@a.example", &[BOB]);
    site.forward("sales@a.example", &[ANN, "Far@c.example", "nobody@a.example"]);
    site.forward(ANN, &[ANN, "home@c.example"]);
    site.forward("bob+bills@a.example", &["tax@c.example"]);
    for (address, targets, owners) in [
        ("Bob+x@a.example", &["Bob+x@a.example"][..], &[BOB][..]),
        ("bob+bills@a.example", &["tax@c.example"], &[BOB]),
        ("ann+x@a.example", &["ann+x@a.example", "home@c.example"], &[ANN]),
        ("sales+x@a.example", &["Far@c.example", ANN, "home@c.example", BOB], &[ANN]),
        ("nobody@a.example", &[BOB], &[]),
        ("+x@a.example", &[BOB], &[]),
        ("nobody@b.example", &["*@b.example"], &[]),
        ("far@c.example", &[], &[]),
    ] {
        let found = site.resolve(address);
        assert_eq!(found.targets, targets, "{address}");
        assert_eq!(found.owners, owners, "{address}");
    }
}

#[test]
fn every_kind_of_loop_is_refused_and_writes_nothing() {
    let mut site = Site::with(&[ANN, BOB]);
    site.forward("x@a.example", &["y@a.example"]);
    site.forward("y@a.example", &["z+detail@a.example"]);
    site.forward("@b.example", &["w@a.example"]);
    site.forward(ANN, &[ANN, BOB]);
    for (source, target) in [
        ("z@a.example", "X@a.example"),
        ("self@a.example", "self@a.example"),
        ("self@a.example", "self+x@a.example"),
        ("@a.example", "nobody@a.example"),
        ("w@a.example", "anybody@b.example"),
        ("@a.example", "anybody@b.example"),
        (BOB, ANN),
    ] {
        let refused = site.try_forward(source, &[target]);
        assert_eq!((refused, site.written), (Err(Refusal::Loop), 0), "{source} -> {target}");
    }
    // Two ways to one address are no loop.
    assert_eq!(site.forward("all@a.example", &[ANN, BOB, "x@a.example"]), Effect::Created);
    assert_eq!(site.resolve("all@a.example").targets, [BOB, ANN]);
}

#[test]
fn a_loop_that_a_purge_leaves_resolves_to_nothing() {
    let mut site = Site::with(&[ANN]);
    site.forward("@a.example", &[ANN]);
    purge(&mut site, ANN);
    assert!(site.resolve("anybody@a.example").targets.is_empty());
}

#[test]
fn the_work_of_one_order_is_bounded() {
    let mut site = Site::with(&[]);
    let many: Vec<String> = (0..1_000).map(|number| format!("u{number}@c.example")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let lists: Vec<String> = (0..30).map(|number| format!("l{number}@a.example")).collect();
    let changes = lists.iter().map(|list| forwarding(list, &many)).collect();
    let order = SetForwards { stamp: site.now, changes, add_domains: true };
    let results = site.items(Order::SetForwards(order));
    assert_eq!(results[19].effect(), Effect::Created);
    assert_eq!(results[20], Refusal::Postponed.into());
    let five: Vec<&str> = lists[..5].iter().map(String::as_str).collect();
    assert_eq!(site.try_forward("all@a.example", &five), Err(Refusal::TooManyTargets));
}

#[test]
fn pages_have_every_row_once() {
    let mut site = Site::with(&[]);
    for number in 0..300 {
        site.domain(&format!("{number}.example"), false);
    }
    for limit in [1, 127, 128, 129, 300, 999] {
        let mut names = Vec::new();
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let rows: Vec<DomainRecord>;
            (rows, next) = page(&site.state, DOMAINS, &after, limit).unwrap();
            names.extend(rows.into_iter().map(|row| row.name));
        }
        let count = names.len();
        names.sort();
        names.dedup();
        assert_eq!((count, names.len()), (300, 300), "{limit}");
    }
}
