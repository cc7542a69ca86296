//! Faults anywhere between a client and the disks. The verdict, the status page, the lookups and the report must say
//! what the client has experienced. `HOLDFAST_SEED` draws the faults' order and lengths.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, bail, ensure};
use cluster::console::{Admission, Customer, Frontage, Probed, SERVICES};
use cluster::public::PublicServer;
use cluster::secured::{CALM, Secured};
use cluster::{ANN, ask, sickness, wait};
use jiff::Timestamp;
use local_cluster::mail::Dice;
use serde_json::Value;
use testkit::scratch::Scratch;

const PUBLISHING: &str = "[lookup]\ndirectory = 'lookup'\n\
    [status_page]\nname = 'Mail'\nurl = 'https://status.example.org'\ndirectory = 'public'\n";
const SERVING: &str = "directory = 'public'\n[lookup]\ndirectory = 'lookup'\nper_client = 6000\n";
const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    BalancerDown,
    BalancerIntermittent,
    WrongCertificate,
    ExchangerDown,
    FilterDown,
    SubmissionDown,
    GatewaysKilled,
    NodesFrozen,
    DisksStalled,
    /// Everything but the console stops.
    TotalOutage,
    /// The console stops too, so only later evidence shows the outage.
    PowerFailure,
    /// Users do not notice this one.
    Failover,
}

const FAULTS: [Fault; 12] = [
    Fault::BalancerDown,
    Fault::BalancerIntermittent,
    Fault::WrongCertificate,
    Fault::ExchangerDown,
    Fault::FilterDown,
    Fault::SubmissionDown,
    Fault::GatewaysKilled,
    Fault::NodesFrozen,
    Fault::DisksStalled,
    Fault::TotalOutage,
    Fault::PowerFailure,
    Fault::Failover,
];

/// Fields are dropped in their order.
struct Provider {
    customer: Customer,
    public: PublicServer,
    frontage: Frontage,
    it: Probed,
    /// How long the probes and the customer wait for a response.
    patience: Duration,
    failed_node: Vec<String>,
}

impl Provider {
    /// Two servers and a witness. The console has either the default periods or short ones.
    async fn up(has_defaults: bool) -> anyhow::Result<Self> {
        let mut cluster = Secured::up(Scratch::shape("two-servers")).await?;
        sickness::prepare_slow_disks(&mut cluster).await?;
        ask::wait_healthy(&cluster, CALM)?;
        let mut it = Probed::prepare(cluster, 2)?;
        let IpAddr::V4(gateway) = it.gateways[0].host else { bail!("local nodes use IPv4") };
        let host = Ipv4Addr::from_bits(gateway.to_bits() + 20).into();
        certify(&mut it, host)?;
        let frontage = Frontage::open(host, &it.gateways);
        let (page, probes, patience) = match has_defaults {
            true => ("resolve_after = '1m'", "interval = '30s'\nretry = '5s'\ntimeout = '10s'", 10),
            false => ("open_after = '10s'\nresolve_after = '3s'", "", 6),
        };
        it.console
            .set(&format!("{PUBLISHING}{page}\n[probes]\n{}{probes}", frontage.settings()))?;
        fs::write(it.console.folder().join("password"), "secret")?;
        it.console
            .set(&format!("[probes]\naccount = '{ANN}'\naccount_password_file = 'password'"))?;
        it.start()?;
        // The time before a console's first saved measurement is never corrected.
        let has_history = |row: &Value| row["mailbox_seconds"]["good"].as_u64() > Some(0);
        it.wait_for("measured time", |service| {
            service["availability"][0].is_object()
                && ask::items(&service["availability"]).all(has_history)
        })?;
        it.console.stop()?;
        it.start()?;
        let public = PublicServer::start(it.console.folder(), host, SERVING)?;
        let patience = patience * SECOND;
        let customer =
            Customer::start(&frontage, &it.cluster.files("operator").authority, patience)?;
        let provider = Self { customer, public, frontage, it, patience, failed_node: Vec::new() };
        provider.await_calm().map(|()| provider)
    }

