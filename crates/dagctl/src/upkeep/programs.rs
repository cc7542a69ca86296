//! Runs Postfix's programs.

use std::io;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Listing a long queue on a slow disk takes this long.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// The standard output of a program that succeeds, as text.
pub async fn run(words: &[impl AsRef<str>]) -> Result<String> {
    Ok(String::from_utf8_lossy(&run_for_bytes(words).await?).into_owned())
}

pub async fn run_for_bytes(words: &[impl AsRef<str>]) -> Result<Vec<u8>> {
    expect_success(words, output(words).await?)
}

/// Passes each line of a program's standard output to `take`, and keeps none.
pub async fn run_for_lines(words: &[&str], mut take: impl FnMut(&str) -> io::Result<()>) -> Result {
    let mut taken = Ok(());
    let read = async {
        let mut child = command(words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let read_lines = async {
            let mut lines = BufReader::new(stdout).split(b'\n');
            while taken.is_ok()
                && let Some(line) = lines.next_segment().await?
            {
                taken = take(&String::from_utf8_lossy(&line));
            }
            Ok(())
        };
        Ok(tokio::try_join!(child.wait_with_output(), read_lines)?.0)
    };
    let output = within_limit(words, read).await?;
    // The program then fails too, because its output is closed.
    taken.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
    expect_success(words, output).map(drop)
}

pub async fn output(words: &[impl AsRef<str>]) -> Result<Output> {
    within_limit(words, command(words).output()).await
}

fn command(words: &[impl AsRef<str>]) -> Command {
    let mut command = Command::new(Path::new("/usr/sbin").join(words[0].as_ref()));
    command.args(words[1..].iter().map(AsRef::as_ref)).stdin(Stdio::null()).kill_on_drop(true);
    command
}

async fn within_limit(
    words: &[impl AsRef<str>],
    running: impl Future<Output = io::Result<Output>>,
) -> Result<Output> {
    let output = tokio::time::timeout(TIME_LIMIT, running).await;
    output.unwrap_or_else(|late| Err(late.into())).map_err(|error| failed(words).why(error))
}

fn expect_success(words: &[impl AsRef<str>], output: Output) -> Result<Vec<u8>> {
    match output.status.success() {
        true => Ok(output.stdout),
        false => Err(failed(words).why(String::from_utf8_lossy(&output.stderr).trim())),
    }
}

fn failed(words: &[impl AsRef<str>]) -> Failure {
    Failure::new(Exit::Failed, format!("Cannot run {}.", words[0].as_ref()))
}
