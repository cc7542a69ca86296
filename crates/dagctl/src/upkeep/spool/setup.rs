//! The settings with which Postfix shows every message to the gateway's milter, and accepts mail that was taken over.

use std::collections::BTreeMap;

/// The service for a message as its sender has sent it.
pub const RECEIVED: &str = "holdfast-received";
/// The service for a message to which a Postfix has already applied its aliases, checks and content filter.
pub const EXPANDED: &str = "holdfast-expanded";
/// The service for a message that this Postfix's checks reject. It skips them, and applies its aliases.
pub const UNCHECKED: &str = "holdfast-unchecked";
const CLEANUP: &str = "holdfast-cleanup";
/// The names for EHLO, after the shadow's ID and a dot. The second puts the message on hold.
pub const CLIENT_NAME: &str = "takeover.invalid";
pub const HOLDING_CLIENT_NAME: &str = "held.invalid";
/// A file in Postfix's configuration directory, and its content. It keeps a message exactly as the other server had it.
pub const HEADER_CHECKS: (&str, &str) =
    ("holdfast-takeover", "/^Received: from [0-9a-f]+[.](takeover|held)[.]invalid / IGNORE\n");

const MILTER: &str = "$holdfast_milter";
/// Only root can reach these services, and the mail has passed all checks on the other server.
const SMTPD_OPTIONS: [&str; 26] = [
    "syslog_name=postfix/takeover",
    "mynetworks=static:all",
    "local_header_rewrite_clients=",
    "smtpd_authorized_xforward_hosts=static:all",
    "smtpd_authorized_verp_clients=static:all",
    "smtpd_milters=",
    "smtpd_milter_maps=",
    "smtpd_proxy_filter=",
    "smtpd_upstream_proxy_protocol=",
    "smtpd_tls_security_level=none",
    "smtpd_sasl_auth_enable=no",
    "smtpd_discard_ehlo_keywords=",
    "smtpd_delay_reject=yes",
    "smtpd_client_restrictions=",
    "parent_domain_matches_subdomains=smtpd_access_maps",
    "smtpd_helo_restrictions=check_helo_access,inline:{held.invalid=HOLD}",
    "smtpd_sender_restrictions=",
    "smtpd_relay_restrictions=permit_mynetworks,reject",
    "smtpd_recipient_restrictions=",
    "smtpd_data_restrictions=",
    "smtpd_end_of_data_restrictions=",
    "smtpd_reject_unlisted_recipient=no",
    "smtpd_recipient_limit=100000",
    "smtpd_soft_error_limit=1000000",
    "smtpd_hard_error_limit=1000000",
    // An encoded ORCPT can be six times as long as the one that the sender wrote.
    "line_length_limit=16384",
];
const UNCHECKED_OPTIONS: [&str; 2] =
    ["cleanup_service_name=holdfast-cleanup", "message_size_limit=0"];
const EXPANDED_OPTIONS: [&str; 2] =
    ["receive_override_options=no_address_mappings", "content_filter="];
const CLEANUP_OPTIONS: [&str; 8] = [
    "syslog_name=postfix/takeover",
    "header_checks=regexp:$config_directory/holdfast-takeover",
    "mime_header_checks=",
    "nested_header_checks=",
    "body_checks=",
    "message_size_limit=0",
    "hopcount_limit=1000",
    "in_flow_delay=0",
];

/// What Postfix's configuration lacks.
#[derive(Debug, Default)]
pub struct Plan {
    pub commands: Vec<Vec<String>>,
    /// Mail has been passing the milter by, until the commands have run.
    pub adds_milter: bool,
    /// An operator's setting with which mail passes the milter by.
    pub obstacle: Option<String>,
}

/// Compares with the output of `postconf -n` and `postconf -P`. `sockets` is the gateway's directory, from the queue's.
pub fn plan(sockets: &str, main: &str, master: &str) -> Plan {
    let main = parse(main);
    let master = parse(master);
    let present = |name| main.get(name).copied().unwrap_or_default();
    let mut plan = Plan::default();

    let smtpd = without_milter(present("smtpd_milters"));
    let with_milter = |list: &str| match list.ends_with("$smtpd_milters") {
        true => without_milter(list),
        false => {
            let others = without_milter(list).replace("$smtpd_milters", &smtpd);
            format!("{others}, {MILTER}").trim_start_matches([',', ' ']).to_owned()
        }
    };
    let is_last = |list: &str| list.ends_with(MILTER) || list.ends_with("$smtpd_milters");
    let lists =
        ["smtpd_milters", "non_smtpd_milters"].into_iter().filter(|name| !is_last(present(name)));
    let mut settings: Vec<String> =
        lists.map(|name| format!("{name}={}", with_milter(present(name)))).collect();
    let milter = format!("{{unix:{sockets}/milter,default_action=tempfail,protocol=6}}");
    if present("holdfast_milter") != milter {
        settings.push(format!("holdfast_milter={milter}"));
    }
    let public =
        || master.iter().filter_map(|(key, value)| Some((*key, public_parameter(key)?, *value)));
    let overridden = public().filter(|(_, name, list)| *name == "smtpd_milters" && !is_last(list));
    let mut options: Vec<String> =
        overridden.map(|(key, _, list)| format!("{key}={}", with_milter(list))).collect();
    plan.adds_milter = !settings.is_empty() || !options.is_empty();

    // Short IDs are soon used again, and a shadow would then follow another message.
    if present("enable_long_queue_ids") != "yes" {
        settings.push("enable_long_queue_ids=yes".into());
    }
    // Mail that has yet to be filtered passes the filter for incoming mail.
    let own_filter =
        ["smtp/inet", "smtpd/pass"].map(|it| master.get(&*format!("{it}/content_filter")));
    let filter = own_filter.into_iter().flatten().next().map(|it| format!("content_filter={it}"));
    let filter = filter.unwrap_or_else(|| format!("content_filter={}", present("content_filter")));
    let received = [&SMTPD_OPTIONS[..], &[&*filter]].concat();
    let unchecked = [&received[..], &UNCHECKED_OPTIONS].concat();
    let expanded = [&SMTPD_OPTIONS[..], &UNCHECKED_OPTIONS, &EXPANDED_OPTIONS].concat();
    for (service, fields, wanted) in [
        (CLEANUP, "n - y - 0 cleanup", &CLEANUP_OPTIONS[..]),
        (RECEIVED, "- - y - - smtpd", &received[..]),
        (UNCHECKED, "- - y - - smtpd", &unchecked[..]),
        (EXPANDED, "- - y - - smtpd", &expanded[..]),
    ] {
        let wanted: Vec<String> = wanted.iter().map(|it| format!("{service}/unix/{it}")).collect();
        let is_set = |it: &String| {
            it.split_once('=').is_some_and(|(key, value)| master.get(key) == Some(&value))
        };
        if !wanted.iter().all(is_set) {
            plan.add("-M", vec![format!("{service}/unix={service} unix {fields}")]);
            options.extend(wanted);
        }
    }
    plan.add("-P", options);
    plan.add("-e", settings);

    let global = main.iter().map(|(name, value)| (*name, *name, *value));
    let obstacle = global.chain(public()).find(|(_, name, value)| match *name {
        "smtpd_milter_maps" | "smtpd_proxy_filter" => !value.is_empty(),
        "receive_override_options" => value.contains("no_milters"),
        _ => false,
    });
    plan.obstacle =
        obstacle.map(|(key, ..)| format!("Postfix's setting {key} can keep mail from the milter"));
    plan
}

