//! Every way in which an address leaves its mailbox.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::scene::{ANN, BOB, Site, password};
use super::*;
use crate::address::Address;
use crate::{ChangeAddresses, Forget, Order, Place, PlacedMailbox, Reserve, Retire};

const BOARD: &str = "board@a.example";
const PRIVATE: &str = "ann@private.example";
const ANNA: &str = "anna@a.example";

/// Ann copies her mail to a private address, and is on the board.
fn site() -> Site {
    let mut site = Site { has_stamps: true, ..Site::with(&[ANN, BOB]) };
    site.forward(ANN, &[ANN, PRIVATE]);
    site.forward("ann+news@a.example", &[PRIVATE]);
    site.forward(BOARD, &["Ann+board@a.example", BOB]);
    site.forward("@a.example", &[ANN]);
    site
}

fn targets(site: &Site, source: &str) -> Vec<String> {
    let targets = forward(&site.state, source).unwrap().unwrap_or_default().targets;
    targets.into_iter().map(|target| target.address).collect()
}

fn id(site: &Site, address: &str) -> Bytes {
    site.mailbox(address).unwrap().mailbox
}

fn purge(site: &mut Site, address: &str) {
    site.order(Order::Forget(Forget { mailbox: id(site, address) }));
}

fn expire(site: &mut Site) {
    site.order(Order::Retire(Retire {
        mailbox: id(site, ANN),
        kept_until_ms: 1,
        ..Retire::default()
    }));
}

fn readdress(site: &mut Site, address: &str, add: &[&str], remove: &[&str]) {
    let [add, remove] = [add, remove].map(|texts| texts.iter().map(|&it| it.into()).collect());
    site.order(Order::ChangeAddresses(ChangeAddresses { mailbox: id(site, address), add, remove }));
}

fn add_another(site: &mut Site, address: &str, id: u8) {
    let change = AccountChange { mailbox: vec![id; 16].into(), ..password(address, "new") };
    assert_eq!(site.set(change), Ok(Effect::Created));
}

fn place(site: &mut Site, mailbox: Bytes) {
    let placed = PlacedMailbox { mailbox, addresses: vec![ANN.into()], ..Default::default() };
    site.order(Order::Place(Place { database: 16, mailboxes: vec![placed] }));
}

fn has_former_owner(site: &Site) -> bool {
    release::has_former_owner(&site.state, &Address::parse(ANN).unwrap()).unwrap()
}

#[test]
fn the_next_owner_of_an_address_inherits_no_forward() {
    let ways: [fn(&mut Site); 4] = [
        |site| purge(site, ANN),
        |site| {
            expire(site);
            add_another(site, ANN, 7);
        },
        |site| {
            expire(site);
            site.order(Order::Reserve(Reserve {
                request_id: "r".into(),
                address: ANN.into(),
                mailbox: vec![7; 16].into(),
                database: 0,
                candidates: vec![16],
            }));
        },
        |site| {
            expire(site);
            place(site, vec![7; 16].into());
        },
    ];
    for way in ways {
        let mut site = site();
        assert!(!has_former_owner(&site));
        way(&mut site);
        assert_eq!(targets(&site, BOARD), [BOB]);
        assert!(targets(&site, "@a.example").is_empty() && !site.mentions("private"));
        assert!(has_former_owner(&site));
        site.state.check_digest();
    }
}

#[test]
fn forwards_stay_with_a_mailbox_that_keeps_its_address_and_before_version_4() {
    let mut restored = site();
    expire(&mut restored);
    let own = id(&restored, ANN);
    place(&mut restored, own);
    let mut older = Site { has_stamps: false, ..site() };
    purge(&mut older, ANN);
    for site in [restored, older] {
        assert_eq!(targets(&site, ANN), [ANN, PRIVATE]);
        assert!(!has_former_owner(&site));
    }
}

