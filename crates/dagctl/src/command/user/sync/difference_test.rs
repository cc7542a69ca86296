//! Sequences of syncs and of changes in Holdfast.

use dag_client::v1::{Account, AppPassword};
use directory::accounts::baseline::with_operators_block;

use super::difference::{Difference, Missing, Policy};
use super::source::{ReadArgs, Source};

const OLD: &str = "{SHA}I7dElEdfX4dJgLdnbVEeI9iG2mQ=";
const NEW: &str = "{PLAIN-MD5}8e1843033a0f6ee52e2f618aa8ebbef4";

fn source(file: &str) -> Source {
    let args = ReadArgs { default_domain: Some("example.org".into()), ..ReadArgs::default() };
    Source::parse(file.as_bytes(), &args).unwrap()
}

/// Applies a file as the nodes would. Returns the steps, and checks that a second run has none.
fn sync(accounts: &mut Vec<Account>, file: &str, policy: &Policy) -> Vec<String> {
    let source = source(file);
    let steps = Difference::between(&source, accounts, policy).steps;
    for change in steps.iter().map(|step| step.change.clone()) {
        if !accounts.iter().any(|it| it.mailbox_id == change.user) {
            accounts.push(account(&change.user));
        }
        let at = accounts.iter().position(|it| it.mailbox_id == change.user).unwrap();
        let it = &mut accounts[at];
        it.source_hash = change.source_hash.unwrap();
        it.password_hash = change.password_hash.unwrap_or(it.password_hash.clone());
        it.disabled = change.disabled.unwrap_or(it.disabled);
        it.networks = change.networks.map_or(it.networks.clone(), |list| list.items);
        if change.replace_app_passwords {
            it.app_passwords.clear();
        }
        if change.remove {
            accounts.remove(at);
        }
    }
    assert!(Difference::between(&source, accounts, policy).steps.is_empty(), "{file}");
    steps
        .iter()
        .map(|it| format!("{:?} {:.3} {}", it.action, it.address, it.fields.join(",")))
        .collect()
}

fn account(address: &str) -> Account {
    Account { address: address.into(), mailbox_id: address.into(), ..Account::default() }
}

#[test]
fn a_password_from_webmail_stays_until_the_source_changes() {
    let usual = Policy::default();
    for (old, new) in [(OLD, NEW), ("{PLAIN}first", "{PLAIN}second")] {
        let accounts = &mut Vec::new();
        assert_eq!(sync(accounts, &format!("ann:{old}\n"), &usual), ["Create ann password"]);
        assert!(!format!("{accounts:?}").contains("first"), "clear text is stored");
        let first = std::mem::replace(&mut accounts[0].password_hash, "webmail".into());
        assert!(sync(accounts, &format!("ann:{old}\n"), &usual).is_empty());
        // Neither a lock nor an absence makes the old password look new.
        for away in [format!("ann:!{old}\n"), String::new()] {
            sync(accounts, &away, &usual);
            assert!(accounts[0].disabled);
            assert_eq!(sync(accounts, &format!("ann:{old}\n"), &usual), ["Update ann disabled"]);
            assert_eq!(accounts[0].password_hash, "webmail");
        }
        let overwrite = Policy { overwrite: true, ..Policy::default() };
        assert_eq!(sync(accounts, &format!("ann:{old}\n"), &overwrite), ["Update ann password"]);
        assert_eq!(accounts[0].password_hash, first);
        accounts[0].password_hash = "webmail".into();
        assert_eq!(sync(accounts, &format!("ann:{new}\n"), &usual), ["Update ann password"]);
    }
}

#[test]
fn a_sync_lifts_only_the_restrictions_that_it_brought() {
    let usual = Policy::default();
    let networks = vec!["192.0.2.0/24".to_owned()];
    let accounts = &mut vec![Account { disabled: true, networks, ..account("ann@example.org") }];
    assert_eq!(sync(accounts, &format!("ann:{OLD}\n"), &usual), ["Update ann password"]);
    assert_eq!(sync(accounts, &format!("ann:{NEW}\n"), &usual), ["Update ann password"]);
    let restricted = format!("ann:{NEW}::::::allow_nets=::1\n");
    assert_eq!(sync(accounts, &restricted, &usual), ["Update ann networks"]);
    sync(accounts, &format!("ann:{NEW}\n"), &usual);
    assert!(accounts[0].disabled && accounts[0].networks.is_empty());
}

