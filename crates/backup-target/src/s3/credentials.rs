//! The credentials file. It is the only source of credentials.

use std::path::Path;

use rusty_s3::Credentials;

/// Reads the access key from the file.
pub(super) fn read(path: &Path) -> Result<Credentials, String> {
    read_with(path, parse)
}

/// Reads the proxy's `USER:PASSWORD` from the file, if it has one.
pub(super) fn proxy_login(path: &Path) -> Result<Option<String>, String> {
    read_with(path, |text| Ok(values(text)?[3].map(str::to_owned)))
}

/// The error never quotes the file's content.
fn read_with<T>(path: &Path, parse: fn(&str) -> Result<T, String>) -> Result<T, String> {
    let text = files::read_text(path).map_err(|error| {
        format!("cannot read the credentials file {}: {error}", files::secret_file_name(path))
    })?;
    parse(&text).map_err(|why| format!("invalid credentials file {}: {why}", path.display()))
}

/// Parses `NAME = VALUE` lines, as TOML, an AWS profile or a file of environment variables has them.
fn values(text: &str) -> Result<[Option<&str>; 4], String> {
    const NAMES: [&str; 4] = ["access_key_id", "secret_access_key", "session_token", "proxy_login"];
    let mut values = [None; 4];
    let lines = text.trim_start_matches('\u{feff}').lines().flat_map(|line| line.split('\r'));
    for (number, line) in (1..).zip(lines) {
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', ';', '[']) {
            continue;
        }
        let Some((name, value)) = line.trim_start_matches("export ").split_once('=') else {
            return Err(format!("line {number} does not have the form NAME = VALUE"));
        };
        let name = name.trim().to_ascii_lowercase();
        let name = name.trim_start_matches("aws_");
        let Some(index) = NAMES.iter().position(|known| *known == name) else { continue };
        let value = unquoted(value.trim())
            .filter(|it| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_graphic()))
            .ok_or_else(|| format!("line {number} has no valid value for {name}"))?;
        if values[index].replace(value).is_some() {
            return Err(format!("line {number} repeats {name}; keep only one profile in the file"));
        }
    }
    Ok(values)
}

pub(super) fn parse(text: &str) -> Result<Credentials, String> {
    match values(text)? {
        [Some(key), Some(secret), None, _] => Ok(Credentials::new(key, secret)),
        [Some(key), Some(secret), Some(token), _] => {
            Ok(Credentials::new_with_token(key, secret, token))
        }
        _ => {
            Err("it needs the lines access_key_id = \"...\" and secret_access_key = \"...\"".into())
        }
    }
}

/// A value without its quotes and without a comment after it.
fn unquoted(value: &str) -> Option<&str> {
    match value.chars().next()? {
        quote @ ('"' | '\'') => Some(value[1..].split_once(quote)?.0),
        _ => value.split(" #").next().map(str::trim_end),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_forms_are_read() {
        for text in [
            "access_key_id = \"id\"\nsecret_access_key = \"s/+=\" # new\n",
            "\u{feff}[default]\r\naws_access_key_id=id\r\naws_secret_access_key = s/+=\r\nregion = x",
            "access_key_id = id\rsecret_access_key = s/+=\r",
            "# backup\nexport AWS_ACCESS_KEY_ID='id'\nAWS_SECRET_ACCESS_KEY=s/+=  # new",
        ] {
            assert_eq!(parse(text), Ok(Credentials::new("id", "s/+=")), "{text}");
        }
        let temporary = parse("access_key_id=a\nsecret_access_key=b\naws_session_token=c");
        assert_eq!(temporary, Ok(Credentials::new_with_token("a", "b", "c")));
    }

    #[test]
    fn a_bad_file_is_rejected_without_quoting_it() {
        for (text, expected) in [
            ("", "it needs the lines"),
            ("access_key_id = a\nhush=", "it needs the lines"),
            ("id:hush", "line 1 does not have the form"),
            ("secret_access_key = \"hush", "line 1 has no valid value"),
            ("secret_access_key = hush hush", "line 1 has no valid value"),
            ("[a]\nsecret_access_key = hush\n[b]\nsecret_access_key = hush", "line 4 repeats"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hush"), "{text}: {error}");
        }
    }
}
