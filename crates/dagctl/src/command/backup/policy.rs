//! `dagctl backup policy`: the agent's permissions, which it needs before `backup init` can test the bucket.

use backup_target::Location;
use backup_target::s3::{LONGEST_LOCK_DAYS, Policy, Provider};
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Server {
    Aws,
    B2,
    Ceph,
    Hetzner,
    Minio,
    Seaweedfs,
    Wasabi,
}

/// Whose permissions are printed.
#[derive(Debug, clap::Args)]
pub struct PolicyArgs {
    /// The repository, as s3://BUCKET with an optional /PREFIX. The policy permits nothing outside it
    location: String,
    /// The kind of S3 server. For b2, the command prints the capabilities of an application key
    #[arg(long, value_name = "KIND")]
    provider: Server,
    /// Print a bucket policy for the user with this ARN, instead of a policy to attach to the user.
    /// Required for ceph, hetzner and seaweedfs
    #[arg(long, value_name = "ARN")]
    principal: Option<String>,
    /// Permit only reading and listing, for a machine that runs drills
    #[arg(long)]
    read_only: bool,
    /// For how many days the user may lock an object, on aws and minio. It must exceed the default
    /// retention and cover the longest hold
    #[arg(long, value_name = "DAYS", default_value_t = LONGEST_LOCK_DAYS)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=36_500))]
    longest_lock_days: u64,
}

#[derive(Debug, Serialize)]
struct Outcome {
    policy: String,
}

/// Prints the policy.
pub fn run(args: &PolicyArgs, form: Form) -> Result {
    let policy = args.policy();
    let policy =
        policy.map_err(|why| Failure::new(Exit::Usage, "Cannot print the policy.").why(why));
    form.print(&Outcome { policy: policy? }, |it| it.policy.clone())?;
    if let (Server::B2, Ok(Location::S3 { prefix, .. })) = (args.provider, args.location.parse())
        && !prefix.is_empty()
    {
        form.say(format!("Limit the key to the repository with --name-prefix {prefix}"));
    }
    Ok(())
}

impl PolicyArgs {
    fn policy(&self) -> Result<String, String> {
        let Location::S3 { bucket, prefix } = self.location.parse()? else {
            return Err("only a location that starts with s3:// has a policy".into());
        };
        let provider = match self.provider {
            Server::Aws => Provider::Aws,
            Server::B2 => Provider::B2,
            Server::Ceph | Server::Hetzner => Provider::Ceph,
            Server::Minio => Provider::Minio,
            Server::Seaweedfs => Provider::Seaweedfs,
            Server::Wasabi => Provider::Wasabi,
        };
        let is_arn = |text: &str| {
            text.starts_with("arn:")
                && text.bytes().all(|it| it.is_ascii_graphic() && !b"\"\\*".contains(&it))
        };
        let principal = self.principal.as_deref();
        let mistake = match (provider, principal) {
            (Provider::Ceph | Provider::Seaweedfs, None) => {
                "this server needs a bucket policy; give the user's ARN with --principal"
            }
            (Provider::B2 | Provider::Minio, Some(_)) => {
                "this server does not limit a user by a bucket policy; omit --principal"
            }
            (_, Some(arn)) if !is_arn(arn) => {
                "--principal must be the ARN of one user, such as arn:aws:iam:::user/backup"
            }
            _ => {
                let (is_read_only, longest_lock_days) = (self.read_only, self.longest_lock_days);
                let (bucket, prefix) = (&bucket, &prefix);
                return Ok(Policy {
                    provider,
                    bucket,
                    prefix,
                    principal,
                    is_read_only,
                    longest_lock_days,
                }
                .text());
            }
        };
        Err(mistake.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const ARN: &str = "arn:aws:iam:::user/p1:KEY";

    fn policy(
        provider: Server,
        principal: Option<&str>,
        read_only: bool,
    ) -> Result<String, String> {
        let (location, principal) = ("s3://mail/dag".to_owned(), principal.map(str::to_owned));
        PolicyArgs { location, provider, principal, read_only, longest_lock_days: 400 }.policy()
    }

    #[test]
    fn each_provider_gets_the_form_that_it_applies() {
        for (provider, arn, principal, has_limit) in [
            (Server::Aws, None, Value::Null, true),
            (Server::Aws, Some(ARN), json!({"AWS": [ARN]}), true),
            (Server::Minio, None, Value::Null, true),
            (Server::Wasabi, None, Value::Null, false),
            (Server::Hetzner, Some(ARN), json!({"AWS": [ARN]}), false),
            (Server::Seaweedfs, Some(ARN), json!([ARN]), false),
        ] {
            for read_only in [false, true] {
                let text = policy(provider, arn, read_only).unwrap();
                let statements = serde_json::from_str::<Value>(&text).unwrap()["Statement"].take();
                let has = |at: usize, action: &str| {
                    statements[at]["Action"].as_array().unwrap().contains(&json!(action))
                };
                assert_eq!(statements[1]["Principal"], principal, "{text}");
                assert!(has(1, "s3:PutLifecycleConfiguration"), "{text}");
                assert!(has(usize::from(read_only), "s3:DeleteObject"), "{text}");
                assert_eq!(has(0, "s3:PutObject"), !read_only, "{text}");
                let limit = &statements[2]["Condition"]["NumericGreaterThan"];
                let is_limited = limit["s3:object-lock-remaining-retention-days"] == "400";
                assert_eq!(is_limited, has_limit && !read_only, "{text}");
            }
        }
        let key = |read_only| policy(Server::B2, None, read_only).unwrap();
        assert!(key(false).contains("writeFileRetentions") && !key(false).contains("writeBucket"));
        assert!(!key(true).contains("write") && !key(true).contains("delete"));
    }

    #[test]
    fn nothing_outside_the_prefix_is_permitted() {
        let (bucket, own) = ("arn:aws:s3:::mail", "arn:aws:s3:::mail/dag/*");
        for (provider, arn, denials) in [
            (Server::Aws, None, 0),
            (Server::Minio, None, 0),
            (Server::Wasabi, None, 0),
            (Server::Hetzner, Some(ARN), 2),
            (Server::Seaweedfs, Some(ARN), 0),
        ] {
            let text = policy(provider, arn, false).unwrap();
            let statements = serde_json::from_str::<Value>(&text).unwrap()["Statement"].take();
            let (allowed, denied): (Vec<_>, Vec<_>) =
                statements.as_array().unwrap().iter().partition(|it| it["Effect"] == "Allow");
            let [objects, listing] = allowed[..] else { panic!("{text}") };
            assert_eq!(objects["Resource"], json!([bucket, own]), "{text}");
            assert!(!objects["Action"].to_string().contains("List"), "{text}");
            assert_eq!(listing["Condition"], json!({"StringLike": {"s3:prefix": "dag/*"}}));
            let outside = denied.iter().filter(|it| it.to_string().contains("dag/*"));
            assert_eq!(outside.count(), denials, "{text}");
        }
    }

    #[test]
    fn a_policy_that_would_not_limit_the_user_is_not_printed() {
        for (provider, principal) in
            [(Server::Minio, Some(ARN)), (Server::Ceph, None), (Server::Aws, Some("*"))]
        {
            assert!(policy(provider, principal, false).is_err(), "{provider:?}");
        }
    }
}
