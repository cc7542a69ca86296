//! Keywords that a folder may have no room for. They never keep a message out.

use dag_client::v1::{FlagOperation, UidSet};
use dag_client::{Client, Error, FlagChange, Reason};

/// Whether a request may have been rejected because of its keywords.
pub fn may_be_the_cause(error: &Error) -> bool {
    let reason = error.problem().map(|problem| problem.reason);
    matches!(reason, Some(Reason::KeywordInvalid | Reason::LimitExceeded))
}

/// A change of the flags of these messages.
pub fn change(
    folder_id: &str,
    uids: &UidSet,
    operation: FlagOperation,
    system_flags: u32,
    keywords: &[String],
) -> FlagChange {
    FlagChange {
        folder_id: folder_id.to_owned(),
        uids: uids.clone(),
        operation,
        system_flags,
        keywords: keywords.to_vec(),
        unchanged_since: None,
        expected_uid_validity: 0,
        request_id: None,
    }
}

/// Adds keywords one at a time, and returns those that the folder rejects.
pub async fn add_each(
    client: &Client,
    address: &str,
    folder_id: &str,
    uids: &UidSet,
    keywords: &[String],
) -> Result<Vec<String>, Error> {
    let mut dropped = Vec::new();
    for keyword in keywords {
        let add = change(folder_id, uids, FlagOperation::Add, 0, std::slice::from_ref(keyword));
        match client.store_flags(address, add).await {
            Ok(_) => {}
            Err(error) if may_be_the_cause(&error) => dropped.push(keyword.clone()),
            Err(error) => return Err(error),
        }
    }
    Ok(dropped)
}

/// The line of a report about keywords that a message lost.
pub fn describe(dropped: &[String]) -> String {
    format!(
        "keywords were dropped because they are invalid or the folder has too many: {}",
        dropped.join(" ")
    )
}
