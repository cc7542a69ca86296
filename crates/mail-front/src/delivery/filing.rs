//! Decides in which folder each recipient gets a message, and delivers to each database separately, so that one that
//! is unavailable fails only its own recipients.

use std::collections::HashMap;
use std::pin::pin;

use dag_client::v1::locate_folder_request::Folder as Wanted;
use dag_client::v1::{Filing, Filter, LocateFolderRequest};
use dag_client::{Delivery, Place};
use futures::{StreamExt as _, stream};
use mail_mime::fields;

use super::copies::{Copies, Receipt};
use super::error::{Error, Refusal, Result};
use super::id::{Anchor, DeliveryId};
use super::message::{Envelope, Message};
use super::recipient::Recipient;
use crate::gateway::Gateway;

/// Of the sender in the trace; `Return-Path` has all of it.
const SENDER_BYTES_MAX: usize = 254;
const REQUESTS_AT_ONCE: usize = 16;

struct Destination {
    place: Place,
    /// Empty for the INBOX.
    folder_id: String,
}

/// The recipients that one request serves: the inboxes of a database, or one folder.
struct Share {
    destination: Destination,
    /// Positions in the envelope.
    members: Vec<usize>,
}

/// Returns, for each recipient in order, the delivery id under which the message is stored.
pub async fn deliver(
    gateway: &Gateway,
    envelope: &Envelope,
    message: Message,
) -> Vec<Result<String>> {
    let Envelope { sender, recipients, .. } = envelope;
    let mut varying_bytes = message.varying_bytes;
    let added_bytes = message.added_bytes;
    let mut content = match message.finish().await {
        Ok(content) => content,
        Err(error) => return vec![Err(error); recipients.len()],
    };
    let header = &content[added_bytes..content.len().min(mail_mime::limits::HEADER_BYTES)];
    let mut id = DeliveryId::new(envelope.queue_id.as_deref(), Some(&envelope.client), header);
    let spam = is_spam(gateway, header);
    // Behind any other mail server, a field that is not proven comes from another installation.
    if let Some(anchor) = Anchor::find(&content[added_bytes..], sender.is_empty())
        && let anchored = id.anchored(&anchor, header)
        && (anchored.is_of_transfer || gateway.settings.postfix.directory.is_some())
    {
        id = anchored;
        (content, varying_bytes) = anchor.move_to_body(content, added_bytes);
    }
    let destinations = destinations(gateway, recipients, spam).await;
    let (shares, mut results) = shares(destinations);
    let envelope_from = sender[..sender.floor_char_boundary(SENDER_BYTES_MAX)].to_owned();
    let delivery = Delivery { envelope_from, content, ..Delivery::default() };
    let mut requests = Vec::new();
    for share in &shares {
        // If a mailbox is named twice, its scripts see the first address.
        let members = share
            .members
            .iter()
            .rev()
            .map(|at| &recipients[*at])
            .filter(|it| it.as_given != it.address);
        let envelope_to = members.map(|it| (it.address.clone(), it.as_given.clone())).collect();
        let filing = Filing {
            filter: Some(Filter {
                envelope_to,
                delimiters: gateway.settings.lmtp.delimiters.clone(),
                spam,
                separator: gateway.settings.imap.separator.clone(),
                prefix: gateway.settings.imap.prefix.clone(),
            }),
            folder_id: share.destination.folder_id.clone(),
            prefix_bytes: Some(varying_bytes as u32),
            ..Filing::default()
        };
        let copies = Copies { gateway, id: &id, delivery: &delivery, filing };
        // The client's futures are large, and each `Vec`, queue or `async fn` that takes one by value copies it.
        requests.push(Box::pin(send(copies, share, recipients)));
    }
    results.extend(stream::iter(requests).buffer_unordered(REQUESTS_AT_ONCE).concat().await);
    results.sort_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Whether a spam filter has marked the message.
pub fn is_spam(gateway: &Gateway, header: &[u8]) -> bool {
    fields::all(header).any(|field| {
        gateway.settings.lmtp.spam_fields.iter().any(|name| field.is(name))
            && field.unfolded().to_ascii_lowercase().starts_with(b"yes")
    })
}

async fn destinations(
    gateway: &Gateway,
    recipients: &[Recipient],
    is_spam: bool,
) -> Vec<Result<Destination>> {
    let mut lookups = Vec::new();
    for recipient in recipients {
        let folder = if is_spam && !recipient.is_probe() {
            Some(Wanted::Junk(true))
        } else {
            recipient.detail.as_ref().map(|it| Wanted::Path(gateway.naming.path(it)))
        };
        lookups.push(Box::pin(destination(gateway, recipient, folder)));
    }
    stream::iter(lookups).buffered(REQUESTS_AT_ONCE).collect().await
}

/// No sender creates a folder by naming it: the message then goes to the INBOX.
async fn destination(
    gateway: &Gateway,
    recipient: &Recipient,
    folder: Option<Wanted>,
) -> Result<Destination> {
    let Some(folder) = folder else {
        return Ok(Destination { place: recipient.place, folder_id: String::new() });
    };
    // The address may have gone to another mailbox, where a folder's id means something else.
    let found =
        gateway.outages.look_up(Box::pin(gateway.client.locate(&recipient.address))).await?;
    let place = found.map_err(Error::of_lookup)?;
    let is_junk = matches!(folder, Wanted::Junk(_));
    let request = LocateFolderRequest { mailbox: None, folder: Some(folder) };
    let lookup = Box::pin(gateway.client.locate_folder(place.mailbox, request));
    let folder_id = match gateway.outages.read(place, lookup).await? {
        // A mailbox that has no room for Junk still takes the mail.
        Err(error) if is_junk && !error.is_retryable() => String::new(),
        found => found.map_err(Error::of_lookup)?.folder_id,
    };
    Ok(Destination { place, folder_id })
}

/// Also returns the results of the recipients who have no destination.
fn shares(destinations: Vec<Result<Destination>>) -> (Vec<Share>, Vec<(usize, Result<String>)>) {
    let mut shares = HashMap::new();
    let mut failures = Vec::new();
    for (position, destination) in destinations.into_iter().enumerate() {
        match destination {
            Ok(destination) => {
                let Destination { place, folder_id } = &destination;
                let folder = (!folder_id.is_empty()).then(|| (place.mailbox, folder_id.clone()));
                let share = shares.entry((place.database, folder));
                share.or_insert(Share { destination, members: Vec::new() }).members.push(position);
            }
            Err(error) => failures.push((position, Err(error))),
        }
    }
    (shares.into_values().collect(), failures)
}

async fn send(
    copies: Copies<'_>,
    share: &Share,
    recipients: &[Recipient],
) -> Vec<(usize, Result<String>)> {
    let addresses = share.members.iter().map(|at| recipients[*at].address.clone()).collect();
    let work = pin!(async {
        let results = copies.store(addresses).await;
        let has_response =
            results.iter().any(|it| !it.as_ref().is_err_and(dag_client::Error::is_retryable));
        (results, has_response)
    });
    let bytes = copies.delivery.content.len();
    let gateway = copies.gateway;
    let results = match gateway.outages.deliver(share.destination.place, bytes, work).await {
        Ok(results) => results.into_iter().map(|it| it.map_err(Error::of_delivery)).collect(),
        Err(outage) => vec![Err(outage.into()); share.members.len()],
    };
    let conclude = |(at, result): (&usize, Result<Receipt>)| {
        warn(gateway, &recipients[*at], &result);
        (*at, result.map(|receipt| receipt.id))
    };
    share.members.iter().zip(results).map(conclude).collect()
}

fn warn(gateway: &Gateway, recipient: &Recipient, result: &Result<Receipt>) {
    match result {
        Ok(receipt) => gateway.quota_warnings.stored(&recipient.address, &receipt.stored),
        Err(Error::Refused(Refusal::OverQuota)) => {
            gateway.quota_warnings.rejected(recipient.place.mailbox, &recipient.address);
        }
        Err(_) => {}
    }
}
