//! Runs Postfix's programs.

use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Listing a long queue on a slow disk takes this long.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// The standard output of a program that succeeds, as text.
pub async fn run(words: &[impl AsRef<str>]) -> Result<String> {
    Ok(String::from_utf8_lossy(&run_for_bytes(words).await?).into_owned())
}

pub async fn run_for_bytes(words: &[impl AsRef<str>]) -> Result<Vec<u8>> {
    let output = output(words).await?;
    match output.status.success() {
        true => Ok(output.stdout),
        false => Err(failed(words).why(String::from_utf8_lossy(&output.stderr).trim())),
    }
}

pub async fn output(words: &[impl AsRef<str>]) -> Result<Output> {
    let mut command = tokio::process::Command::new(Path::new("/usr/sbin").join(words[0].as_ref()));
    command.args(words[1..].iter().map(AsRef::as_ref)).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TIME_LIMIT, command.output()).await;
    output.unwrap_or_else(|late| Err(late.into())).map_err(|error| failed(words).why(error))
}

fn failed(words: &[impl AsRef<str>]) -> Failure {
    Failure::new(Exit::Failed, format!("Cannot run {}.", words[0].as_ref()))
}
