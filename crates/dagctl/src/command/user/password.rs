//! Where a new password comes from. It is never an argument, which other users and the shell's history would see.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use credentials::Password;

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// More than any password or hash, so that a longer line is still rejected as too long.
const LINE_BYTES_MAX: u64 = 8_192;

/// The source of a password, and what was read from it.
#[derive(Debug, Default, clap::Args)]
#[group(multiple = false)]
pub struct PasswordArgs {
    /// Generate a random password and print it once
    #[arg(long)]
    generate: bool,
    /// Read the password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
    /// Read a password hash, such as {SHA512-CRYPT}$6$..., from the first line of standard input
    #[arg(long)]
    hash_stdin: bool,
    /// Leave the account without a password, so that only its app passwords work
    #[arg(long)]
    no_password: bool,
    /// Empty for no password.
    #[arg(skip)]
    pub hash: String,
    #[arg(skip)]
    pub generated: Option<String>,
}

impl PasswordArgs {
    /// Fills in the hash. A plan asks for no password, but checks one that an option supplies.
    pub fn read(&mut self, address: &str, is_plan: bool) -> Result {
        if self.no_password {
            return Ok(());
        }
        let hash = if self.hash_stdin {
            imported(&first_line()?, address)
        } else if self.generate || (is_plan && !self.password_stdin) {
            credentials::hash(self.generated.insert(credentials::generate_password()).as_bytes())
        } else if io::stdin().is_terminal() {
            let typed = rpassword::prompt_password(format!("New password for {address}: "))?;
            let hash = credentials::hash(typed.as_bytes()).map_err(rejected)?;
            if rpassword::prompt_password("Retype the password: ")? != typed {
                return Err(rejected("the two entries differ".into()));
            }
            Ok(hash)
        } else {
            credentials::hash(&first_line()?)
        };
        self.hash = hash.map_err(rejected)?;
        Ok(())
    }
}

fn rejected(why: String) -> Failure {
    let failure = Failure::new(Exit::Failed, "Cannot use this password; nothing was changed.");
    Failure { reason: Some("PASSWORD_INVALID"), ..failure.why(why) }
}

fn first_line() -> Result<Vec<u8>> {
    let mut line = Vec::new();
    io::stdin().lock().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    if line.is_empty() {
        return Err(rejected(
            "standard input has none in its first line; supply one there, or add --generate".into(),
        ));
    }
    Ok(line.to_vec())
}

/// Checks a hash from another system. Clear text is never stored.
fn imported(line: &[u8], address: &str) -> Result<String, String> {
    let text = str::from_utf8(line).map_err(|_| "the hash is not valid UTF-8")?.trim();
    match Password::parse(text, address)? {
        Password::Plain(clear) => credentials::hash(&clear),
        _ => Ok(text.to_owned()),
    }
}

/// The line that shows a generated password.
pub fn shown(generated: Option<&str>) -> String {
    generated.map(|password| format!("Password: {password}")).unwrap_or_default()
}
