//! The settings that Postfix needs for a gateway, and the commands that write them.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Postfix's processes run in this directory, and on Debian cannot see anything outside it.
const QUEUE_DIRECTORY: &str = "/var/spool/postfix/";
const SOCKETS: &str = "/var/spool/postfix/holdfast";
/// The certificates of Debian's package and of `dagctl init`, on which nobody depends.
const STOCK_FILES: [&str; 3] =
    ["/etc/ssl/certs/ssl-cert-snakeoil", "/etc/ssl/private/ssl-cert-snakeoil", "/etc/holdfast/"];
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
    tls: KeyPair,
}

/// What connects a Postfix that has settings of its own.
#[derive(Debug, Default)]
pub struct Plan {
    /// Each can be repeated.
    pub commands: Vec<Vec<String>>,
    pub changes: Vec<Change>,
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
    tls: Option<KeyPair>,
    postfix: Sockets,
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
        Self { sockets: SOCKETS.into(), tls }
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
        let tls = file.tls.ok_or("Add the section [tls]; passwords are accepted only with TLS.")?;
        let is_usable = |path: &str| path.starts_with('/') && !path.contains(['$', '\n']);
        if !is_usable(&tls.certificate) || !is_usable(&tls.key) {
            return Err("The paths in [tls] must be absolute, and must not contain `$`.".into());
        }
        Ok(Self { sockets, tls })
    }

    /// The socket on which the gateway takes Postfix's mail.
    pub fn lmtp_socket(&self) -> PathBuf {
        Path::new(&self.sockets).join("lmtp")
    }

    /// The socket on which the gateway responds to Postfix's lookups.
    pub fn lookup_socket(&self) -> PathBuf {
        Path::new(&self.sockets).join("lookup")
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
            ("virtual_transport", format!("lmtp:unix:{sockets}/lmtp")),
            ("lmtp_send_xforward_command", "yes".into()),
            ("smtpd_recipient_restrictions", quota.clone()),
            ("smtpd_end_of_data_restrictions", quota),
            ("smtpd_sender_login_maps", map("sender")),
            ("smtpd_sasl_type", "dovecot".into()),
            ("smtpd_sasl_path", format!("{sockets}/auth")),
            ("smtpd_tls_security_level", "may".into()),
            ("smtpd_tls_cert_file", self.tls.certificate.clone()),
            ("smtpd_tls_key_file", self.tls.key.clone()),
            // It would override those two.
            ("smtpd_tls_chain_files", String::new()),
        ]
    }

    /// Compares with the output of `postconf -n` and `postconf -M`. Whatever already includes our values stays.
    pub fn plan(&self, main: &str, master: &str) -> Plan {
        // With the set-group-ID bit, the sockets get a group to which the gateway does not belong.
        let install = "install -d -m 2750 -o holdfast-front -g postfix";
        let mut plan = Plan::default();
        plan.commands.push(command(install, [self.sockets.clone()]));
        self.plan_parameters(main, &mut plan);
        plan_services(master, &mut plan);
        plan
    }

    fn plan_parameters(&self, main: &str, plan: &mut Plan) {
        let present = |name: &str| {
            let mut settings = main.lines().filter_map(|line| line.split_once('='));
            settings.find(|it| it.0.trim() == name).map_or("", |it| it.1.trim())
        };
        let mut settings = Vec::new();
        for (name, wanted) in self.parameters() {
            let old = present(name);
            let new = merged(name, old, &wanted).unwrap_or_else(|| {
                let is_conflict = match name {
                    "smtpd_tls_security_level" => false,
                    "smtpd_tls_cert_file" | "smtpd_tls_key_file" => {
                        !STOCK_FILES.iter().any(|it| old.starts_with(it))
                    }
                    // An earlier run has chosen the gateway's port.
                    "virtual_transport" => {
                        !(old.starts_with("lmtp:inet:")
                            && present("virtual_mailbox_maps").contains("/lookup:recipient"))
                    }
                    _ => true,
                };
                plan.changes.push(Change { old: format!("{name} = {old}"), is_conflict });
                wanted
            });
            settings.push(format!("{name}={new}"));
        }
        plan.commands.push(command("postconf -e", settings));
    }
}