#[test]
fn only_an_account_that_a_sync_brought_and_that_is_in_scope_can_be_missing() {
    let remove = Policy { missing: Missing::Remove, ..Policy::default() };
    let accounts = &mut vec![account("own@example.org")];
    sync(accounts, &format!("ann:{OLD}\nben:{OLD}\ncat:{OLD}\ndan@example.net:{OLD}\n"), &remove);
    accounts[1].other_addresses = vec!["alias@example.org".into()];
    let file = format!("alias:{OLD}\nben:invalid\n");
    assert!(
        sync(accounts, &file, &Policy { missing: Missing::Keep, ..Policy::default() }).is_empty()
    );
    let scoped = Policy { domain: vec!["Example.ORG".into()], ..remove };
    assert_eq!(sync(accounts, &file, &scoped), ["Remove cat "]);
    assert_eq!(sync(accounts, &file, &Policy::default()), ["Disable dan "]);
}

#[test]
fn an_operators_block_outlasts_every_absence() {
    let (usual, file) = (Policy::default(), format!("ann:{OLD}\n"));
    let remove = Policy { missing: Missing::Remove, ..Policy::default() };
    let disable = |account: &mut Account| {
        account.disabled = true;
        if let Some(taken_over) = with_operators_block(&account.source_hash) {
            account.source_hash = taken_over;
        }
    };
    let ways = [("", &usual), ("", &remove), (&format!("ann:{OLD}:f\n"), &usual)];
    for (away, policy) in ways {
        for is_disabled_first in [true, false] {
            let accounts = &mut Vec::new();
            sync(accounts, &file, &usual);
            if !is_disabled_first {
                sync(accounts, away, &usual);
            }
            disable(&mut accounts[0]);
            sync(accounts, away, policy);
            sync(accounts, &file, &usual);
            assert!(accounts[0].disabled, "{away} {policy:?} {is_disabled_first}");
        }
    }
}

#[test]
fn a_source_does_not_lift_a_restriction_that_an_operator_has_replaced() {
    let (usual, accounts) = (Policy::default(), &mut Vec::new());
    sync(accounts, &format!("ann:{OLD}::::::allow_nets=::1\n"), &usual);
    accounts[0].networks = vec!["192.0.2.0/24".to_owned()];
    sync(accounts, &format!("ann:{OLD}\n"), &usual);
    assert_eq!(accounts[0].networks, ["192.0.2.0/24"]);
}

#[test]
fn app_passwords_end_when_an_address_returns_with_another_password() {
    let (usual, accounts) = (Policy::default(), &mut Vec::new());
    sync(accounts, &format!("ann:{OLD}\n"), &usual);
    accounts[0].app_passwords.push(AppPassword::default());
    assert_eq!(sync(accounts, &format!("ann:{NEW}\n"), &usual), ["Update ann password"]);
    sync(accounts, "", &usual);
    assert_eq!(sync(accounts, &format!("ann:{NEW}\n"), &usual), ["Update ann disabled"]);
    sync(accounts, "", &usual);
    let returned = sync(accounts, &format!("ann:{OLD}\n"), &usual);
    assert_eq!(returned, ["Update ann password,disabled,app_passwords"]);
}

#[test]
fn a_row_for_an_alias_opens_no_mailbox() {
    let (usual, office) = (Policy::default(), source(&format!("office:{NEW}\n")));
    let other_addresses = vec!["office@example.org".to_owned()];
    let accounts = &mut vec![Account { other_addresses, ..account("boss@example.org") }];
    for _ in ["by hand", "synced"] {
        let difference = Difference::between(&office, accounts, &usual);
        assert!(difference.steps.is_empty() && difference.problems[0].text.contains("alias"));
        sync(accounts, &format!("office:{NEW}\nboss:{OLD}\n"), &usual);
        assert_eq!(accounts[0].password_hash, OLD);
    }
}

#[test]
fn an_inactive_row_adds_no_domain() {
    let file =
        source(&format!("a:{OLD}:f\nb@new.test:{OLD}:f\nc@new.test:{OLD}:t\nd@big.test:{OLD}:f\n"));
    for (no_new_domains, skipped) in [(false, "d@big.test"), (true, "b@new.test d@big.test")] {
        let policy = Policy { no_new_domains, ..Policy::default() };
        let mut difference = Difference::between(&file, &[], &policy);
        difference.skip_unhosted(["example.org".to_owned()].into(), &policy);
        assert_eq!(difference.unhosted.join(" "), skipped);
    }
}