    /// Causes a fault, or repairs it.
    async fn set(&mut self, fault: Fault, is_on: bool) -> anyhow::Result<()> {
        let Self { frontage, it, .. } = self;
        let (nodes, ports) = (it.cluster.names(), frontage.ports());
        let admit = |ports: &[&cluster::console::Port], admission| {
            ports.iter().for_each(|it| it.admit(if is_on { admission } else { Admission::All }));
        };
        match fault {
            Fault::BalancerDown => admit(&ports[..2], Admission::None),
            Fault::BalancerIntermittent => admit(&ports[..2], Admission::Half),
            Fault::ExchangerDown => admit(&[&frontage.smtp], Admission::None),
            Fault::FilterDown => frontage.has_filter.store(!is_on, Ordering::Relaxed),
            Fault::SubmissionDown => admit(&[&frontage.submission], Admission::None),
            Fault::WrongCertificate if is_on => certify(it, Ipv4Addr::new(192, 0, 2, 1).into())?,
            Fault::WrongCertificate => certify(it, frontage.imaps.address.ip())?,
            Fault::GatewaysKilled if is_on => it.gateways.iter_mut().for_each(|it| it.kill()),
            Fault::GatewaysKilled => it.gateways.iter_mut().try_for_each(|it| it.start())?,
            Fault::NodesFrozen if is_on => nodes.iter().try_for_each(|n| it.cluster.pause(n))?,
            Fault::NodesFrozen => nodes.iter().try_for_each(|n| it.cluster.resume(n))?,
            Fault::DisksStalled => {
                nodes.iter().try_for_each(|node| sickness::stall_disk(&it.cluster, node, is_on))?;
            }
            Fault::TotalOutage | Fault::PowerFailure if is_on => {
                if fault == Fault::PowerFailure {
                    it.console.kill();
                }
                admit(&ports, Admission::None);
                it.gateways.iter_mut().for_each(|it| it.kill());
                it.cluster.kill_all(&nodes)?;
            }
            Fault::TotalOutage | Fault::PowerFailure => {
                if fault == Fault::PowerFailure {
                    it.console.start()?;
                }
                it.cluster.restart(&nodes).await?;
                it.gateways.iter_mut().try_for_each(|it| it.start())?;
                admit(&ports, Admission::None);
            }
            Fault::Failover if is_on => {
                self.failed_node = vec![ask::active(&it.cluster, "DB1")?];
                it.cluster.kill_all(&self.failed_node)?;
            }
            Fault::Failover => it.cluster.restart(&self.failed_node).await?,
        }
        Ok(())
    }