/// What an operator's settings do to ours, from the output of `postconf -n` and `postconf -M`.
pub fn warnings(main: &str, master: &str) -> Vec<&'static str> {
    let present = |name: &str| {
        let mut settings = main.lines().filter_map(|line| line.split_once('='));
        items(settings.find(|it| it.0.trim() == name).map_or("", |it| it.1))
    };
    let is_loopback =
        |it: &&str| ["loopback-only", "localhost", "127.0.0.1", "[::1]", "::1"].contains(it);
    let interfaces = present("inet_interfaces");
    let is_replaced = master.split_whitespace().any(|it| it == SUBMISSION[1]);
    let is_exchanger = |line: &str| {
        let [service, kind] = [0, 1].map(|at| line.split_whitespace().nth(at).unwrap_or_default());
        kind == "inet" && matches!(service.rsplit(':').next(), Some("smtp" | "25"))
    };
    let all = [
        (
            !master.lines().any(is_exchanger),
            "Nothing listens on port 25, so other servers cannot deliver. Restore the service `smtp/inet` in master.cf.",
        ),
        (
            !present("defer_transports").is_empty(),
            "`defer_transports` keeps mail in the queue. Run `postconf -X defer_transports`, and reload Postfix.",
        ),
        (
            !interfaces.is_empty() && interfaces.iter().all(is_loopback),
            "`inet_interfaces` lets only this machine connect. Run `postconf -e inet_interfaces=all`, and restart Postfix.",
        ),
        (
            !present("transport_maps").is_empty(),
            "`transport_maps` takes precedence. Mail for a hosted domain that it covers does not reach the gateway.",
        ),
        (
            is_replaced && !present("smtpd_sender_restrictions").is_empty(),
            "Your `smtpd_sender_restrictions` do not apply on ports 587 and 465. To keep them, put them in `smtpd_recipient_restrictions`.",
        ),
    ];
    all.into_iter().filter(|it| it.0).map(|it| it.1).collect()
}

/// A value that does what both the old and the wanted one do, if there is one.
fn merged(name: &str, old: &str, wanted: &str) -> Option<String> {
    let (has, needs) = (items(old), items(wanted));
    let is_kept = match name {
        _ if has.is_empty() => return Some(wanted.into()),
        "mydestination" if has[0] != needs[0] => return Some(format!("{}, {old}", needs[0])),
        "mydestination" => true,
        "smtpd_tls_security_level" => old != "none",
        "virtual_alias_expansion_limit" => old.parse::<u64>().ok() >= wanted.parse().ok(),
        _ => !needs.is_empty() && has.windows(needs.len()).any(|it| it == needs),
    };
    is_kept.then(|| old.into())
}

fn items(list: &str) -> Vec<&str> {
    list.split([',', ' ', '\t']).filter(|it| !it.is_empty()).collect()
}

fn plan_services(master: &str, plan: &mut Plan) {
    let mut merged = Vec::new();
    for words in master.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()) {
        let Some(&name) = words.first() else { continue };
        let port = name.rsplit(':').next().unwrap_or(name);
        if let Some((_, tls)) = SERVICES.iter().find(|it| it.0 == name) {
            let ours: Vec<String> = options(name, tls).collect();
            let has: Vec<&str> = words.iter().copied().filter(|it| it.contains('=')).collect();
            // An interrupted run leaves a service without its options.
            if has.iter().all(|it| ours.iter().any(|own| own == it)) {
                continue;
            }
            if ours.iter().all(|own| has.contains(&own.as_str())) {
                merged.push(name);
                continue;
            }
        } else if SERVICE_ALIASES.contains(&port) || SERVICES.iter().any(|it| it.0 == port) {
            // It would occupy the port under another name.
            plan.commands.push(command("postconf -M#", [format!("{name}/inet")]));
        } else {
            continue;
        }
        plan.changes.push(Change { old: words.join(" "), is_conflict: true });
    }
    for (name, tls) in SERVICES.into_iter().filter(|it| !merged.contains(&it.0)) {
        let entry = format!("{name}/inet={name} inet n - y - - smtpd");
        plan.commands.push(command("postconf -M", [entry]));
        let options = options(name, tls).map(|it| format!("{name}/inet/{it}"));
        plan.commands.push(command("postconf -P", options));
    }
}

/// The gateway's sandbox allows writes to the sockets' directory only if it existed at the start.
pub fn restarts() -> [Vec<String>; 2] {
    [command("systemctl restart holdfast-front", []), command("systemctl restart postfix", [])]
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
        let Plan { commands, changes } = Setup::packaged().plan(main, master);
        let found: Vec<_> = changes.iter().map(|it| (&it.old[..10], it.is_conflict)).collect();
        let conflicts = [("virtual_al", true), ("submission", true), ("[::1]:465 ", true)];
        assert_eq!(found, conflicts);
        assert!(commands.iter().any(|it| *it == ["postconf", "-M#", "[::1]:465/inet"]));
    }

    #[test]
    fn a_shell_reads_the_printed_commands_as_they_are_run() {
        let setup =
            Setup::parse(&FRONT.replace("'/etc/holdfast/front-tls/mail.key'", "\"/a'b c\""));
        for words in setup.unwrap().plan("", "").commands {
            assert_eq!(shlex::split(&shell(&words).replace("\\\n", "")), Some(words));
        }
    }

    #[test]
    fn the_manual_shows_the_commands() {
        let page = include_str!("../../../../../docs/postfix.md");
        assert!(page.contains(&super::super::commands()), "paste `dagctl postfix show` there");
    }
}
