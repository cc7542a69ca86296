//! The permissions of the agent's credentials, in the form that each provider accepts. No IO.

/// For how many days the agent's credentials may lock an object, unless the operator chooses otherwise.
pub const LONGEST_LOCK_DAYS: u64 = 400;

const LISTING: [&str; 2] = ["ListBucket", "ListBucketVersions"];
const READING: [&str; 4] =
    ["GetBucketObjectLockConfiguration", "GetObject", "GetObjectVersion", "GetObjectRetention"];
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
    /// The start of every name that the user may use. It is empty or ends with `/`, and needs no escaping.
    pub prefix: &'a str,
    /// The user's ARN, for a policy that is attached to the bucket. It needs no escaping. Without one, the policy is
    /// attached to the user.
    pub principal: Option<&'a str>,
    /// Whether the user may only read and list.
    pub is_read_only: bool,
    /// For how many days the user may lock an object. Only AWS and MinIO have such a limit.
    pub longest_lock_days: u64,
}

impl Policy<'_> {
    /// The policy as JSON, or for B2 the list of capabilities, which cannot express the prefix.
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
        let bucket = format!(r#""arn:aws:s3:::{}""#, self.bucket);
        let objects = |prefix: &str| format!(r#""arn:aws:s3:::{}/{prefix}*""#, self.bucket);
        let on = |resources: &[&str]| format!(r#""Resource": [{}]"#, resources.join(", "));
        let (own, all) = (objects(self.prefix), objects(""));
        let (is_whole, pattern) = (self.prefix.is_empty(), format!("{}*", self.prefix));
        if is_whole {
            allowed.splice(..0, LISTING);
        }
        let mut statements = vec![
            self.statement("Allow", &allowed, &on(&[&bucket, &own]), ""),
            self.statement("Deny", &denied, &on(&[&bucket, &all]), ""),
        ];
        if matches!(self.provider, Provider::Aws | Provider::Minio) && !self.is_read_only {
            let (key, days) = ("s3:object-lock-remaining-retention-days", self.longest_lock_days);
            let limit = condition("NumericGreaterThan", key, &days.to_string());
            // AWS rejects a resource to which no action of the statement applies.
            statements.push(self.statement("Deny", &["PutObjectRetention"], &on(&[&all]), &limit));
        }
        if !is_whole {
            // SeaweedFS takes the prefix of a listing for its resource.
            let listed = match self.provider {
                Provider::Seaweedfs => on(&[&bucket, &own]),
                _ => on(&[&bucket]),
            };
            let inside = condition("StringLike", "s3:prefix", &pattern);
            statements.push(self.statement("Allow", &LISTING, &listed, &inside));
        }
        if !is_whole && self.provider == Provider::Ceph {
            // Ceph sets no `s3:prefix` for a listing of the whole bucket.
            let outside = condition("StringNotLikeIfExists", "s3:prefix", &pattern);
            let others = format!(r#""NotResource": [{bucket}, {own}]"#);
            statements.push(self.statement("Deny", &LISTING, &on(&[&bucket]), &outside));
            statements.push(self.statement("Deny", &["*"], &others, ""));
        }
        let statements = statements.join(",\n");
        format!("{{\n  \"Version\": \"2012-10-17\",\n  \"Statement\": [\n{statements}\n  ]\n}}")
    }

    fn statement(
        &self,
        effect: &str,
        actions: &[&str],
        resources: &str,
        condition: &str,
    ) -> String {
        let principal = match (self.provider, self.principal) {
            (Provider::Minio, _) | (_, None) => String::new(),
            (Provider::Seaweedfs, Some(arn)) => format!(r#""Principal": ["{arn}"]"#),
            (_, Some(arn)) => format!(r#""Principal": {{"AWS": ["{arn}"]}}"#),
        };
        let actions: Vec<String> = actions.iter().map(|it| format!("\"s3:{it}\"")).collect();
        let actions: Vec<String> = actions.chunks(3).map(|line| line.join(", ")).collect();
        let mut fields = vec![
            format!(r#""Effect": "{effect}""#),
            principal,
            resources.to_owned(),
            format!("\"Action\": [\n        {}\n      ]", actions.join(",\n        ")),
            condition.to_owned(),
        ];
        fields.retain(|field| !field.is_empty());
        format!("    {{\n      {}\n    }}", fields.join(",\n      "))
    }
}

fn condition(operator: &str, key: &str, value: &str) -> String {
    format!(r#""Condition": {{"{operator}": {{"{key}": "{value}"}}}}"#)
}
