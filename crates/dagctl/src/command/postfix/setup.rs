//! The settings that Postfix needs for a gateway, and the commands that write them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use serde::Deserialize;

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Postfix's processes run in this directory, and on Debian cannot see anything outside it.
const QUEUE_DIRECTORY: &str = "/var/spool/postfix/";
const SOCKETS: &str = "/var/spool/postfix/holdfast";
/// Debian's package sets these, so another value does not mean that somebody depends on it.
const STOCK: [&str; 4] =
    ["mydestination", "smtpd_tls_cert_file", "smtpd_tls_key_file", "smtpd_tls_security_level"];
/// Each service with the option that makes it require TLS.
const SERVICES: [(&str, &str); 2] = [
    ("submission", "smtpd_tls_security_level=encrypt"),
    ("submissions", "smtpd_tls_wrappermode=yes"),
];
/// Other names under which `master.cf` can list the ports of those services.
const SERVICE_ALIASES: [&str; 3] = ["587", "465", "smtps"];
/// Logins are not offered on port 25, where `smtpd` would exit whenever the gateway is down.
const SUBMISSION: [&str; 4] = [
    "smtpd_sasl_auth_enable=yes",
    "smtpd_sender_restrictions=reject_sender_login_mismatch",
    "smtpd_relay_restrictions=permit_sasl_authenticated,reject",
    "milter_macro_daemon_name=ORIGINATING",
];

/// Where Postfix finds a gateway.
#[derive(Debug, PartialEq, Eq)]
pub struct Setup {
    /// The absolute path of the directory of the sockets.
    sockets: String,
    lmtp: SocketAddr,
    tls: KeyPair,
}

/// A value of Postfix that the commands would overwrite.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    pub old: String,
    /// An operator chose it.
    pub is_conflict: bool,
}

/// The parts of `front.toml` that concern Postfix.
#[derive(Default, Deserialize)]
#[serde(default)]
struct FrontFile {
    listen: Listen,
    tls: Option<KeyPair>,
    postfix: Sockets,
}

#[derive(Default, Deserialize)]
struct Listen {
    lmtp: Option<SocketAddr>,
}

#[derive(Default, Deserialize)]
struct Sockets {
    directory: Option<String>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
struct KeyPair {
    certificate: String,
    key: String,
}

impl Setup {
    /// For the `front.toml` that `dagctl init` and `dagctl join` write.
    pub fn packaged() -> Self {
        let certificate = "/etc/holdfast/front-tls/mail.pem".into();
        let tls = KeyPair { certificate, key: "/etc/holdfast/front-tls/mail.key".into() };
        Self { sockets: SOCKETS.into(), lmtp: (Ipv4Addr::LOCALHOST, 24).into(), tls }
    }

    pub fn read(file: &Path) -> Result<Self> {
        let text = files::read_text(file).map_err(|error| error.to_string());
        text.and_then(|text| Self::parse(&text)).map_err(|why| {
            let what = format!("Cannot derive Postfix's settings from {}.", file.display());
            Failure::new(Exit::Failed, what).why(why).why("See docs/postfix.md.")
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let file: FrontFile = files::parse_toml(text).map_err(|error| error.to_string())?;
        let sockets = file.postfix.directory.map(|it| it.trim_end_matches('/').to_owned());
        let sockets = sockets
            .filter(|it| is_own_directory(it))
            .ok_or_else(|| format!("Set `directory = \"{SOCKETS}\"` in the section [postfix]."))?;
        let mut lmtp =
            file.listen.lmtp.ok_or("Set `lmtp = \"127.0.0.1:24\"` in the section [listen].")?;
        match lmtp.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) | IpAddr::V6(Ipv6Addr::UNSPECIFIED) => {
                lmtp.set_ip(Ipv4Addr::LOCALHOST.into());
            }
            _ => {}
        }
        let tls = file.tls.ok_or("Add the section [tls]; passwords are accepted only with TLS.")?;
        let is_usable = |path: &str| path.starts_with('/') && !path.contains(['$', '\n']);
        if !is_usable(&tls.certificate) || !is_usable(&tls.key) {
            return Err("The paths in [tls] must be absolute, and must not contain `$`.".into());
        }
        Ok(Self { sockets, lmtp, tls })
    }

