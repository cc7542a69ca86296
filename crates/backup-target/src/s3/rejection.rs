//! What a response other than success means. Servers differ in their codes, so several signs are read.

use jiff::{SignedDuration, Timestamp};

use super::http::Response;
use super::xml::{Complaint, complaint};
use crate::ErrorKind;
use crate::error::Cause;

/// A clock that is this far from the server's invalidates signatures.
const SKEW: SignedDuration = SignedDuration::from_secs(super::SIGNATURE_SECONDS as i64 - 5);
/// How much of a server's text is shown.
const MAX_TEXT: usize = 200;
/// The codes for a request that was signed for another region, or that creates a bucket in one.
const WRONG_REGION: [&str; 6] = [
    "AuthorizationHeaderMalformed",
    "AuthorizationQueryParametersError",
    "IllegalLocationConstraintException",
    "InvalidLocationConstraint",
    "InvalidRegionName",
    "LocationConstraintConflict",
];

/// Whether the server asks for fewer requests.
pub(super) fn is_throttling(response: &Response) -> bool {
    matches!(response.status.as_u16(), 429 | 503)
        || (!response.status.is_success() && complaint(&response.body).code == "SlowDown")
}

/// Whether a rejection has one of these codes and no message beyond the code, as is usual for Ceph and SeaweedFS.
pub(super) fn is_bare(response: &Response, codes: &[&str]) -> bool {
    let Complaint { code, message, .. } = complaint(&response.body);
    (message.is_empty() || message.replace(' ', "") == code) && codes.contains(&code.as_str())
}

/// Why the server did not execute the request, or `None` if it did.
pub(super) fn of(response: &Response) -> Option<Cause> {
    if response.status.is_success() {
        return None;
    }
    let Complaint { code, message, region } = complaint(&response.body);
    let words = format!("{code} {message}").to_ascii_lowercase();
    let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| words.contains(phrase));
    let skew = response.date().map(|date| Timestamp::now().duration_since(date));
    let region = response.header("x-amz-bucket-region").unwrap_or(&region);

    let mut detail = format!("the server responded {}", response.status);
    if !code.is_empty() {
        detail += &format!(" ({}: {})", printable(&code), printable(&message));
    }
    let kind = match (response.status.as_u16(), code.as_str()) {
        (_, "NoSuchBucket") => ErrorKind::NoRepository,
        (_, "NoSuchKey" | "NoSuchVersion") => ErrorKind::NotFound,
        (_, "InvalidObjectState") => ErrorKind::Archived,
        // A bucket lock of R2.
        (_, "ObjectLockedByBucketPolicy") => ErrorKind::Locked,
        (501, _)
        | (_, "InvalidBucketState")
        | (_, "NoSuchObjectLockConfiguration" | "ObjectLockConfigurationNotFoundError") => {
            ErrorKind::Unsupported
        }
        (400, _)
            if mentions(&["missing object lock", "missing objectlock", "lock not configured"]) =>
        {
            ErrorKind::Unsupported
        }
        (405, _) if response.header("x-amz-delete-marker") == Some("true") => ErrorKind::NotFound,
        (408 | 429, _) | (_, "SlowDown" | "RequestTimeout" | "OperationAborted") => {
            ErrorKind::Unavailable
        }
        // The upload was corrupted on its way.
        (_, "BadDigest" | "IncompleteBody") => ErrorKind::Unavailable,
        (507, _) => ErrorKind::Full,
        _ if mentions(&["quota", "storagefull", "cap exceeded"]) => ErrorKind::Full,
        (500.., _) => ErrorKind::Unavailable,
        (_, "BucketAlreadyExists") => {
            detail += "; another account has a bucket of this name";
            ErrorKind::Invalid
        }
        (status, code) if (300..400).contains(&status) || WRONG_REGION.contains(&code) => {
            detail += &match region {
                "" => "; check the `endpoint` and the `region`".to_owned(),
                region => format!("; the bucket's `region` is {}", printable(region)),
            };
            ErrorKind::Invalid
        }
        (400 | 403, _) if let Some(skew) = skew.filter(|skew| skew.abs() > SKEW) => {
            let side = if skew.is_positive() { "ahead of" } else { "behind" };
            let seconds = skew.as_secs().abs();
            detail += &format!("; this machine's clock is {seconds} s {side} the server's");
            ErrorKind::ClockSkew
        }
        (_, "RequestTimeTooSkewed") => ErrorKind::ClockSkew,
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => ErrorKind::Denied,
        // This includes a 404 without a code: a proxy's page does not prove that an object is missing.
        _ => ErrorKind::BadResponse,
    };
    Some(Cause::new(kind, detail))
}

/// A server's text, shortened, without control characters, and cut off where it starts to quote a signed URL.
pub(super) fn printable(text: &str) -> String {
    let quoted = ["X-Amz-Credential=", "X-Amz-Signature=", "X-Amz-Security-Token="];
    let end = quoted.iter().filter_map(|it| text.find(it)).min().unwrap_or(text.len());
    let shown = text[..end].trim().chars().take(MAX_TEXT);
    shown.map(|it| if it.is_control() { ' ' } else { it }).collect()
}