#[test]
fn an_address_with_a_plus_can_be_that_of_another_mailbox() {
    let mut site = site();
    readdress(&mut site, BOB, &["ann+board@a.example"], &[]);
    purge(&mut site, ANN);
    assert_eq!(targets(&site, BOARD), ["Ann+board@a.example", BOB]);
}

#[test]
fn forwards_follow_a_renamed_mailbox() {
    let mut site = site();
    readdress(&mut site, ANN, &[ANNA], &[]);
    readdress(&mut site, ANN, &[], &[ANN]);
    assert_eq!(targets(&site, BOARD), [ANNA, BOB]);
    assert_eq!(targets(&site, ANNA), [ANNA, PRIVATE]);
    assert!(targets(&site, ANN).is_empty() && has_former_owner(&site));

    // The forward of an alias does not become that of the mailbox.
    readdress(&mut site, BOB, &["hr@a.example"], &[]);
    site.forward("hr@a.example", &[PRIVATE]);
    site.forward("jobs@a.example", &["hr@a.example", BOB]);
    readdress(&mut site, BOB, &[], &["hr@a.example"]);
    assert!(targets(&site, BOB).is_empty() && targets(&site, "hr@a.example").is_empty());
    assert_eq!(targets(&site, "jobs@a.example"), [BOB]);
}

#[test]
fn an_address_that_returns_has_a_former_owner_only_if_another_mailbox_had_it() {
    let mut site = site();
    readdress(&mut site, ANN, &[ANNA], &[ANN]);
    readdress(&mut site, ANNA, &[ANN], &[]);
    assert!(!has_former_owner(&site));
    for (from, to) in [(ANNA, BOB), (BOB, ANNA), (ANNA, ANNA)] {
        readdress(&mut site, from, &[], &[ANN]);
        readdress(&mut site, to, &[ANN], &[]);
        assert!(has_former_owner(&site));
    }
}

#[test]
fn a_merge_brings_no_forward_to_the_next_owner() {
    for is_reused in [false, true] {
        let mut serving = site();
        let mut lost = serving.clone();
        purge(&mut serving, ANN);
        if is_reused {
            add_another(&mut serving, ANN, 7);
        }
        lost.forward(ANN, &[PRIVATE]);
        lost.forward(BOARD, &[ANN, "cat@b.example"]);
        serving.merge(&lost, 0);
        // The lost site's operator has taken Bob off the board.
        assert_eq!(targets(&serving, BOARD), ["cat@b.example"]);
        assert!(!serving.mentions("private"));
        assert_eq!(serving.merge(&lost, 0).taken, 0);
    }
}

#[test]
fn a_merge_reports_the_forwards_of_an_address_that_both_sites_have_created() {
    let mut serving = site();
    let mut lost = serving.clone();
    add_another(&mut serving, ANNA, 7);
    add_another(&mut lost, ANNA, 8);
    add_another(&mut lost, "cat@a.example", 9);
    lost.forward(ANNA, &[ANNA, PRIVATE]);
    lost.forward(BOARD, &[ANNA, "cat@a.example"]);
    // Its own forward waits for the mailbox, and is never offered for the other person's address.
    assert_eq!(serving.merge(&lost, 0).conflicts, [id(&lost, ANNA)]);
    let report = crate::report::page(&serving.state, &[], 9).unwrap().changes;
    let texts: Vec<Vec<&str>> = report.iter().map(|it| it.text.lines().collect()).collect();
    assert_eq!(texts, [[BOARD, ANNA, "cat@a.example"]]);
    assert_eq!(report[0].number, 1);
    assert!(targets(&serving, ANNA).is_empty());
    // The merge may still list that mailbox.
    assert_eq!(targets(&serving, BOARD), ["cat@a.example"]);
}

