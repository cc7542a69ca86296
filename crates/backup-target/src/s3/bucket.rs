//! Setting up a bucket: Object Lock with a default retention, and the policy that limits the agent.

use rusty_s3::Method;

use super::{Request, S3, rejection, xml};
use crate::error::Cause;
use crate::{ErrorKind, Operation, Reply};

/// What the agent and `dagctl` need.
const ALLOWED: [&str; 9] = [
    "ListBucket",
    "ListBucketVersions",
    "GetBucketObjectLockConfiguration",
    "GetObject",
    "GetObjectVersion",
    "GetObjectRetention",
    "PutObject",
    "PutObjectRetention",
    "DeleteObjectVersion",
];

/// What would weaken the lock of new objects or lock readers out. Some servers include these in a permission to write.
const DENIED: [&str; 8] = [
    "BypassGovernanceRetention",
    "DeleteBucket",
    "DeleteBucketPolicy",
    "PutBucketObjectLockConfiguration",
    "PutBucketPolicy",
    "PutBucketVersioning",
    "PutEncryptionConfiguration",
    "PutLifecycleConfiguration",
];

/// `principal` is JSON.
fn policy(bucket: &str, principal: &str) -> String {
    let statement = |effect: &str, actions: &[&str]| {
        let actions: Vec<String> = actions.iter().map(|it| format!("\"s3:{it}\"")).collect();
        let actions: Vec<String> = actions.chunks(3).map(|line| line.join(", ")).collect();
        let actions = actions.join(",\n        ");
        format!(
            r#"    {{
      "Effect": "{effect}",
      "Principal": {principal},
      "Resource": ["arn:aws:s3:::{bucket}", "arn:aws:s3:::{bucket}/*"],
      "Action": [
        {actions}
      ]
    }}"#
        )
    };
    let (allow, deny) = (statement("Allow", &ALLOWED), statement("Deny", &DENIED));
    format!("{{\n  \"Version\": \"2012-10-17\",\n  \"Statement\": [\n{allow},\n{deny}\n  ]\n}}")
}

impl S3 {
    /// The bucket policy for the agent's user, as JSON in the form that this server accepts. `arn` identifies that
    /// user, and needs no escaping.
    pub fn policy<'a>(&'a self, arn: &'a str) -> Reply<'a, String> {
        self.call(Operation::Configure, "", async move {
            let response = self.exchange(&Request::bucket(Method::Head)).await?;
            // SeaweedFS rejects the standard form.
            let principal = match response.header("server") {
                Some(server) if server.starts_with("SeaweedFS") => format!("[\"{arn}\"]"),
                _ => format!("{{\"AWS\": [\"{arn}\"]}}"),
            };
            Ok(policy(self.bucket.name(), &principal))
        })
    }

    /// Creates the bucket with Object Lock, unless it exists.
    pub fn create_bucket(&self) -> Reply<'_, ()> {
        self.call(Operation::Configure, "", async {
            if self.exchange(&Request::bucket(Method::Head)).await?.status.is_success() {
                return Ok(());
            }
            let mut request =
                Request::bucket(Method::Put).header("x-amz-bucket-object-lock-enabled", "true");
            if self.bucket.region() != "us-east-1" {
                let region = quick_xml::escape::escape(self.bucket.region());
                let content = format!("<LocationConstraint>{region}</LocationConstraint>");
                request = request.body(xml::document("CreateBucketConfiguration", &content));
            }
            let response = self.exchange(&request).await?;
            let is_ours = xml::complaint(&response.body).code == "BucketAlreadyOwnedByYou";
            rejection::of(&response).filter(|_| !is_ours).map_or(Ok(()), Err)
        })
    }

    /// Locks every new object of the bucket in compliance mode for at least this many days. A longer default stays,
    /// because another repository in the bucket may need it.
    pub fn raise_default_retention(&self, days: u64) -> Reply<'_, ()> {
        self.call(Operation::Configure, "", async move {
            let present = match self.send(&lock_configuration(Method::Get)).await {
                Err(Cause { kind: ErrorKind::Unsupported, .. }) => 0,
                response => xml::compliance_days(&response?.body)?,
            };
            if present >= days {
                return Ok(());
            }
            let content = format!(
                "<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                 <Mode>COMPLIANCE</Mode><Days>{days}</Days></DefaultRetention></Rule>"
            );
            let document = xml::document("ObjectLockConfiguration", &content);
            self.send(&lock_configuration(Method::Put).body(document)).await.map(drop)
        })
    }

    /// Whether these credentials can change the default retention. It finds out by writing the present value again.
    pub fn may_change_retention(&self) -> Reply<'_, bool> {
        self.call(Operation::Configure, "", async move {
            let present = self.send(&lock_configuration(Method::Get)).await?.body;
            match self.send(&lock_configuration(Method::Put).body(present)).await {
                Ok(_) => Ok(true),
                Err(Cause { kind: ErrorKind::Denied, .. }) => Ok(false),
                Err(cause) => Err(cause),
            }
        })
    }
}

fn lock_configuration(method: Method) -> Request<'static> {
    Request::bucket(method).query("object-lock", "")
}
