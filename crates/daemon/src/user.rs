//! Lets `--check` see the files as the service will, because root can read what the service cannot.

use std::io;
use std::process::Command;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// Permanently takes the identity of the `wanted` user. Without one, root takes that of `service_user` if that user
/// exists. Returns the user's name if the identity has changed.
///
/// This affects the calling thread and those that it starts afterwards, so call it before any runtime exists.
pub fn become_user<'a>(
    wanted: Option<&'a str>,
    service_user: &'a str,
) -> io::Result<Option<&'a str>> {
    if wanted.is_none() && !geteuid().is_root() {
        return Ok(None);
    }
    let name = wanted.unwrap_or(service_user);
    let failure =
        |error: io::Error| io::Error::other(format!("cannot check as the user {name}: {error}"));
    let ids = |option| ids(option, name).map_err(failure);
    let (users, primary, groups) = (ids("-u")?, ids("-g")?, ids("-G")?);
    let (&[user], &[group]) = (&users[..], &primary[..]) else {
        return wanted
            .map_or(Ok(None), |_| Err(failure(io::Error::other("there is no such user"))));
    };
    let (user, group) = (Uid::from_raw(user), Gid::from_raw(group));
    if user == geteuid() {
        return Ok(None);
    }
    let groups: Vec<Gid> = groups.into_iter().map(Gid::from_raw).collect();
    set_thread_groups(&groups)
        .and_then(|()| set_thread_res_gid(group, group, group))
        .and_then(|()| set_thread_res_uid(user, user, user))
        .map_err(|error| failure(error.into()))?;
    Ok(Some(name))
}

/// Asks id(1), which knows every source of users. An unknown user has no ids.
fn ids(option: &str, name: &str) -> io::Result<Vec<u32>> {
    let output = Command::new("/usr/bin/id").args([option, "--", name]).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.split_whitespace().map(|id| id.parse().map_err(io::Error::other)).collect()
}
