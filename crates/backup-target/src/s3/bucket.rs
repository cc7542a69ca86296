//! Setting up a bucket with Object Lock and a default retention, and testing who may change that.

use std::fmt;

use hyper::StatusCode;
use rusty_s3::Method;

use super::{LONGEST_LOCK_DAYS, Policy, Provider, Request, S3, rejection, xml};
use crate::error::Cause;
use crate::{ErrorKind, Operation, Reply};

/// A part of a bucket's configuration with which the lock could be undermined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// The lock of new objects.
    DefaultRetention,
    /// Whether an object that is overwritten stays.
    Versioning,
    /// The rules that delete or archive objects.
    Lifecycle,
    /// Who may do what.
    Policy,
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DefaultRetention => "default retention",
            Self::Versioning => "versioning",
            Self::Lifecycle => "lifecycle rules",
            Self::Policy => "policy",
        })
    }
}

/// How the server responded to an attempt to write a [`Setting`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// It denied the request, or does not implement it.
    Denied,
    /// It accepted the request.
    Granted,
    /// It rejected the request for another reason, and may not have checked the permission.
    Unknown,
}

impl S3 {
    /// The policy for the agent's user, as JSON in the form that this server accepts. `arn` identifies that user, and
    /// needs no escaping. `days` is the bucket's default retention.
    pub fn policy<'a>(&'a self, arn: &'a str, days: u64) -> Reply<'a, String> {
        self.call(Operation::Configure, "", async move {
            let response = self.exchange(&self.probe()).await?;
            let provider = match response.header("server").unwrap_or_default() {
                server if server.starts_with("AmazonS3") => Provider::Aws,
                server if server.starts_with("MinIO") => Provider::Minio,
                server if server.starts_with("SeaweedFS") => Provider::Seaweedfs,
                _ => Provider::Ceph,
            };
            let policy = Policy {
                provider,
                bucket: self.bucket.name(),
                // Other repositories in the bucket may depend on the policy that this one replaces.
                prefix: "",
                principal: Some(arn),
                is_read_only: false,
                longest_lock_days: LONGEST_LOCK_DAYS.max(days + 1),
            };
            Ok(policy.text())
        })
    }

    /// Creates the bucket, unless it exists. It has Object Lock if the server implements that.
    pub fn create_bucket(&self) -> Reply<'_, ()> {
        self.call(Operation::Configure, "", async {
            if self.exchange(&Request::bucket(Method::Head)).await?.status.is_success() {
                return Ok(());
            }
            let plain = || match self.bucket.region() {
                "us-east-1" => Request::bucket(Method::Put),
                region => {
                    let region = quick_xml::escape::escape(region);
                    let content = format!("<LocationConstraint>{region}</LocationConstraint>");
                    let document = xml::document("CreateBucketConfiguration", &content);
                    Request::bucket(Method::Put).body(document)
                }
            };
            let lockable = plain().header("x-amz-bucket-object-lock-enabled", "true");
            let mut response = self.exchange(&lockable).await?;
            if response.status == StatusCode::NOT_IMPLEMENTED {
                response = self.exchange(&plain()).await?;
            }
            let is_ours = xml::complaint(&response.body).code == "BucketAlreadyOwnedByYou";
            rejection::of(&response).filter(|_| !is_ours).map_or(Ok(()), Err)
        })
    }

    /// For how many days the bucket is configured to lock new objects in compliance mode.
    pub(super) async fn default_days(&self) -> Result<u64, Cause> {
        match self.send(&lock_configuration(Method::Get)).await {
            Err(Cause { kind: ErrorKind::Unsupported, .. }) => Ok(0),
            response => xml::compliance_days(&response?.body),
        }
    }

    /// Locks every new object of the bucket in compliance mode for at least this many days. A longer default stays,
    /// because another repository in the bucket may need it. It fails with [`ErrorKind::Unsupported`] if the bucket
    /// cannot get Object Lock.
    pub fn raise_default_retention(&self, days: u64) -> Reply<'_, ()> {
        self.call(Operation::Configure, "", async move {
            if self.default_days().await? >= days {
                return Ok(());
            }
            let content = format!(
                "<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                 <Mode>COMPLIANCE</Mode><Days>{days}</Days></DefaultRetention></Rule>"
            );
            let document = xml::document("ObjectLockConfiguration", &content);
            let request = lock_configuration(Method::Put).body(document);
            let response = self.exchange(&request).await?;
            let Some(cause) = rejection::of(&response) else { return Ok(()) };
            // Some servers add Object Lock to an existing bucket once it has versions. Others use the same code for a
            // bucket that can never get it, and that bucket is left as it is.
            let xml::Complaint { code, message, .. } = xml::complaint(&response.body);
            if code != "InvalidBucketState" || !message.to_ascii_lowercase().contains("versioning")
            {
                return Err(cause);
            }
            self.send(&enable_versioning()).await?;
            self.send(&request).await.map(drop)
        })
    }

    /// Finds out which settings of a locked bucket these credentials can change. No attempt changes anything: it
    /// writes the present value again, or a document that cannot be parsed.
    pub fn test_permissions(&self) -> Reply<'_, Vec<(Setting, Permission)>> {
        self.call(Operation::Configure, "", async move {
            let invalid = |name| Request::bucket(Method::Put).query(name, "").body("<");
            let retention = match self.send(&lock_configuration(Method::Get)).await {
                Ok(present) => lock_configuration(Method::Put).body(present.body),
                Err(cause) if cause.kind.is_transient() => return Err(cause),
                Err(_) => invalid("object-lock"),
            };
            let mut found = Vec::new();
            for (setting, attempt) in [
                (Setting::DefaultRetention, retention),
                (Setting::Versioning, enable_versioning()),
                (Setting::Lifecycle, invalid("lifecycle")),
                (Setting::Policy, invalid("policy")),
            ] {
                let response = self.exchange(&attempt).await?;
                let permission = match rejection::of(&response) {
                    None => Permission::Granted,
                    Some(cause) if cause.kind == ErrorKind::Denied => Permission::Denied,
                    Some(_) if response.status == StatusCode::NOT_IMPLEMENTED => Permission::Denied,
                    Some(_) => Permission::Unknown,
                };
                found.push((setting, permission));
            }
            Ok(found)
        })
    }
}

fn lock_configuration(method: Method) -> Request<'static> {
    Request::bucket(method).query("object-lock", "")
}

fn enable_versioning() -> Request<'static> {
    let document = xml::document("VersioningConfiguration", "<Status>Enabled</Status>");
    Request::bucket(Method::Put).query("versioning", "").body(document)
}
