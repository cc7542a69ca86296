//! The steps of `dagctl join`. Each is recorded before the next begins, so the same command resumes.

use anyhow::Context as _;
use certificates::authority::generate_key;
use dag_api::admin::v1::{NodeState, SharedFile};
use enrolment::admission::Receipt;
use enrolment::layout::{Kind, Port, Purpose, Terms};
use enrolment::message::{PublicKeys, Request, Response, Welcome};
use enrolment::refusal::Refusal;
use enrolment::token::Token;
use prost::Message as _;

use super::inspection::{check_system, check_token};
use super::installation::{Installation, PrivateKeys, TERMS};
use super::place::{self, Place};
use super::wire::{Connection, pin_of};
use super::{date, random, refused};
use crate::admin::get_node;
use crate::failure::{Failure, Result};
use crate::way::Way;

/// Holds the [`Attempt`] of a join that has not finished.
const JOINING: &str = "joining.state";

/// A join in progress.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
struct Attempt {
    #[prost(message, required, tag = "1")]
    receipt: Receipt,
    #[prost(bytes = "vec", tag = "2")]
    nonce: Vec<u8>,
    #[prost(message, required, tag = "3")]
    private: PrivateKeys,
    #[prost(message, required, tag = "4")]
    public: PublicKeys,
    #[prost(message, optional, tag = "5")]
    welcome: Option<Welcome>,
    /// Data on this machine comes from this enrolment.
    #[prost(bool, tag = "6")]
    owns_data: bool,
    /// The services run with the files of the welcome.
    #[prost(bool, tag = "7")]
    is_installed: bool,
}

impl Attempt {
    fn new(token: &Token, owns_data: bool) -> Result<Self> {
        let mut private = PrivateKeys::default();
        let mut public = PublicKeys::default();
        (private.node, public.node) = generate_key()?;
        (private.gateway, public.gateway) = generate_key()?;
        (private.operator, public.operator) = generate_key()?;
        (private.mail, public.mail) = generate_key()?;
        let receipt = Receipt::of(token);
        Ok(Self { receipt, nonce: random().into(), private, public, owns_data, ..Self::default() })
    }

    fn request(&self, token: &Token, keys: Option<PublicKeys>) -> Request {
        Request { secret: token.secret.into(), nonce: self.nonce.clone(), keys }
    }
}

/// A machine that has joined.
pub struct Arrival {
    /// What it has become.
    pub terms: Terms,
    /// The result of configuring Postfix. The machine belongs to the cluster either way.
    pub postfix: Result,
}

/// The last join that finished in this place.
fn receipt(place: &Place, kind: Kind) -> Result<Option<Receipt>> {
    place::load(&place.receipt(kind))
}

/// Checks, without changing anything, that the token may be used here. Returns whether the machine has data.
pub fn check(place: &Place, token: &Token) -> Result<bool> {
    check_system(place, token.kind, token.with_postfix)?;
    let attempt = place::load::<Attempt>(&place.state(JOINING))?;
    let interrupted = attempt.filter(|it| it.owns_data).map(|it| it.receipt);
    check_token(place, token, receipt(place, token.kind)?, interrupted)
}

/// Sets this machine up.
pub async fn join(
    place: &Place,
    token: &Token,
    accept_shared: impl AsyncFn(&Place, SharedFile) -> Result,
    configure_postfix: impl AsyncFnOnce() -> Result,
) -> Result<Arrival> {
    check_system(place, token.kind, token.with_postfix)?;
    // An earlier call has finished, although its caller may not have learned that.
    let is_done = receipt(place, token.kind)?.is_some_and(|it| it.is_of(token));
    if is_done && is_set_up(place, token).await {
        let mut terms = place::load::<Terms>(&place.profile().join(TERMS))?.unwrap_or_default();
        terms.machine.name.clone_from(&token.name);
        terms.machine.set_kind(token.kind);
        return Ok(Arrival { terms, postfix: resume(place, configure_postfix).await? });
    }
    // A refusal leaves no trace on a machine that has never tried to join.
    if !place.state("").exists() {
        check(place, token)?;
    }
    let _lock = place.lock("newcomer", "`dagctl join`")?;
    let file = place.state(JOINING);
    let earlier = place::load::<Attempt>(&file)?;
    let is_spent = |attempt: &Attempt| {
        receipt(place, attempt.receipt.kind()) == Ok(Some(attempt.receipt.clone()))
    };
    if earlier.as_ref().is_some_and(is_spent) {
        place::forget(&file)?;
    }
    let earlier = earlier.filter(|attempt| !is_spent(attempt));
    let has_data = check(place, token)?;
    let mut attempt = match &earlier {
        Some(attempt) if attempt.receipt.is_of(token) => attempt.clone(),
        _ => Attempt::new(token, has_data)?,
    };

    let welcome = match attempt.welcome.clone() {
        Some(welcome) => welcome,
        None => claim(place, token, &attempt, earlier.as_ref()).await?,
    };
    attempt.welcome = Some(welcome.clone());
    attempt.owns_data = true;
    place::store(&file, &attempt)?;

    let installation = Installation { place, welcome: &welcome, keys: &attempt.private };
    let services = place.lock_services().await?;
    if !attempt.is_installed {
        installation.write()?;
        for encoded in &welcome.shared_files {
            let file = SharedFile::decode(&encoded[..]).context("Cannot read a shared file.")?;
            accept_shared(place, file).await?;
        }
    }
    installation.activate(attempt.is_installed).await?;
    attempt.is_installed = true;
    place::store(&file, &attempt)?;
    let postfix = if token.with_postfix { configure_postfix().await } else { Ok(()) };
    drop(services);

    confirm(place, token, &attempt).await?;
    place::store(&place.receipt(attempt.receipt.kind()), &attempt.receipt)?;
    place::forget(&file)?;
    Ok(Arrival { terms: welcome.terms, postfix })
}

