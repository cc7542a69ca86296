//! The commands that are timed, with their targets.

use super::answer::Expected;

/// The names that `--only` takes.
pub const KEYS: [&str; 17] = [
    "small",
    "noop",
    "status",
    "select",
    "newest",
    "flags",
    "headers",
    "sort",
    "thread",
    "from",
    "subject",
    "word",
    "rare",
    "phrase",
    "sequential",
    "bodies",
    "unseen",
];
/// The STATUS command of a mail client.
pub const STATUS: &str = "STATUS INBOX (MESSAGES UNSEEN UIDNEXT)";
/// Opens the mailbox.
pub const SELECT: &str = "SELECT INBOX";
/// The SORT command of webmail.
pub const SORT: &str = "UID SORT (REVERSE DATE) UTF-8 ALL";

/// What is searched for. The defaults suit the public SpamAssassin corpus.
#[derive(Debug, clap::Args)]
pub struct Terms {
    /// A part of some senders
    #[arg(long, default_value = "garrigues")]
    from: String,
    /// A part of some subjects
    #[arg(long, default_value = "sequences")]
    subject: String,
    /// A word in about one message of a hundred
    #[arg(long, default_value = "patent")]
    word: String,
    /// A word in about one message of a thousand
    #[arg(long, default_value = "cathedral")]
    rare: String,
    /// Several words in a row
    #[arg(long, default_value = "wall street journal")]
    phrase: String,
}

/// Commands that are timed together.
pub struct Row {
    /// One of [`KEYS`].
    pub key: &'static str,
    /// Its name in the table.
    pub name: String,
    /// They run one after the other in a selected INBOX.
    pub commands: Vec<String>,
    /// A warm sample is the mean of this many runs, because a single one is too short to time.
    pub repeats: u32,
    /// What the commands return in total.
    pub expected: Expected,
    /// The required ratio and the aim, beside Dovecot without a full-text index.
    pub target: Option<(f64, f64)>,
    /// The same beside Dovecot with Xapian.
    pub xapian_target: Option<(f64, f64)>,
}

impl Row {
    fn new(key: &'static str, name: &str, commands: &[&str], expected: Expected) -> Self {
        let (name, commands) = (name.into(), commands.iter().map(|it| (*it).to_owned()).collect());
        Self { key, name, commands, repeats: 1, expected, target: None, xapian_target: None }
    }

    fn single(key: &'static str, command: &str, expected: Expected) -> Self {
        Self::new(key, command, &[command], expected)
    }

    fn search(key: &'static str, field: &str, term: &str) -> Self {
        Self::single(key, &format!("UID SEARCH {field} {term:?}"), Expected::Matches)
    }

    fn word(key: &'static str, word: &str) -> Self {
        let row = Self::search(key, "TEXT", word).target(0.02, 0.005);
        Self { xapian_target: Some((2.0, 0.5)), ..row }
    }

    fn target(self, required: f64, aim: f64) -> Self {
        Self { target: Some((required, aim)), ..self }
    }

    fn repeated(self) -> Self {
        Self { repeats: 20, ..self }
    }
}

/// The search for the rare word.
pub fn rare_word(terms: &Terms) -> Row {
    Row::word("rare", &terms.rare)
}

/// All rows for a mailbox with this many messages, whose UIDs begin at 1.
pub fn all(messages: u32, terms: &Terms) -> Vec<Row> {
    let body = |uid: u32| format!("UID FETCH {uid} BODY.PEEK[]");
    let small = ["NOOP", STATUS, SELECT, &body(messages / 2)];
    let newest = format!("FETCH {}:* (ENVELOPE BODYSTRUCTURE)", messages - 49);
    let headers = "UID FETCH 1:* (BODY.PEEK[HEADER.FIELDS (From To Subject Date Message-ID)])";
    let in_sequence = messages.min(1_000);
    let sequential = format!("{in_sequence} messages, one per command");
    let (nothing, order) = (Expected::Responses(0), Expected::Order(messages));
    vec![
        Row::new("small", "NOOP, STATUS, SELECT and one message", &small, Expected::Bodies(1))
            .repeated()
            .target(3.5, 2.0),
        Row::single("noop", "NOOP", nothing).repeated(),
        Row::new("status", "STATUS", &[STATUS], nothing).repeated(),
        Row::new("select", "SELECT", &[SELECT], nothing).repeated(),
        Row::new("newest", "Newest 50 with structure", &[&newest], Expected::Responses(50))
            .repeated()
            .target(2.0, 1.0),
        Row::single("flags", "UID FETCH 1:* (FLAGS)", Expected::Responses(messages))
            .target(1.5, 0.7),
        Row::new("headers", "Five header fields", &[headers], Expected::Fields(messages))
            .target(2.0, 0.8),
        Row::single("sort", SORT, order).target(1.5, 0.5),
        Row::single("thread", "UID THREAD REFERENCES UTF-8 ALL", order).target(1.5, 0.5),
        Row::search("from", "FROM", &terms.from).target(0.3, 0.05),
        Row::search("subject", "SUBJECT", &terms.subject).target(0.3, 0.05),
        Row::word("word", &terms.word),
        rare_word(terms),
        Row::search("phrase", "TEXT", &terms.phrase),
        Row {
            commands: (1..=in_sequence).map(body).collect(),
            ..Row::new("sequential", &sequential, &[], Expected::Bodies(in_sequence))
        },
        Row::single("bodies", "UID FETCH 1:* BODY.PEEK[]", Expected::Bodies(messages))
            .target(0.9, 0.5),
        Row::single("unseen", "UID SEARCH UNSEEN", Expected::Matches).target(0.9, 0.5),
    ]
}