    fn document(&self, name: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.public.browser().get(&format!("/api/v2/{name}.json"))?.body)?)
    }

    /// Fails unless the verdict, the page and both lookups say that exactly these services fail.
    fn expect_shown(&self, failing: [bool; 3]) -> anyhow::Result<()> {
        let is_served = failing == [false; 3];
        let components = self.document("components")?;
        for (at, component) in ask::items(&components["components"]).take(3).enumerate() {
            let is_unmeasured = component["description"] == "Not measured";
            let agrees = !is_unmeasured && (component["status"] != "operational") == failing[at];
            ensure!(agrees, "the page has {component}");
        }
        let answer = self.public.browser().post("/", &[("domain", ANN)])?.text();
        ensure!(answer.contains("no known problem") == is_served, "the form says: {answer}");

        let output = self.it.cluster.try_dagctl(["status", "--timeout", "5", "-o", "json"])?;
        let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let state = status["verdict"]["state"].as_str().unwrap_or("unknown");
        let is_calm = ["well", "at_risk"].contains(&state);
        ensure!(
            is_calm == is_served && (is_calm || !output.status.success()),
            "the verdict: {}",
            status["verdict"]
        );
        let support = self.it.console.browser().showing(&self.it.cluster.files("operator"))?;
        let page = support.submit("/mailboxes", &[("q", ANN)])?.text();
        ensure!(page.contains("Served") == is_served, "support sees: {page}");
        Ok(())
    }

    fn await_calm(&self) -> anyhow::Result<()> {
        ask::wait_healthy(&self.it.cluster, CALM)?;
        wait::for_success(3 * CALM, || {
            ensure!(self.document("summary")?["incidents"][0].is_null(), "an incident is open");
            self.expect_shown([false; 3])
        })
    }

    /// The seconds for which each service has failed since then, according to Ann's report.
    fn reported(&self, since: Timestamp) -> anyhow::Result<[f64; 3]> {
        let (since, url) = (since.strftime("%FT%TZ"), self.it.console.url());
        let report = self
            .it
            .cluster
            .json_as("operator", &format!("report {ANN} --since {since} --at {url}"))?;
        Ok(SERVICES.map(|service| {
            let interruptions = ask::items(&report["service"][service]["interruptions"]);
            interruptions
                .filter_map(|it| it["failed_seconds"].as_f64())
                .fold(0.0, |sum, it| sum + it)
        }))
    }

    /// Lets a fault last at least so long, and compares what is said during it and afterwards.
    async fn live_through(&mut self, fault: Fault, length: Duration) -> anyhow::Result<()> {
        let incidents =
            |it: &Self| anyhow::Ok(ask::items(&it.document("incidents")?["incidents"]).count());
        let (start, since, before) = (Instant::now(), Timestamp::now(), incidents(self)?);
        self.set(fault, true).await?;
        let mut public_after = None;
        let mut watch = |it: &Self, until: Instant| {
            while Instant::now() < until {
                public_after = public_after.or((incidents(it)? > before).then(|| start.elapsed()));
                sleep(SECOND / 2);
            }
            anyhow::Ok(public_after)
        };
        // The first seconds may hold a restart or a failover.
        let settled = Instant::now() + self.patience;
        watch(self, settled + 2 * self.patience)?;
        let failing = self.customer.downtime(settled).map(|seconds| seconds > 0.0);
        ensure!(failing.contains(&true) != (fault == Fault::Failover), "the client: {failing:?}");
        watch(self, start + length)?;
        if fault != Fault::PowerFailure {
            wait::for_success(CALM, || {
                let has_incident = watch(self, Instant::now() + SECOND / 2)?.is_some();
                ensure!(has_incident == failing.contains(&true), "an incident: {has_incident}");
                self.expect_shown(failing)
            })
            .with_context(|| format!("the client's {SERVICES:?} fail: {failing:?}"))?;
        }
        self.set(fault, false).await?;
        self.await_calm()?;
        sleep(self.patience);

        // A fault that makes attempts hang can blur both of its ends by a timeout. Closed connections show immediately.
        let (share, timeouts) =
            if fault == Fault::BalancerIntermittent { (0.25, 1.0) } else { (0.15, 2.0) };
        let slack = timeouts * self.patience.as_secs_f64();
        // Both records go on, and a busy machine can add an outage of its own.
        let (suffered, reported) = wait::for_success(CALM, || {
            let (suffered, reported) = (self.customer.downtime(start), self.reported(since)?);
            let is_close =
                |at: usize| (reported[at] - suffered[at]).abs() <= slack.max(share * suffered[at]);
            ensure!(
                (0..3).all(is_close),
                "the client lost {suffered:?} s, the report has {reported:?}"
            );
            Ok((suffered, reported))
        })?;
        eprintln!(
            "{fault:?}: client {suffered:?} s, report {reported:.1?} s, incident {public_after:.0?}"
        );
        ensure!(
            fault != Fault::Failover || incidents(self)? == before,
            "it has opened an incident"
        );
        Ok(())
    }

    async fn draw(&mut self, faults: &[(Fault, Duration)]) -> anyhow::Result<()> {
        for (fault, length) in faults {
            let lived = self.live_through(*fault, *length).await;
            lived.with_context(|| format!("{fault:?} of {faults:?}\n{}", self.it.console.log()))?;
        }
        Ok(())
    }
}

/// Restarts the gateways, one at a time, with certificates for their own address and this one.
fn certify(it: &mut Probed, public: IpAddr) -> anyhow::Result<()> {
    let (authority, end) = (it.cluster.authority()?, SystemTime::now() + 86_400 * SECOND);
    it.gateways.iter_mut().try_for_each(|gateway| {
        let hosts = vec![gateway.host.to_string(), public.to_string()];
        gateway.kill();
        ["mail.pem", "mail.key"]
            .iter()
            .try_for_each(|it| fs::remove_file(gateway.folder.join(it)))?;
        authority.issue_for_server("mail", hosts, end)?.write(&gateway.folder, "mail")?;
        gateway.start()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_statement_agrees_with_the_clients_record() -> anyhow::Result<()> {
    let mut dice = Dice::new(cluster::number("HOLDFAST_SEED", 1));
    let mut faults = FAULTS.map(|fault| (fault, (25 + dice.below(15) as u32) * SECOND));
    faults.sort_by_cached_key(|_| dice.roll());
    Provider::up(false).await?.draw(&faults).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "tool: a measurement that takes seven minutes for each fault whose name contains HOLDFAST_FAULT"]
async fn faults_of_five_minutes_with_the_default_periods() -> anyhow::Result<()> {
    let wanted = std::env::var("HOLDFAST_FAULT").unwrap_or_default();
    let faults = FAULTS.into_iter().filter(|it| format!("{it:?}").contains(&wanted));
    Provider::up(true).await?.draw(&Vec::from_iter(faults.map(|it| (it, 300 * SECOND)))).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "tool: a measurement that takes half an hour"]
async fn ten_failovers_open_no_incident() -> anyhow::Result<()> {
    Provider::up(true).await?.draw(&[(Fault::Failover, 165 * SECOND); 10]).await
}
