//! Dovecot's response to an `AUTH` or `CONT` request. Only an `OK` that is completely understood lets a user in.

use base64::prelude::*;
use credentials::is_name;

use super::rules::Rules;
use super::sasl::{Denied, Identity, Step};

/// Dovecot has enforced these itself before it responds.
const ENFORCED: [&str; 3] = ["allow_nets", "allow_real_nets", "delay_until"];

/// Calls `ignore` with the name of each field that has no effect.
pub fn parse(line: &str, rules: &Rules, ignore: impl FnMut(&str)) -> Result<Step, Denied> {
    let words: Vec<&str> = line.split('\t').filter(|word| !word.is_empty()).collect();
    let fields: Vec<(&str, &str)> =
        words.iter().skip(2).map(|it| it.split_once('=').unwrap_or((it, ""))).collect();
    match words[..] {
        ["CONT", "1"] => Ok(Step::Challenge(Vec::new())),
        ["CONT", "1", challenge] => decode(challenge).map(Step::Challenge),
        ["OK", "1", ..] => success(&fields, rules, ignore),
        ["FAIL", "1", ..]
            if value(&fields, "temp").is_some() || value(&fields, "code") == Some("temp_fail") =>
        {
            let why = "Dovecot reported a temporary authentication failure; see its log";
            Err(Denied::Unavailable(why.into()))
        }
        ["FAIL", "1", ..] => Err(wrong(&fields)),
        _ => Err(unproven("is not in the format of its auth protocol")),
    }
}

fn success(
    fields: &[(&str, &str)],
    rules: &Rules,
    mut ignore: impl FnMut(&str),
) -> Result<Step, Denied> {
    if value(fields, "nologin").or(value(fields, "fail")).is_some() {
        return Err(wrong(fields));
    }
    let users: Vec<&str> = fields.iter().filter(|it| it.0 == "user").map(|it| it.1).collect();
    let user = match users[..] {
        [user] if is_name(user) => user,
        _ => return Err(unproven("does not name exactly one valid user")),
    };
    for (name, _) in fields {
        match *name {
            "user" | "auth_user" | "original_user" | "resp" => {}
            _ if ENFORCED.contains(name) => {}
            "proxy" | "proxy_maybe" | "proxy_always" | "host" => {
                return Err(unproven(&format!(
                    "has the field `{name}`, so it leaves the password check to another server; \
                     use the socket of a Dovecot that checks passwords itself"
                )));
            }
            "anonymous" => return Err(unproven("is for an anonymous login")),
            _ if rules.is_harmless(name) => ignore(name),
            _ => {
                let name = name.escape_debug().to_string();
                return Err(unproven(&format!(
                    "has the unknown field `{name:.40}`; if it does not restrict logins and \
                     Dovecot checks the password, list it in auth.ignored_fields"
                )));
            }
        }
    }
    let master = value(fields, "auth_user").map(str::to_owned);
    let identity = Identity { master, ..Identity::of(rules.qualified(user)) };
    Ok(Step::Done(identity, decode(value(fields, "resp").unwrap_or_default())?))
}

fn value<'a>(fields: &[(&str, &'a str)], name: &str) -> Option<&'a str> {
    fields.iter().find(|field| field.0 == name).map(|field| field.1)
}

fn decode(text: &str) -> Result<Vec<u8>, Denied> {
    BASE64_STANDARD.decode(text).map_err(|_| unproven("contains invalid base64"))
}

fn wrong(fields: &[(&str, &str)]) -> Denied {
    Denied::Wrong(value(fields, "user").unwrap_or_default().into())
}