#[test]
fn a_domain_counts_as_synced_until_an_operator_adds_it() {
    let synced = |site: &Site| {
        let (domains, _) = page::<_, DomainRecord>(&site.state, DOMAINS, &[], 9).unwrap();
        Vec::from_iter(domains.into_iter().filter(|it| it.is_synced).map(|it| it.name))
    };
    let mut site = site();
    site.set(password("x@b.example", "x")).unwrap();
    site.set(AccountChange { source_hash: Some("s".into()), ..password("x@c.example", "x") })
        .unwrap();
    assert_eq!(synced(&site), ["c.example"]);
    let mut other = site.clone();
    assert_eq!(site.domain("c.example", false), Effect::Changed);
    other.merge(&site, 0);
    assert!(synced(&site).is_empty() && synced(&other).is_empty());
}

#[test]
fn no_send_as_grant_that_either_site_has_withdrawn_survives_a_merge() {
    let (grants, all) = (routing::grants_of(ANN), [BOB, BOARD, PRIVATE]);
    for lost_is_later in [false, true] {
        let mut serving = site();
        serving.forward(&grants, &all);
        let (mut lost, parted_ms) = (serving.clone(), serving.now.ms + 1);
        serving.now.ms += 100;
        lost.now.ms += if lost_is_later { 200 } else { 10 };
        lost.forward(&grants, &[BOB, BOARD, ANNA]);
        let mut unchanged = serving.clone();
        unchanged.merge(&lost, parted_ms);
        assert_eq!(targets(&unchanged, &grants), [BOB, BOARD, ANNA]);

        serving.forward(&grants, &[BOB, PRIVATE]);
        serving.merge(&lost, parted_ms);
        assert_eq!(targets(&serving, &grants), [BOB]);
        assert!(serving.mentions(&[&grants, PRIVATE, BOARD, ANNA].join("\n")));
        serving.forward(&grants, &[BOB, PRIVATE]);
        serving.merge(&lost, parted_ms);
        assert_eq!(targets(&serving, &grants), [BOB, PRIVATE]);
    }
}

#[test]
fn send_as_grants_follow_a_renamed_mailbox_and_meet_the_changes_of_a_lost_site() {
    let owners = |site: &Site, address| site.resolve(address).owners;
    let mut granted = site();
    granted.forward(&routing::grants_of(ANN), &[BOB]);
    assert_eq!(owners(&granted, ANN), [ANN, BOB]);
    assert_eq!(owners(&granted, BOB), [BOB]);

    let mut renamed = granted.clone();
    readdress(&mut renamed, ANN, &[ANNA], &[ANN]);
    add_another(&mut renamed, ANN, 7);
    assert_eq!(owners(&renamed, ANNA), [ANNA, BOB]);
    assert_eq!(owners(&renamed, ANN), [ANN]);

    let mut withdrawn = granted.clone();
    withdrawn.forward(&routing::grants_of(ANN), &[]);
    renamed.merge(&granted, 0);
    assert_eq!(owners(&renamed, ANNA), [ANNA, BOB]);
    renamed.merge(&withdrawn, 0);
    assert_eq!(owners(&renamed, ANNA), [ANNA]);

    for purged in [ANN, BOB] {
        let mut site = granted.clone();
        purge(&mut site, purged);
        add_another(&mut site, purged, 7);
        assert_eq!(owners(&site, ANN), [ANN]);
    }
}

#[test]
fn an_alias_domain_follows_the_addresses_of_its_target() {
    let mut site = Site { has_stamps: true, ..Site::with(&[ANN, BOB]) };
    site.domain("b.example", false);
    site.forward("@b.example", &["@a.example"]);
    site.forward(BOARD, &[ANN, BOB]);
    assert_eq!(site.resolve("board@b.example").targets, [ANN, BOB]);
    assert_eq!(site.resolve("bob+x@b.example").targets, ["bob+x@a.example"]);
    assert!(site.resolve("nobody@b.example").targets.is_empty());
    assert!(site.try_forward("@a.example", &["@b.example"]).is_err());
}