    /// The parameters of `main.cf`.
    fn parameters(&self) -> Vec<(&'static str, String)> {
        let sockets = self.sockets.trim_start_matches(QUEUE_DIRECTORY);
        let map = |name: &str| format!("socketmap:unix:{sockets}/lookup:{name}");
        let quota = format!("check_policy_service unix:{sockets}/policy");
        // The gateway gets a domain's mail even if the domain is also the machine's name.
        let local = format!("!{}, $myhostname, localhost.$mydomain, localhost", map("domain"));
        vec![
            ("mydestination", local),
            ("virtual_mailbox_domains", map("domain")),
            ("virtual_mailbox_maps", map("recipient")),
            ("virtual_alias_domains", String::new()),
            ("virtual_alias_maps", map("forward")),
            // A forward leads to at most 5,000 addresses, and Postfix counts some of them twice.
            ("virtual_alias_expansion_limit", "10000".into()),
            ("virtual_transport", format!("lmtp:inet:{}", self.lmtp)),
            ("lmtp_send_xforward_command", "yes".into()),
            ("smtpd_recipient_restrictions", quota.clone()),
            ("smtpd_end_of_data_restrictions", quota),
            ("smtpd_sender_login_maps", map("sender")),
            ("smtpd_sasl_type", "dovecot".into()),
            ("smtpd_sasl_path", format!("{sockets}/auth")),
            ("smtpd_tls_security_level", "may".into()),
            ("smtpd_tls_cert_file", self.tls.certificate.clone()),
            ("smtpd_tls_key_file", self.tls.key.clone()),
        ]
    }

    /// Each command can be repeated.
    pub fn commands(&self) -> Vec<Vec<String>> {
        // With the set-group-ID bit, the sockets get a group to which the gateway does not belong.
        let install = "install -d -m 2750 -o holdfast-front -g postfix";
        let parameters = self.parameters().into_iter();
        let mut commands = vec![
            command(install, [self.sockets.clone()]),
            command("postconf -e", parameters.map(|(name, value)| format!("{name}={value}"))),
        ];
        for (name, tls) in SERVICES {
            let entry = format!("{name}/inet={name} inet n - y - - smtpd");
            commands.push(command("postconf -M", [entry]));
            let options = options(name, tls).map(|it| format!("{name}/inet/{it}"));
            commands.push(command("postconf -P", options));
        }
        commands
    }

    /// Compares with the output of `postconf -n` and `postconf -M`.
    pub fn changes(&self, main: &str, master: &str) -> Vec<Change> {
        let parameters = self.parameters();
        let parameter = |line: &str| {
            let (name, old) = line.split_once('=')?;
            let (name, new) = parameters.iter().find(|it| it.0 == name.trim())?;
            let is_conflict = !STOCK.contains(name);
            let is_lost = !old.trim().is_empty() && old.trim() != new;
            is_lost.then(|| Change { old: line.into(), is_conflict })
        };
        let service = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let port = words.first()?.rsplit(':').next()?;
            let ours = SERVICES.iter().find(|it| it.0 == port);
            if ours.is_none() && !SERVICE_ALIASES.contains(&port) {
                return None;
            }
            // An interrupted run leaves a service without its options.
            let is_ours = ours.is_some_and(|(name, tls)| {
                let is_known = |word: &&str| options(name, tls).any(|it| it == *word);
                words[0] == *name && words.iter().filter(|it| it.contains('=')).all(is_known)
            });
            (!is_ours).then(|| Change { old: words.join(" "), is_conflict: true })
        };
        main.lines().filter_map(parameter).chain(master.lines().filter_map(service)).collect()
    }
}

/// The services under other names that would occupy the ports, from the output of `postconf -M`.
pub fn rivals(master: &str) -> Vec<Vec<String>> {
    let is_rival = |name: &&str| {
        let port = name.rsplit(':').next().unwrap_or(name);
        SERVICE_ALIASES.contains(&port) || SERVICES.iter().any(|it| it.0 == port && it.0 != *name)
    };
    let names = master.lines().filter_map(|line| line.split_whitespace().next());
    names.filter(is_rival).map(|name| command("postconf -M#", [format!("{name}/inet")])).collect()
}