fn unproven(why: &str) -> Denied {
    Denied::Unproven(format!("Dovecot's response {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(line: &str) -> String {
        let settings = "domain = 'example.org'\nignored_fields = ['team']";
        let rules = Rules::new(&toml::from_str(settings).unwrap()).unwrap();
        let mut ignored = String::new();
        match parse(&line.replace(' ', "\t"), &rules, |name| ignored += &format!(" -{name}")) {
            Ok(Step::Challenge(bytes)) => format!("challenge {}", bytes.escape_ascii()),
            Ok(Step::Done(identity, last)) => {
                let master = identity.master.map(|it| format!(" by {it}")).unwrap_or_default();
                format!("{}{master}{ignored} {}", identity.user, last.escape_ascii()).trim().into()
            }
            Err(Denied::Wrong(_)) => "wrong".into(),
            Err(Denied::Unproven(_)) => "unproven".into(),
            Err(_) => "unavailable".into(),
        }
    }

    #[test]
    fn only_an_ok_that_is_understood_lets_a_user_in() {
        for (line, expected) in [
            ("OK 1 user=ann@example.net", "ann@example.net"),
            ("OK 1 user=ann ", "ann@example.org"),
            ("OK 1 user=ann original_user=Ann resp=dj0x", "ann@example.org v=1"),
            ("OK 1 user=ann auth_user=boss", "ann@example.org by boss"),
            (
                "OK 1 user=ann userdb_new=1 home=/x team=a",
                "ann@example.org -userdb_new -home -team",
            ),
            ("CONT 1 ", "challenge "),
            ("CONT 1 cj0x", "challenge r=1"),
            ("OK 1 user=ann proxy host=192.0.2.1", "unproven"),
            ("OK 1 user=ann proxy_maybe", "unproven"),
            ("OK 1 user=ann host=192.0.2.1", "unproven"),
            ("OK 1 user=anonymous anonymous", "unproven"),
            ("OK 1 user=ann nopassword=y", "unproven"),
            ("OK 1 user=ann second_factor=required", "unproven"),
            ("OK 1 user=ann user=bob", "unproven"),
            ("OK 1 user=ann\u{1}tbob", "unproven"),
            ("OK 1 user=", "unproven"),
            ("OK 1", "unproven"),
            ("OK 2 user=ann", "unproven"),
            ("OK 1 user=ann resp=?", "unproven"),
            ("CONT 1 ?", "unproven"),
            ("USER 1 ann", "unproven"),
            ("", "unproven"),
            ("OK 1 user=ann nologin reason=moved", "wrong"),
            ("FAIL 1 user=ann", "wrong"),
            ("FAIL 1 code=pass_expired", "wrong"),
            ("FAIL 1 user=ann temp", "unavailable"),
            ("FAIL 1 code=temp_fail", "unavailable"),
        ] {
            assert_eq!(outcome(line), expected, "{line}");
        }
    }

    mod fuzz {
        use super::*;

        #[test]
        fn no_response_with_a_restriction_lets_a_user_in() {
            let samples =
                ["OK\t1\tuser=ann\tresp=dj0x\tuserdb_a=1", "CONT\t1\tcj0x", "FAIL\t1\ttemp"];
            let target = fuzzing::Target {
                name: "dovecot-reply",
                samples: samples.map(Vec::from).into(),
                words: &[b"\t", b"=", b"\tproxy", b"\tnologin", b"\tuser=", "ä".as_bytes()],
                longest: 100,
            };
            let rules = Rules::new(&toml::from_str("").unwrap()).unwrap();
            fuzzing::run(target, |bytes| {
                let line = String::from_utf8_lossy(bytes);
                let step = parse(&line, &rules, |_| ());
                if matches!(step, Ok(Step::Done(..))) {
                    let mut names = line.split('\t').flat_map(|word| word.split('=').next());
                    assert!(line.trim_start_matches('\t').starts_with("OK\t"));
                    assert!(!names.any(|name| ["proxy", "nologin"].contains(&name)));
                }
                let kinds =
                    step.as_ref().map(std::mem::discriminant).map_err(std::mem::discriminant);
                fuzzing::answer(&kinds)
            });
        }
    }

    #[test]
    fn a_restriction_cannot_be_configured_away() {
        assert!(Rules::new(&toml::from_str("ignored_fields = ['proxy']").unwrap()).is_err());
    }
}
