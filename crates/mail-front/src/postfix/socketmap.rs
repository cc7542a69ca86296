//! Postfix's lookup tables, by the protocol of socketmap_table(5): netstrings of `MAP KEY`.
//!
//! Postfix asks a socketmap only for whole addresses, so details and catch-alls are resolved here.

use std::io;

use super::store::{Store, Unavailable};
use super::wire::{Frame, REQUEST_BYTES_MAX, Wire, invalid};
use crate::connection::Stream;

/// Postfix reads no longer response.
const RESPONSE_BYTES_MAX: usize = 100_000;
const LENGTH_DIGITS_MAX: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Map {
    Domain,
    Recipient,
    Forward,
    Sender,
    /// The addresses outside the hosted domains. Mail from these needs SRS when it is forwarded.
    Foreign,
}

const MAPS: [(&str, Map); 5] = [
    ("domain", Map::Domain),
    ("recipient", Map::Recipient),
    ("forward", Map::Forward),
    ("sender", Map::Sender),
    ("foreign", Map::Foreign),
];

pub async fn serve(wire: &mut Wire<impl Stream>, store: &impl Store) -> io::Result<()> {
    while let Some(request) = wire.request(netstring).await? {
        let response = respond(&request, store).await;
        wire.respond(format!("{}:{response},", response.len())).await?;
    }
    Ok(())
}

async fn respond(request: &[u8], store: &impl Store) -> String {
    let mut parts = request.splitn(2, |byte| *byte == b' ');
    let name = parts.next().unwrap_or_default();
    // Postfix defers mail after PERM too.
    let Some((name, map)) = MAPS.into_iter().find(|it| it.0.as_bytes() == name) else {
        return "PERM unknown map; use domain, recipient, forward, sender or foreign".into();
    };
    let found = match str::from_utf8(parts.next().unwrap_or_default()) {
        Ok(key) => look_up(map, key, store).await,
        Err(_) => Ok(String::new()),
    };
    let (result, response) = match found {
        Ok(value) if value.is_empty() => ("not_found", "NOTFOUND ".into()),
        Ok(value) if value.len() + "OK ".len() > RESPONSE_BYTES_MAX => {
            ("unavailable", "TEMP the list of addresses is too long for Postfix".into())
        }
        Ok(value) => ("found", format!("OK {value}")),
        Err(Unavailable) => {
            ("unavailable", "TEMP not known at present; see the gateway's log".into())
        }
    };
    store.count(name, result);
    response
}

/// Returns an empty value if the map does not have the key.
async fn look_up(map: Map, key: &str, store: &impl Store) -> Result<String, Unavailable> {
    if key.is_empty() || key.starts_with('@') || key.contains('@') == (map == Map::Domain) {
        return Ok(String::new());
    }
    let domain = key.rsplit('@').next().unwrap_or(key);
    let entry = store.resolve(if map == Map::Foreign { domain } else { key }).await?;
    Ok(match map {
        Map::Domain if entry.is_hosted => "hosted".into(),
        Map::Recipient if entry.is_deliverable => "deliverable".into(),
        Map::Foreign if !entry.is_hosted => "foreign".into(),
        Map::Domain | Map::Recipient | Map::Foreign => String::new(),
        Map::Forward => entry.forwards.join(", "),
        Map::Sender => entry.owners.join(", "),
    })
}

pub fn netstring(input: &[u8]) -> io::Result<Option<Frame>> {
    let malformed = || invalid("expected a netstring of socketmap_table(5)");
    let digits = input.iter().take_while(|byte| byte.is_ascii_digit()).count();
    match input.get(digits) {
        _ if digits > LENGTH_DIGITS_MAX => return Err(malformed()),
        None => return Ok(None),
        Some(b':') if digits > 0 => {}
        Some(_) => return Err(malformed()),
    }
    let length = input[..digits].iter().fold(0, |sum, digit| sum * 10 + usize::from(digit - b'0'));
    let content = digits + 1..digits + 1 + length;
    match input.get(content.end) {
        _ if content.end >= REQUEST_BYTES_MAX => Err(invalid("the request is too long")),
        None => Ok(None),
        Some(b',') => Ok(Some(Frame { end: content.end + 1, content })),
        Some(_) => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::respond;
    use crate::postfix::protocol_test::Fixed;

    #[tokio::test]
    async fn an_address_is_foreign_only_if_its_domain_is_known_not_to_be_hosted() {
        for (store, request, wanted) in [
            (Fixed::Up, "foreign bob@y", "OK "),
            (Fixed::Up, "foreign nobody@x", "NOTFOUND "),
            (Fixed::Up, "foreign <>", "NOTFOUND "),
            (Fixed::Down, "foreign bob@y", "TEMP "),
        ] {
            assert!(respond(request.as_bytes(), &store).await.starts_with(wanted), "{request}");
        }
    }
}
