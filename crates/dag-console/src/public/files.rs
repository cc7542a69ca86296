//! The files of the status directory. Each is compressed once, and every request checks that it is still current.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Mutex;

use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

use crate::lock;
use crate::web::Prepared;

pub const HTML: &str = "text/html; charset=utf-8";
pub const INDEX: &str = "index.html";
/// No other file is served.
const TYPES: [(&str, &str); 9] = [
    ("html", HTML),
    ("json", "application/json"),
    ("atom", "application/atom+xml; charset=utf-8"),
    ("css", "text/css; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("svg", "image/svg+xml"),
    ("txt", "text/plain; charset=utf-8"),
    ("png", "image/png"),
    ("ico", "image/x-icon"),
];
const PATH_BYTES_MAX: usize = 200;
const FILE_BYTES_MAX: u64 = 16 << 20;
const CACHE_BYTES_MAX: u64 = 32 << 20;

/// The path of a file that may be served. It cannot lead out of the directory, or to a hidden file.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Name {
    path: String,
    content_type: &'static str,
}

impl Name {
    /// The page's own names need no escapes, so a path with one names nothing.
    pub fn parse(request_path: &str) -> Option<Self> {
        let path = request_path.strip_prefix('/').filter(|path| path.len() <= PATH_BYTES_MAX)?;
        let path = if path.is_empty() { INDEX } else { path };
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let is_plain =
            |it: &str| !it.is_empty() && !it.starts_with('.') && it.bytes().all(is_letter);
        let extension = path.rsplit_once('.')?.1;
        let (_, content_type) = TYPES.into_iter().find(|(known, _)| *known == extension)?;
        path.split('/').all(is_plain).then(|| Self { path: path.into(), content_type })
    }

    pub fn as_str(&self) -> &str {
        &self.path
    }
}

/// Changes when a file is replaced or modified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    inode: u64,
    changed: (i64, i64),
    bytes: u64,
}

impl Version {
    pub fn of(metadata: &Metadata) -> Self {
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        Self { inode: metadata.ino(), changed, bytes: metadata.len() }
    }
}

/// Its methods wait for the disk, and return None for what is not a regular file.
pub struct Files {
    root: PathBuf,
    cache: Mutex<HashMap<Name, (Version, Prepared)>>,
}

impl Files {
    pub fn new(root: PathBuf) -> Self {
        Self { root, cache: Mutex::default() }
    }

    /// `edit` must give the same result for the same content.
    pub fn prepared(
        &self,
        name: &Name,
        edit: impl FnOnce(Vec<u8>) -> Vec<u8>,
    ) -> io::Result<Option<Prepared>> {
        let Some((file, version)) = self.open(name)? else { return Ok(None) };
        if let Some((_, body)) = lock(&self.cache).get(name).filter(|(known, _)| *known == version)
        {
            return Ok(Some(body.clone()));
        }
        let body = Prepared::new(name.content_type, edit(content(file)?));
        let mut cache = lock(&self.cache);
        if cache.values().map(|(known, _)| known.bytes).sum::<u64>() + version.bytes
            > CACHE_BYTES_MAX
        {
            cache.clear();
        }
        cache.insert(name.clone(), (version, body.clone()));
        Ok(Some(body))
    }

    pub fn read(&self, name: &Name) -> io::Result<Option<Vec<u8>>> {
        self.open(name)?.map(|(file, _)| content(file)).transpose()
    }

    /// Follows no symbolic link below the root, and does not wait for a pipe.
    fn open(&self, name: &Name) -> io::Result<Option<(File, Version)>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut file = File::open(&self.root)?;
        for segment in name.path.split('/') {
            file = match openat(&file, segment, flags, Mode::empty()) {
                Ok(next) => next.into(),
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NXIO) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
        }
        let metadata = file.metadata()?;
        if metadata.len() > FILE_BYTES_MAX {
            return Err(ErrorKind::FileTooLarge.into());
        }
        Ok(metadata.is_file().then(|| (file, Version::of(&metadata))))
    }
}

fn content(file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    use fuzzing::Target;

    use super::*;

    #[test]
    fn fuzz_no_request_names_a_file_outside_the_directory() {
        let samples = vec![b"/".to_vec(), b"/api/v2/summary.json".to_vec()];
        let words: &[&[u8]] = &[b"..", b"/", b"%2e", b"\\", b"\0", b".html", b"/."];
        fuzzing::run(Target { name: "public paths", samples, words, longest: 300 }, |bytes| {
            let Some(name) = Name::parse(&String::from_utf8_lossy(bytes)) else { return 0 };
            let parts = Path::new(name.as_str()).components();
            assert!(parts.clone().all(|part| matches!(part, Component::Normal(_))), "{name:?}");
            parts.count() as u64
        });
    }
}
