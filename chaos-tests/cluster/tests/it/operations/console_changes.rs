//! Changes through the console: plan, confirm, apply and follow.

use anyhow::{Context as _, ensure};
use cluster::console::{Browser, Console, Page};
use cluster::secured::{CALM, Secured};
use cluster::sites::{self, ALPHA, BETA};
use cluster::{ask, ops};
use testkit::scratch::{Scratch, ScratchCluster};

/// The hidden fields that a plan's form may have.
const HIDDEN: [&str; 11] = [
    "database", "to", "node", "from", "limit", "whole", "site", "lost", "skip", "token", "request",
];
const REASON: (&str, &str) = ("reason", "a <b>good</b> reason");

/// The form that executes a plan.
#[derive(Clone)]
struct Form {
    route: String,
    fields: Vec<(&'static str, String)>,
    /// The equivalent command, without `dagctl`.
    command: String,
}

impl Form {
    /// Waits until the plan at this address can be executed.
    fn ready(browser: &Browser, address: &str) -> anyhow::Result<Self> {
        Self::of(&browser.wait_for(address, "The audit log records it")?, address)
    }

    fn of(page: &Page, address: &str) -> anyhow::Result<Self> {
        let form = page.body.split_once(r#"id="apply""#).with_context(|| page.text())?.1;
        let between = |text: &str, start: &str, end: char| {
            Some(text.split_once(start)?.1.split_once(end)?.0.to_owned())
        };
        let field = |name| Some((name, between(form, &format!(r#"name="{name}" value=""#), '"')?));
        Ok(Self {
            route: address.split('?').next().context("a path")?.to_owned(),
            fields: HIDDEN.into_iter().filter_map(field).collect(),
            command: between(&page.body, r#"id="command">dagctl "#, '<').context("a command")?,
        })
    }

    fn value(&self, name: &str) -> &str {
        self.fields.iter().find(|(it, _)| *it == name).map_or("", |(_, value)| value)
    }

    fn send(&self, browser: &Browser, typed: &[(&str, &str)]) -> anyhow::Result<Page> {
        let hidden = self.fields.iter().map(|(name, value)| (*name, value.as_str()));
        browser.post(&self.route, &hidden.chain(typed.iter().copied()).collect::<Vec<_>>())
    }

    /// Sends it twice at once, and once more afterwards. Returns the one page that all three lead to.
    fn click_often(&self, browser: &Browser, typed: &[(&str, &str)]) -> anyhow::Result<String> {
        let page = self.click_twice(browser, typed)?;
        ensure!(target(&self.send(browser, typed)?)? == page);
        Ok(page)
    }

    fn click_twice(&self, browser: &Browser, typed: &[(&str, &str)]) -> anyhow::Result<String> {
        let pages = std::thread::scope(|scope| {
            let clicks = [browser.clone(), browser.clone()]
                .map(|browser| scope.spawn(move || self.send(&browser, typed)));
            Vec::from(clicks.map(|click| click.join().expect("no click panics")))
        });
        let targets: Vec<_> = pages.into_iter().map(|it| target(&it?)).collect::<Result<_, _>>()?;
        ensure!(targets.iter().all(|it| *it == targets[0]), "{targets:?}");
        Ok(targets[0].clone())
    }
}

fn target(page: &Page) -> anyhow::Result<String> {
    ensure!(page.status == 303, "{}: {}", page.status, page.text());
    Ok(page.location().context("a location")?.to_owned())
}

fn expect(page: &Page, status: u16, wanted: &[&str]) -> anyhow::Result<()> {
    let text = page.text();
    let is_right = page.status == status && wanted.iter().all(|it| text.contains(it));
    ensure!(is_right, "wanted {status} with {wanted:?}, got {}: {text}", page.status);
    Ok(())
}

fn has_form(page: &Page) -> bool {
    page.body.contains(r#"id="apply""#)
}

/// The node where DB1 is active, and the two others.
fn places(cluster: &ScratchCluster) -> anyhow::Result<[String; 3]> {
    let (active, mut names) = (ask::active(cluster, "DB1")?, cluster.names());
    names.sort_by_key(|name| *name != active);
    names.try_into().ok().context("three nodes")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switchover_acts_once_and_only_as_it_was_planned() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.grant("ann=operator vera=viewer")?;
    let console = Console::service(&cluster, "console-alpha", "")?;
    let (ann, vera) = (console.sign_in("ann")?, console.sign_in("vera")?);
    let [first, second, third] = places(&cluster)?;
    let to = |node: &str| format!("/plan/switchover?database=db1&to={node}");

    let form = Form::ready(&ann, &to(&second))?;
    let planned = ask::plan(&cluster, &format!("db move DB1 --to {second}"))?;
    ensure!(planned["token"] == form.value("token"), "the plans differ: {planned}");
    let viewed = vera.open(&to(&second))?;
    expect(&viewed, 200, &[&format!("moves from {first} to {second}"), "not execute it"])?;
    ensure!(!has_form(&viewed) && form.send(&vera, &[REASON])?.status == 403);
    expect(&form.send(&ann, &[("reason", " ")])?, 422, &["Give a reason"])?;
    let mut unplanned = form.clone();
    unplanned.fields.retain(|(name, _)| *name != "token");
    expect(&unplanned.send(&ann, &[REASON])?, 400, &["does not belong to a plan"])?;
    expect(&ann.open("/plan/switchover?database=DB2")?, 404, &["perhaps DB1"])?;
    expect(&ann.open(&to(&first))?, 200, &["already active"])?;

    Form::ready(&ann, "/plan/switchover?database=directory")?;
    let directory = ann.open(&format!("/plan/reseed?database=directory&node={second}"))?;
    expect(&directory, 200, &["Reseed directory"])?;

    let moves = ops::of_kind(&cluster, "MoveDatabase")?.len();
    ask::json(&cluster, &format!("db move DB1 --to {third}"))?;
    let stale = form.send(&ann, &[REASON])?;
    expect(&stale, 409, &["was not executed", &format!("Active copy {first} {third}")])?;
    let lookup = |form: &Form| format!("/operations/requests/{}", form.value("request"));
    expect(&ann.get(&lookup(&form))?, 200, &["Outcome unknown"])?;

    let form = Form::ready(&ann, &to(&second))?;
    let operation = form.click_often(&ann, &[REASON])?;
    let page = ann.wait_for(&operation, "Done")?;
    expect(&page, 200, &["Switchover of DB1", "ann via console-alpha", REASON.1])?;
    ensure!(ask::active(&cluster, "DB1")? == second);
    ensure!(ops::of_kind(&cluster, "MoveDatabase")?.len() == moves + 2);

    let other = Console::personal_as(&cluster, "vera")?;
    let elsewhere = other.sign_in("vera")?;
    elsewhere.wait_for(&operation, "Switchover of DB1")?;
    ask::eventually("the lookup", CALM, || {
        Ok(target(&elsewhere.get(&lookup(&form))?).is_ok_and(|it| it == operation))
    })?;
    elsewhere.wait_for("/operations", "ann via console-alpha")?;

    ask::json(&cluster, &format!("node block {first}"))?;
    let blocked = ann.open(&to(&first))?;
    expect(&blocked, 200, &["node-policy", "dagctl node allow"])?;
    ensure!(!has_form(&blocked) && !blocked.text().contains("Plan without"));
    ask::json(&cluster, &format!("node allow {first}"))?;

    ask::json(&cluster, "db create DB2")?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::json(&cluster, &format!("db move DB2 --to {first}"))?;
    ask::json(&cluster, &format!("node limit {first} --preferred-active 1"))?;
    ann.wait_for(&to(&first), "Plan without the check preferred-active")?;
    let form = Form::ready(&ann, &format!("{}&skip=preferred-active", to(&first)))?;
    ensure!(ask::json(&cluster, &form.command)?["moved"] == true);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reseed_is_watched_and_cancelled_and_a_node_is_drained() -> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.grant("ann=operator")?;
    let console = Console::service(&cluster, "console-alpha", "")?;
    let ann = console.sign_in("ann")?;
    let [first, second, third] = places(&cluster)?;

    let active = ann.open(&format!("/plan/reseed?database=DB1&node={first}"))?;
    expect(&active, 200, &["not-active", "Not possible now", "dagctl db move DB1"])?;
    let slow = format!("/plan/reseed?database=DB1&node={second}&whole=yes&limit=1B/s");
    let outdated = Form::ready(&ann, &slow)?;
    ask::json(&cluster, &format!("node limit {third} --maximum-active 9"))?;
    ask::refused_by_check(&cluster, &outdated.command, "out of date")?;
    let stale = outdated.send(&ann, &[REASON])?;
    expect(&stale, 409, &["a policy or suspension changed"])?;
    let operation = Form::of(&stale, &slow)?.click_often(&ann, &[REASON])?;
    ask::eventually("a progress bar", CALM, || {
        Ok(ann.get(&operation)?.body.contains("<progress"))
    })?;
    let cancel = format!("{operation}/cancel");
    expect(&ann.post(&cancel, &[])?, 400, &["Give a reason"])?;
    ensure!(target(&ann.post(&cancel, &[REASON])?)? == operation);
    ann.wait_for(&operation, "Cancelled")?;
    let seed = format!("SeedCopy of DB1 on {second}");
    expect(&ann.wait_for("/timeline?q=cancel+good", &seed)?, 200, &["ann", REASON.1])?;
    ann.wait_for("/timeline?q=seed+copy+cancelled", &format!("DB1 on {second}"))?;
    ensure!(ops::of_kind(&cluster, "SeedCopy")?.len() == 1);
    ask::wait_healthy(&cluster, CALM)?;

    let drain = format!("/plan/drain?node={first}");
    let outdated = Form::ready(&ann, &drain)?;
    ask::json(&cluster, &format!("db create DB2 --copies {first},{second},{third}"))?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::json(&cluster, &format!("db move DB2 --to {first}"))?;
    ask::refused_by_check(&cluster, &outdated.command, "out of date")?;
    expect(&outdated.send(&ann, &[REASON])?, 409, &["DB2 not in the plan"])?;
    let form = Form::ready(&ann, &drain)?;
    let planned = cluster.try_dagctl(["node", "drain", &first, "--plan"])?;
    ensure!(String::from_utf8_lossy(&planned.stderr).contains(form.value("token")), "{planned:?}");
    let operation = form.click_often(&ann, &[REASON])?;
    expect(&ann.wait_for(&operation, "moved ")?, 200, &["Done", "Switchover of DB2"])?;
    ann.wait_for(&operation, &format!("{first} stays in maintenance"))?;
    ensure!(target(&ann.post(&format!("{operation}/cancel"), &[REASON])?)? == operation);
    ann.wait_for(&drain, "is in maintenance, and no database is active there")?;
    ensure!(ops::of_kind(&cluster, "DrainNode")?.len() == 1);

    let plan = ann.open(&format!("/plan/undrain?node={first}"))?.field("plan").context("a plan")?;
    let undrain = [("apply", "yes"), ("node", &first), ("plan", &plan), REASON];
    ensure!(!ann.submit("/plan/undrain", &undrain)?.text().contains("Undrain"));
    let plan = ann.open(&format!("/plan/undrain?node={first}"))?.field("plan").context("a plan")?;
    let undrain = [("apply", "yes"), ("node", &first), ("plan", &plan), REASON];
    let fields = undrain.map(|(name, value)| (name, value.to_owned())).into();
    Form { route: "/plan/undrain".into(), fields, command: String::new() }
        .click_twice(&ann, &[])?;
    // Nothing has to move, and the page shows the result.
    let page = Form::ready(&ann, &drain)?.send(&ann, &[REASON])?;
    expect(&ann.open(&target(&page)?)?, 200, &["Undrain"])?;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    expect(&ann.post("/plan/undrain", &undrain)?, 409, &["sent before"])?;

    // A plan does not keep its reader waiting for frozen nodes.
    let names = cluster.names();
    names.iter().try_for_each(|node| cluster.pause(node))?;
    let waiting = ann.get(&format!("/plan/reseed?database=DB2&node={first}"))?;
    names.iter().try_for_each(|node| cluster.resume(node))?;
    expect(&waiting, 202, &["Reseed DB2", "Asking the nodes"])?;
    ensure!(waiting.body.contains("<noscript><meta http-equiv=\"refresh\""), "{}", waiting.body);
    ann.wait_for(&format!("/plan/reseed?database=DB2&node={first}"), "is rebuilt from")?;

    cluster.kill_all(&[first, second.clone()])?;
    ann.wait_for(&format!("/plan/drain?node={third}"), "control-majority")?;
    cluster.kill_all(&[third])?;
    ask::eventually("no plan without nodes", CALM, || Ok(ann.open(&drain)?.status == 503))?;
    expect(&ann.wait_for("/operations", "may have changed")?, 200, &["Seed of DB1"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_site_is_given_up_only_with_its_name_and_a_statement() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-site").formed().await?;
    sites::fill(&cluster)?;
    ALPHA.deliver(&cluster, &["before"]).await?;
    sites::expect_whole(&cluster)?;
    let console = Console::personal(&cluster)?;
    let browser = console.sign_in("")?;
    let address = "/plan/activation?site=beta";
    let harmless = Form::ready(&browser, address)?;
    expect(&browser.open(address)?, 200, &["No acknowledged mail is lost"])?;
    browser
        .wait_for("/plan/switchover?database=DB1&to=b1", "DB1 will be active in another site")?;

    cluster.kill_all(&ALPHA.names())?;
    browser.wait_for(address, "I confirm that alpha is powered off")?;
    let form = Form::ready(&browser, address)?;
    let (planned, _) = BETA.plan(&cluster, "--lost alpha")?;
    let token = planned["token"].as_str().context("a token")?;
    ensure!(form.command == format!("site activate beta --lost alpha --apply {token}"));
    expect(&harmless.send(&browser, &[REASON])?, 409, &["Sites declared lost none alpha"])?;
    let (name, off) = (("confirm", "beta"), ("off", "yes"));
    for (typed, fault) in [
        (&[REASON, off][..], "Type beta to accept"),
        (&[REASON, off, ("confirm", "alpha")], "Type beta to accept"),
        (&[REASON, name], "needs this statement"),
    ] {
        expect(&form.send(&browser, typed)?, 422, &["Nothing was changed", fault])?;
    }

    let operation = form.click_often(&browser, &[REASON, name, off])?;
    browser.wait_for(&operation, "Site activation Done")?;
    BETA.expect_inbox(&cluster, &["before"]).await.map(drop)
}
