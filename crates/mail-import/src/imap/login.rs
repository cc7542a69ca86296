//! The command that logs in: with a password, as a master user, or with an OAuth token.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::imap::connection::Command;
use crate::imap::error::Error;

/// The longest time that a token command may take.
const TOKEN_COMMAND_MAX: Duration = Duration::from_secs(60);
/// The variable that tells a token command whose token is needed.
const LOGIN_VARIABLE: &str = "HOLDFAST_IMPORT_LOGIN";

/// Who reads.
#[derive(Clone)]
pub struct Login {
    /// Whose mail.
    pub user: String,
    /// Who logs in for them, where the server has such an account.
    pub master: Option<String>,
    /// Of whoever logs in.
    pub secret: Secret,
}

/// The proof of a login. A token expires, so it is obtained again for each connection.
#[derive(Clone)]
pub enum Secret {
    /// A password.
    Password(String),
    /// A file that contains an OAuth access token.
    TokenFile(PathBuf),
    /// A shell command that prints one.
    TokenCommand(String),
}

impl Login {
    pub(crate) async fn command(&self) -> Result<Command, Error> {
        if let (Secret::Password(password), None) = (&self.secret, &self.master) {
            let login = Command::new("LOGIN").string(self.user.as_bytes());
            let escaped = password.replace('\\', "\\\\").replace('"', "\\\"");
            return Ok(login.string(password.as_bytes()).hiding(&escaped).hiding(password));
        }
        let (mechanism, response, secret) = self.response().await?;
        let command = Command::new(format!("AUTHENTICATE {mechanism}"));
        Ok(command.then(response.as_bytes()).hiding(&response).hiding(&secret))
    }

    /// A mechanism, and its only response in base64.
    pub(crate) async fn sasl(&self) -> Result<(&'static str, String), Error> {
        self.response().await.map(|(mechanism, response, _)| (mechanism, response))
    }

    /// Also returns the secret.
    async fn response(&self) -> Result<(&'static str, String, String), Error> {
        let user = &self.user;
        let text = match &self.secret {
            // RFC 4616: whose mail, who logs in, the password.
            Secret::Password(password) => {
                let names =
                    self.master.as_ref().map_or(format!("\0{user}"), |it| format!("{user}\0{it}"));
                return Ok((
                    "PLAIN",
                    STANDARD.encode(format!("{names}\0{password}")),
                    password.clone(),
                ));
            }
            Secret::TokenFile(file) => crate::files::read_list(file).map_err(|error| {
                Error::Token(format!("{}: {error}", files::secret_file_name(file)))
            })?,
            Secret::TokenCommand(command) => run(command, user).await.map_err(Error::Token)?,
        };
        let token = token(&text).map_err(|why| Error::Token(why.to_owned()))?;
        let response = STANDARD.encode(format!("user={user}\x01auth=Bearer {token}\x01\x01"));
        Ok(("XOAUTH2", response, token.into()))
    }
}

async fn run(command: &str, user: &str) -> Result<String, String> {
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", command]).env(LOGIN_VARIABLE, user).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TOKEN_COMMAND_MAX, shell.output())
        .await
        .map_err(|_| format!("the command did not finish within {TOKEN_COMMAND_MAX:?}"))?
        .map_err(|error| format!("the command cannot be started: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let last = errors.trim().lines().last().unwrap_or("it printed no error");
        return Err(format!("the command failed ({}): {last:.300}", output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn token(text: &str) -> Result<&str, &'static str> {
    let text = text.trim().trim_matches('"');
    let token = text.strip_prefix("Bearer ").unwrap_or(text);
    match token.as_bytes() {
        [] => Err("the file or the command's output is empty"),
        [b'{', ..] => Err("this is JSON; supply only the value of its field access_token"),
        bytes if bytes.iter().all(u8::is_ascii_graphic) => Ok(token),
        _ => Err("expected one access token on one line, and nothing else"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_tools_print_it() {
        for text in ["ya29.a-b", "ya29.a-b\r\n", "\"ya29.a-b\"\n", "Bearer ya29.a-b"] {
            assert_eq!(token(text), Ok("ya29.a-b"));
        }
        for text in ["\n", "{\"access_token\":\"a\"}", "a\nb"] {
            assert!(token(text).is_err(), "{text}");
        }
    }
}
