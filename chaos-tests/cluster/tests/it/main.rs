//! Claims about real clusters under faults. `HOLDFAST_BIN` names the folder of the programs.

mod access;
mod access_audit;
mod access_nodes;
mod access_runbooks;
mod access_table;
mod accounts;
mod addresses;
mod advice;
mod backup_admin;
mod backup_agent;
mod backup_format;
mod backup_mail;
mod backup_reads;
mod backup_restore;
mod backup_s3;
mod bad_input;
mod body_files;
mod catch_up;
mod clocks;
mod clones;
mod command_tree;
mod compression;
mod console_browser;
mod console_changes;
mod console_history;
mod console_mailboxes;
mod console_node;
mod console_signals;
mod console_view;
mod console_web;
mod convergence;
mod customers;
mod cut_off;
mod damage;
mod deadlines;
mod directory_logins;
mod disk;
mod drift;
mod enrolment;
mod erasure;
mod everything;
mod failover;
mod fairness;
mod faults;
mod files_lost;
mod foreign_text;
mod front_failover;
mod front_imap;
mod front_lmtp;
mod front_load;
mod front_logins;
mod front_reads;
mod front_releases;
mod front_rfc9051;
mod identity;
mod imap;
mod imap_faults;
mod imap_rules;
mod imap_source;
mod import;
mod indexing;
mod inverse;
mod joins;
mod json_fields;
mod lint;
mod lost_numbers;
mod mail_recovered;
mod mailboxes;
mod members;
mod monitoring;
mod offline_export;
mod operations;
mod outages;
mod overload;
mod paths;
mod plans;
mod probe_mailboxes;
mod probes;
mod probes_recovery;
mod public_server;
mod quotas;
mod reforming;
mod rehearsal;
mod reindex;
mod released;
mod released_names;
mod replay;
mod restore_calls;
mod runbooks;
mod same_commands;
mod scanner;
mod search_faults;
mod search_rule;
mod searched;
mod seeding;
mod seeds_disturbed;
mod sent;
mod sick_nodes;
mod single_node;
mod sites;
mod sites_apart;
mod snapshots;
mod source_trees;
mod sources;
mod status_page;
mod storm;
mod summaries;
mod survive_site;
mod survivor;
mod thin_link;
mod turned_back;
mod two_servers;
mod upgrade;
mod users;
mod wiped;

// The commands by chance and the naive model of the mailbox core's own tests, for `same_commands`.
#[allow(dead_code)]
#[path = "../../../../crates/mailbox/tests/it/commands.rs"]
mod commands;
#[allow(dead_code)]
#[path = "../../../../crates/mailbox/tests/it/model.rs"]
mod model;
#[allow(dead_code)]
#[path = "../../../../crates/mailbox/tests/it/model_bodies.rs"]
mod model_bodies;
#[allow(dead_code)]
#[path = "../../../../crates/mailbox/tests/it/model_more.rs"]
mod model_more;
#[allow(dead_code)]
#[path = "../../../../crates/mailbox/tests/it/model_rights.rs"]
mod model_rights;
#[allow(dead_code)]
#[path = "../../../../crates/mailbox/tests/it/world.rs"]
mod world;