/// Completes an inviter's join of its own machine, which the ledger has as confirmed. Returns the result of
/// configuring Postfix.
pub async fn resume(
    place: &Place,
    configure_postfix: impl AsyncFnOnce() -> Result,
) -> Result<Result> {
    let _lock = place.lock("newcomer", "`dagctl join`")?;
    let file = place.state(JOINING);
    if let Some(attempt) = place::load::<Attempt>(&file)?.filter(|it| it.is_installed) {
        place::store(&place.receipt(attempt.receipt.kind()), &attempt.receipt)?;
        place::forget(&file)?;
    }
    let terms = place::load::<Terms>(&place.profile().join(TERMS))?.unwrap_or_default();
    Ok(if terms.with_postfix() { configure_postfix().await } else { Ok(()) })
}

/// The keys are stored before they are sent, because only they can repeat the claim.
async fn claim(
    place: &Place,
    token: &Token,
    attempt: &Attempt,
    earlier: Option<&Attempt>,
) -> Result<Welcome> {
    let connection = Connection::open(token).await?;
    let file = place.state(JOINING);
    place::store(&file, attempt)?;
    let response = connection.ask(&attempt.request(token, Some(attempt.public.clone()))).await?;
    let is_pinned = |welcome: &Welcome| pin_of(&welcome.authority).is_ok_and(|it| it == token.pin);
    match response.welcome {
        Some(welcome) if welcome.answers(token) && is_pinned(&welcome) => Ok(welcome),
        Some(_) => Err(explain(token, &Response::default())),
        None => {
            earlier.map_or_else(|| place::forget(&file), |it| place::store(&file, it))?;
            Err(explain(token, &response))
        }
    }
}

async fn confirm(place: &Place, token: &Token, attempt: &Attempt) -> Result {
    let ask = async { Connection::open(token).await?.ask(&attempt.request(token, None)).await };
    let failure = match ask.await {
        Ok(response) if response.is_confirmed => return Ok(()),
        Ok(response) => explain(token, &response),
        // The inviter may have finished after a confirmation whose response was lost.
        Err(_) if !token.kind.is_node() || token.purpose == Purpose::Renewal => {
            return Ok(());
        }
        Err(failure) => failure,
    };
    if node_state(place, token).await == Some(NodeState::Member) {
        return Ok(());
    }
    Err(failure.why(format!("{} is set up, but the cluster does not include it yet", token.name)))
}

/// Whether a machine that has joined still has what its token gave it. A founder may be waiting for the others.
async fn is_set_up(place: &Place, token: &Token) -> bool {
    !token.kind.is_node()
        || node_state(place, token)
            .await
            .is_some_and(|state| state == NodeState::Member || token.purpose == Purpose::Founding)
}

async fn node_state(place: &Place, token: &Token) -> Option<NodeState> {
    let [authority, certificate, key] =
        ["tls/authority.pem", "tls/node.pem", "tls/node.key"].map(|name| place.config(name));
    let way = Way::with_tls(&authority, Some((&certificate, &key))).ok()?;
    let address = Port::Admin.on(token.address, token.port_offset).into();
    get_node(&way, &address).await.ok().map(|node| node.state())
}

fn explain(token: &Token, response: &Response) -> Failure {
    const AGAIN: &str =
        "run `dagctl init` or `dagctl invite` again, and use the token that it prints";
    let Token { name, address, .. } = token;
    let refusal = response.refusal();
    match refusal {
        Refusal::TokenExpired => {
            refused(refusal, format!("The token expired at {}.", date(token.expiry))).next(AGAIN)
        }
        Refusal::TokenUnknown => refused(refusal, "This token is no longer valid.")
            .why("it has been used, or it has expired and was replaced")
            .next("use the token that the running `dagctl init` or `dagctl invite` printed"),
        Refusal::TokenUsed => refused(refusal, format!("The token of {name} has already been used."))
            .why("if you did not use it, someone else at its address has that machine's certificates")
            .next("to start again on this machine, stop the inviting command and repeat it with --reissue"),
        Refusal::WrongMachine => refused(refusal, format!("This token is for {name} at {address}."))
            .why(&response.detail)
            .next("use it on that machine, or invite this machine with its own address"),
        Refusal::InviterUnavailable => {
            refused(refusal, "The machine that issued the token cannot serve it now.")
                .why(&response.detail)
                .next("correct the cause, and run the same command again")
        }
        _ => refused(Refusal::Malformed, "The two machines did not understand each other.")
            .next("install the same version of Holdfast on both"),
    }
}
