//! The permissions of the agent's credentials, in the form that each provider accepts. No IO.

/// For how many days the agent's credentials may lock an object, unless the operator chooses otherwise.
pub const LONGEST_LOCK_DAYS: u64 = 400;

const READING: [&str; 6] = [
    "ListBucket",
    "ListBucketVersions",
    "GetBucketObjectLockConfiguration",
    "GetObject",
    "GetObjectVersion",
    "GetObjectRetention",
];
/// MinIO, and any bucket without versions, require `DeleteObject`.
const WRITING: [&str; 4] =
    ["PutObject", "PutObjectRetention", "DeleteObject", "DeleteObjectVersion"];
/// What would weaken the lock of new objects, lock readers out or keep objects forever. Some servers include these in
/// a permission to write.
const DENIED: [&str; 10] = [
    "BypassGovernanceRetention",
    "DeleteBucket",
    "DeleteBucketPolicy",
    "PutBucketObjectLockConfiguration",
    "PutBucketPolicy",
    "PutBucketVersioning",
    "PutEncryptionConfiguration",
    "PutLifecycleConfiguration",
    "PutObjectLegalHold",
    "PutReplicationConfiguration",
];

const B2_READING: &str = "listBuckets,listFiles,readFiles,readBucketRetentions,readFileRetentions";
const B2_WRITING: &str = "writeFiles,deleteFiles,writeFileRetentions";

/// Whose rules a policy follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3.
    Aws,
    /// Backblaze B2, whose keys have capabilities instead of a policy.
    B2,
    /// Ceph RGW, which Hetzner also runs.
    Ceph,
    /// MinIO, which applies a bucket's policy only to anonymous requests.
    Minio,
    /// SeaweedFS, which rejects the standard form of a principal.
    Seaweedfs,
    /// Wasabi.
    Wasabi,
}

/// What one user may do with a bucket.
#[derive(Debug, Clone, Copy)]
pub struct Policy<'a> {
    /// Whose rules it follows.
    pub provider: Provider,
    /// The bucket's name.
    pub bucket: &'a str,
    /// The user's ARN, for a policy that is attached to the bucket. It needs no escaping. Without one, the policy is
    /// attached to the user.
    pub principal: Option<&'a str>,
    /// Whether the user may only read and list.
    pub is_read_only: bool,
    /// For how many days the user may lock an object. Only AWS and MinIO have such a limit.
    pub longest_lock_days: u64,
}

impl Policy<'_> {
    /// The policy as JSON, or for B2 the list of capabilities.
    pub fn text(&self) -> String {
        let (mut allowed, mut denied) = (READING.to_vec(), DENIED.to_vec());
        match (self.provider, self.is_read_only) {
            (Provider::B2, true) => return B2_READING.to_owned(),
            (Provider::B2, false) => return format!("{B2_READING},{B2_WRITING}"),
            // At Hetzner, a key may do whatever is not denied.
            (_, true) => denied.extend(WRITING),
            (_, false) => allowed.extend(WRITING),
        }
        // MinIO has no ACLs, and rejects an action that it does not know.
        denied.extend((self.provider != Provider::Minio).then_some("PutBucketAcl"));
        let mut statements =
            vec![self.statement("Allow", &allowed, ""), self.statement("Deny", &denied, "")];
        if matches!(self.provider, Provider::Aws | Provider::Minio) && !self.is_read_only {
            let (key, days) = ("s3:object-lock-remaining-retention-days", self.longest_lock_days);
            let limit = format!(r#""Condition": {{"NumericGreaterThan": {{"{key}": "{days}"}}}}"#);
            statements.push(self.statement("Deny", &["PutObjectRetention"], &limit));
        }
        let statements = statements.join(",\n");
        format!("{{\n  \"Version\": \"2012-10-17\",\n  \"Statement\": [\n{statements}\n  ]\n}}")
    }

    fn statement(&self, effect: &str, actions: &[&str], condition: &str) -> String {
        let principal = match (self.provider, self.principal) {
            (Provider::Minio, _) | (_, None) => String::new(),
            (Provider::Seaweedfs, Some(arn)) => format!(r#""Principal": ["{arn}"]"#),
            (_, Some(arn)) => format!(r#""Principal": {{"AWS": ["{arn}"]}}"#),
        };
        let bucket = format!("arn:aws:s3:::{}", self.bucket);
        // AWS rejects a resource to which no action of the statement applies.
        let resources = match condition {
            "" => format!(r#""{bucket}", "{bucket}/*""#),
            _ => format!(r#""{bucket}/*""#),
        };
        let actions: Vec<String> = actions.iter().map(|it| format!("\"s3:{it}\"")).collect();
        let actions: Vec<String> = actions.chunks(3).map(|line| line.join(", ")).collect();
        let mut fields = vec![
            format!(r#""Effect": "{effect}""#),
            principal,
            format!(r#""Resource": [{resources}]"#),
            format!("\"Action\": [\n        {}\n      ]", actions.join(",\n        ")),
            condition.to_owned(),
        ];
        fields.retain(|field| !field.is_empty());
        format!("    {{\n      {}\n    }}", fields.join(",\n      "))
    }
}