impl Plan {
    fn add(&mut self, option: &str, arguments: Vec<String>) {
        if !arguments.is_empty() {
            self.commands.push([vec!["postconf".into(), option.into()], arguments].concat());
        }
    }
}

pub fn parse(settings: &str) -> BTreeMap<&str, &str> {
    let pairs = settings.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.trim(), value.trim())).collect()
}

fn without_milter(list: &str) -> String {
    let parts =
        list.split(MILTER).map(|it| it.trim_matches([',', ' '])).filter(|it| !it.is_empty());
    Vec::from_iter(parts).join(", ")
}

/// The parameter in `SERVICE/TYPE/PARAMETER`, if senders reach that service. A content filter returns mail to one that
/// listens on a loopback address.
fn public_parameter(key: &str) -> Option<&str> {
    let (service, name) = key.rsplit_once('/')?;
    let is_local =
        ["127.", "localhost:", "[::1]", "[127."].iter().any(|it| service.starts_with(it));
    (!is_local && (service.ends_with("/inet") || service.ends_with("/pass"))).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The settings after the commands, as `postconf` would print them.
    fn applied(main: &str, master: &str) -> (String, String) {
        let commands = plan("holdfast", main, master).commands;
        let added = |option: &str| {
            let command = commands.iter().find(|it| it[1] == option);
            command.map(|it| it[2..].join("\n")).unwrap_or_default()
        };
        (format!("{main}\n{}", added("-e")), format!("{master}\n{}", added("-P")))
    }

    #[test]
    fn the_milter_becomes_the_last_of_every_public_list_and_is_listed_once() {
        for (smtpd, others, wanted_smtpd, wanted_others) in [
            ("", "", "$holdfast_milter", "$holdfast_milter"),
            ("inet:a:1", "$smtpd_milters", "inet:a:1, $holdfast_milter", "$smtpd_milters"),
            (
                "$holdfast_milter, a",
                "$smtpd_milters b",
                "a, $holdfast_milter",
                "a b, $holdfast_milter",
            ),
        ] {
            let main = format!("smtpd_milters = {smtpd}\nnon_smtpd_milters = {others}");
            let master =
                "submission/inet/smtpd_milters = dkim\n127.0.0.1:10025/inet/smtpd_milters =";
            assert!(plan("holdfast", &main, master).adds_milter);
            let (main, master) = applied(&main, master);
            assert_eq!(parse(&main)["smtpd_milters"], wanted_smtpd);
            assert_eq!(parse(&main)["non_smtpd_milters"], wanted_others);
            assert_eq!(parse(&master)["submission/inet/smtpd_milters"], "dkim, $holdfast_milter");
            assert_eq!(parse(&master)["127.0.0.1:10025/inet/smtpd_milters"], "");
            let again = plan("holdfast", &main, &master);
            assert!(again.commands.is_empty() && again.obstacle.is_none(), "{again:?}");
        }
    }

    #[test]
    fn only_mail_that_has_yet_to_be_filtered_passes_the_filter_for_incoming_mail() {
        for (master, wanted) in [("", "all:"), ("smtp/inet/content_filter = own:", "own:")] {
            let (_, master) = applied("content_filter = all:", master);
            let filter = |service| parse(&master)[&*format!("{service}/unix/content_filter")];
            assert_eq!([RECEIVED, UNCHECKED, EXPANDED].map(filter), [wanted, wanted, ""]);
        }
    }

    #[test]
    fn a_setting_that_bypasses_milters_is_an_obstacle_unless_its_service_is_local() {
        let obstacle = |main, master| plan("holdfast", main, master).obstacle.is_some();
        assert!(obstacle("smtpd_milter_maps = cidr:/x", ""));
        assert!(obstacle("", "smtp/inet/receive_override_options = no_milters"));
        assert!(!obstacle("", "localhost:10025/inet/receive_override_options = no_milters"));
    }
}
