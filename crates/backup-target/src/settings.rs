//! The settings of a target: the table `[repository]` of the backup's settings file.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Directory, Error, ErrorKind, Operation, S3, Target, name};

/// Where a repository is: a path, or `s3://BUCKET` with an optional `/PREFIX`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Location {
    /// A directory, usually the mount point of a disk or a network file system.
    Directory(PathBuf),
    /// A bucket, or a part of one.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// What precedes every object's name. It is empty or ends with `/`.
        prefix: String,
    },
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let forms = "Use the path of a directory, or s3://BUCKET/PREFIX";
        let Some((scheme, rest)) = text.split_once("://") else {
            return match text {
                "" => Err(format!("The location is empty. {forms}.")),
                // As a path, a mistyped or foreign address would silently keep the backup on this machine.
                _ if text.split('/').next().is_some_and(|first| first.contains(':')) => {
                    Err(format!("Invalid location {text:?}. {forms}."))
                }
                _ => Ok(Self::Directory(text.into())),
            };
        };
        match scheme.to_ascii_lowercase().as_str() {
            "file" if rest.starts_with('/') => Ok(Self::Directory(rest.into())),
            "s3" => Self::in_bucket(rest),
            "http" | "https" => Err(format!("{forms}, and give the server's URL as the endpoint.")),
            _ => Err(format!("Unsupported kind of location {scheme:?}. {forms}.")),
        }
    }
}

impl Location {
    fn in_bucket(text: &str) -> Result<Self, String> {
        let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if !(3..=63).contains(&bucket.len())
            || !bucket.bytes().all(is_allowed)
            || !name::is_valid(bucket)
        {
            return Err(
                "Invalid bucket name. Use 3 to 63 letters, digits, hyphens and dots, as in \
                 s3://mail-backup. The server and the credentials are separate settings."
                    .to_owned(),
            );
        }
        let prefix = match prefix.trim_matches('/') {
            "" => String::new(),
            prefix if name::is_valid(prefix) => format!("{prefix}/"),
            prefix => {
                return Err(format!(
                    "Invalid prefix {prefix:?}. Use letters, digits, hyphens, underscores and slashes."
                ));
            }
        };
        Ok(Self::S3 { bucket: bucket.to_owned(), prefix })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => {
                write!(f, "s3://{bucket}/{}", prefix.trim_end_matches('/'))
            }
        }
    }
}

impl TryFrom<String> for Location {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Location> for String {
    fn from(location: Location) -> Self {
        location.to_string()
    }
}

/// How to reach a target. Nothing is taken from the environment, a home directory or a metadata service.
///
/// ```toml
/// [repository]
/// location = "s3://mail-backup"
/// endpoint = "https://s3.example.org"
/// credentials = "/etc/holdfast/backup-s3.credentials"
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Where the repository is.
    pub location: Location,
    /// The URL of the S3 server. S3 requires it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The region for which requests are signed. The default is the region in the endpoint's host name, as in
    /// `s3.eu-central-1.example.org`, or else `us-east-1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The file with `access_key_id` and `secret_access_key`. S3 requires it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// CA certificates (PEM) that verify the S3 server, in place of the system's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// The URL of an HTTP proxy through which the S3 server is reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    /// Whether the bucket's name is part of the host name instead of the path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub virtual_host: bool,
}

impl Settings {
    /// The settings with only a location.
    pub fn at(location: Location) -> Self {
        Self {
            location,
            endpoint: None,
            region: None,
            credentials: None,
            ca: None,
            proxy: None,
            virtual_host: false,
        }
    }

    /// The settings of a directory.
    pub fn directory(path: impl Into<PathBuf>) -> Self {
        Self::at(Location::Directory(path.into()))
    }

    /// Makes relative paths start at `base`, the directory of the settings file.
    pub fn resolve(&mut self, base: &Path) {
        let directory = match &mut self.location {
            Location::Directory(path) => Some(path),
            Location::S3 { .. } => None,
        };
        for path in [directory, self.credentials.as_mut(), self.ca.as_mut()].into_iter().flatten() {
            *path = base.join(&*path);
        }
    }

    /// Checks the settings and reads the files that they refer to. It does not contact the target.
    pub fn open(&self) -> Result<Arc<dyn Target>, Error> {
        let Location::Directory(path) = &self.location else {
            return Ok(Arc::new(S3::open(self)?));
        };
        let of_s3 = [
            ("endpoint", self.endpoint.is_some()),
            ("region", self.region.is_some()),
            ("credentials", self.credentials.is_some()),
            ("ca", self.ca.is_some()),
            ("proxy", self.proxy.is_some()),
            ("virtual_host", self.virtual_host),
        ];
        if let Some((setting, _)) = of_s3.into_iter().find(|(_, is_set)| *is_set) {
            let detail = format!("`{setting}` applies only to a location that starts with s3://");
            let location = self.location.to_string();
            return Err(Error::new(ErrorKind::Invalid, Operation::Open, &location, "", detail));
        }
        Ok(Arc::new(Directory::new(path)))
    }
}