/// The gateway's sandbox allows writes to the sockets' directory only if it existed at the start.
pub fn restarts() -> [Vec<String>; 2] {
    [command("systemctl try-restart holdfast-front", []), command("systemctl restart postfix", [])]
}

/// A command as it is typed, with a line for each setting.
pub fn shell(words: &[String]) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./".contains(it);
    let mut line = String::new();
    for word in words {
        if word.chars().all(is_plain) {
            line += &format!(" {word}");
        } else {
            line += &format!(" \\\n  '{}'", word.replace('\'', r"'\''"));
        }
    }
    line.trim_start().into()
}

/// Whether the directory can be given to the gateway: it is in the chroot, and is none of Postfix's own.
fn is_own_directory(path: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || it == '-';
    let name = path.strip_prefix(QUEUE_DIRECTORY).unwrap_or_default();
    name.starts_with("holdfast") && name.chars().all(is_plain)
}

fn options(service: &str, tls: &str) -> impl Iterator<Item = String> + use<> {
    let own = [format!("syslog_name=postfix/{service}"), tls.to_owned()];
    own.into_iter().chain(SUBMISSION.map(String::from))
}

fn command(start: &str, arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    start.split(' ').map(String::from).chain(arguments).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRONT: &str = "\u{feff}nodes = []\r\nlisten.lmtp = '[::]:24'\r\n\
        postfix.directory = '/var/spool/postfix/holdfast/'\r\n[tls]\r\n\
        certificate = '/etc/holdfast/front-tls/mail.pem'\r\nkey = '/etc/holdfast/front-tls/mail.key'";

    #[test]
    fn the_settings_follow_the_gateway_or_name_what_is_missing() {
        assert_eq!(Setup::parse(FRONT), Ok(Setup::packaged()));
        for (old, new, hint) in [
            ("postfix/holdfast/", "postfix/private", "[postfix]"),
            ("postfix/holdfast/", "postfix/holdfast/..", "[postfix]"),
            ("/var/spool/postfix", "/run", "[postfix]"),
            ("listen.lmtp", "listen.imap", "[listen]"),
            ("[tls]", "[other]", "[tls]"),
            ("/etc/holdfast/front-tls/mail.key", "mail.key", "absolute"),
        ] {
            let error = Setup::parse(&FRONT.replace(old, new)).unwrap_err();
            assert!(error.contains(hint), "{new}: {error}");
        }
    }

    #[test]
    fn only_what_an_operator_chose_is_a_conflict() {
        let main = "mydestination = vm\nvirtual_alias_maps = hash:/etc/virtual\nbiff = no\n\
                    smtpd_sasl_type = dovecot\nvirtual_transport =";
        let master = "smtp inet n - y - - smtpd\nsubmissions inet n - y - - smtpd\n\
                      submission inet n - y - - smtpd -o content_filter=x\n[::1]:465 inet n - y - - smtpd";
        let changes = Setup::packaged().changes(main, master);
        let found: Vec<_> = changes.iter().map(|it| (&it.old[..10], it.is_conflict)).collect();
        let conflicts = [("virtual_al", true), ("submission", true), ("[::1]:465 ", true)];
        assert_eq!(found, [&[("mydestinat", false)][..], &conflicts].concat());
        assert_eq!(rivals(master), [["postconf", "-M#", "[::1]:465/inet"]]);
    }

    #[test]
    fn a_shell_reads_the_printed_commands_as_they_are_run() {
        let setup =
            Setup::parse(&FRONT.replace("'/etc/holdfast/front-tls/mail.key'", "\"/a'b c\""));
        for words in setup.unwrap().commands() {
            assert_eq!(shlex::split(&shell(&words).replace("\\\n", "")), Some(words));
        }
    }

    #[test]
    fn the_manual_shows_the_commands() {
        let page = include_str!("../../../../../docs/postfix.md");
        assert!(page.contains(&super::super::commands()), "paste `dagctl postfix show` there");
    }
}
