//! Finds out whether Postfix would forward a message to another provider.

use std::collections::BTreeSet;

use dag_client::v1::ShadowRecipient;

use super::store::{Store, Unavailable};

pub async fn lead_outside(
    recipients: &[ShadowRecipient],
    store: &impl Store,
) -> Result<bool, Unavailable> {
    let mut seen = BTreeSet::new();
    for recipient in recipients.iter().filter(|it| it.address.contains('@')) {
        for target in store.resolve(&recipient.address).await?.forwards {
            let domain = target.rsplit('@').next().unwrap_or_default();
            if seen.insert(domain.to_owned()) && !store.resolve(domain).await?.is_hosted {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
