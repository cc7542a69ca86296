//! Compares plans with what Pigeonhole's `sieve-test` prints, for generated scripts and messages.
//!
//! The generator avoids the differences that `docs/filters.md` lists, and the faults of Pigeonhole 0.5.19.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use fuzzing::Dice;

use super::*;

const WORDS: [&str; 12] = [
    "",
    "a",
    "Lunch",
    "lunch at",
    "bob",
    "example.net",
    "ANN",
    "food",
    "12",
    "007",
    "Grüße",
    "x y",
];
/// Pigeonhole ignores the text between `?` and `*` in a key such as `b?b*`, against RFC 5228 2.7.1.
const WILDCARDS: [&str; 9] = ["*", "?", "*a*", "L*h*", "*@*.net", "?*?", "*\\\\*", "b?b", "*e"];
const PATTERNS: [&str; 8] =
    ["^L", "(a+)(.*)$", "[0-9]{2}", "^(.*)@(.*)$", "[[:upper:]]", "o.?b", "^$", "(x|y) "];
const FIELDS: [&str; 6] = ["Subject", "from", "To", "Cc", "X-Count", "X-Missing"];
const ADDRESSES: [&str; 5] = [
    "bob@example.net",
    "Bob B <Bob+x@EXAMPLE.net>",
    "\"Lunch, at\" <ann+food@example.org>, a@b.example",
    "Team: a@example.net, ann@example.org;",
    "=?utf-8?Q?Gr=C3=BC=C3=9Fe?= <12@example.org> (a)",
];
const BODIES: [&str; 4] = [
    "\r\nLunch at 12?\r\n",
    "Content-Type: text/plain; charset=iso-8859-1\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\nGr=FC=DFe, b=\r\nob\r\n",
    "Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\n\r\nx y\r\n--b\r\nContent-Type: application/pdf\r\n\
     Content-Transfer-Encoding: base64\r\n\r\nZm9vZA==\r\n--b--\r\n",
    "Content-Type: text/html\r\n\r\n<p title=\"food\">ANN</p>\r\n",
];

struct Generator {
    dice: Dice,
    /// After `deleteheader`, Pigeonhole misses the start of the raw body, which RFC 5173 5.1 includes. So a script
    /// has only one of the two.
    deletes_fields: bool,
}

impl Generator {
    fn pick<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[self.dice.below(all.len())]
    }

    fn list(&mut self, all: &[&str]) -> String {
        let items =
            Vec::from_iter((0..=self.dice.below(2)).map(|_| format!("\"{}\"", self.pick(all))));
        format!("[{}]", items.join(","))
    }

    /// The tags of a comparison, and its keys.
    fn comparison(&mut self) -> (String, String) {
        let comparator = self.pick(&["", "", ":comparator \"i;octet\""]);
        let relation = self.pick(&["eq", "ne", "gt", "ge", "lt", "le"]);
        let numeric = ":comparator \"i;ascii-numeric\"";
        match self.dice.below(8) {
            0 => (format!("{comparator} :is"), self.list(&WORDS)),
            1 | 2 => (format!("{comparator} :contains"), self.list(&WORDS)),
            3 | 4 => (format!("{comparator} :matches"), self.list(&WILDCARDS)),
            5 => (format!("{comparator} :regex"), self.list(&PATTERNS)),
            6 => (format!("{numeric} :count \"{relation}\""), self.list(&["0", "1", "2"])),
            _ => (format!("{numeric} :value \"{relation}\""), self.list(&WORDS)),
        }
    }

    fn test(&mut self, depth: usize) -> String {
        let (tags, keys) = self.comparison();
        let part = self.pick(&["", ":all", ":localpart", ":domain", ":user", ":detail"]);
        match self.dice.below(if depth > 2 { 10 } else { 13 }) {
            0 | 1 => format!("header {tags} {} {keys}", self.list(&FIELDS)),
            2 => format!("address {part} {tags} {} {keys}", self.list(&FIELDS[1..4])),
            3 => format!("envelope {part} {tags} {} {keys}", self.list(&["from", "to"])),
            4 => format!("exists {}", self.list(&FIELDS)),
            5 => format!("size {} {}", self.pick(&[":over", ":under"]), 100 + self.dice.below(300)),
            6 => {
                let transform = self.pick(&[
                    "",
                    if self.deletes_fields { "" } else { ":raw" },
                    ":text",
                    ":content \"text\"",
                    ":content \"application/pdf\"",
                ]);
                format!("body {transform} :contains {}", self.list(&WORDS[1..]))
            }
            7 => {
                let part = self
                    .pick(&["year", "day", "hour", "weekday", "julian", "time", "zone", "iso8601"]);
                let zone = self.pick(&[":originalzone", ":zone \"-0930\"", ":zone \"+0000\""]);
                format!("date {zone} {tags} \"date\" \"{part}\" {keys}")
            }
            8 => {
                // The default of Pigeonhole is i;octet in this test, against RFC 5228 2.7.3.
                let casemap =
                    if tags.starts_with(' ') { ":comparator \"i;ascii-casemap\"" } else { "" };
                let sources = self.list(&["${v}", "${1}", "a${v}${0}", ""]);
                format!("string {casemap}{tags} {sources} {keys}")
            }
            9 => format!("hasflag :contains {}", self.list(&["a", "Seen", "b"])),
            10 => format!("not {}", self.test(depth + 1)),
            _ => format!(
                "{}({}, {})",
                self.pick(&["allof", "anyof"]),
                self.test(depth + 1),
                self.test(depth + 1)
            ),
        }
    }

    fn block(&mut self, depth: usize) -> String {
        (0..=self.dice.below(if depth == 0 { 6 } else { 2 }))
            .map(|_| self.command(depth) + "\n")
            .collect()
    }

    fn command(&mut self, depth: usize) -> String {
        let (copy, flags) = (self.pick(&["", ":copy"]), self.list(&["a", "B b", "\\\\Seen", ""]));
        // If one target is named with and without `:copy`, Pigeonhole keeps the message, although the second
        // command cancels the implicit keep (RFC 5228 2.10.2). So each kind has its own targets.
        let kind = if copy.is_empty() { "" } else { "c" };
        match self.dice.below(if depth > 1 { 12 } else { 24 }) {
            0 | 1 => format!("fileinto {copy} \"F{kind}{}\";", self.dice.below(4)),
            2 => format!("fileinto {copy} :flags {flags} \"F{kind}{}\";", self.dice.below(4)),
            3 | 4 => format!(
                "set :encodeurl \"e\" \"${{v}}-${{1}}-${{2}}\"; fileinto {copy} \"V{kind}${{e}}\";"
            ),
            5 => format!("redirect {copy} \"r{kind}{}@example.net\";", self.dice.below(3)),
            6 => self
                .pick(&["keep;", "discard;", "stop;", "keep;", "discard;", "reject \"no\";"])
                .into(),
            7 | 8 => format!("{} {flags};", self.pick(&["addflag", "setflag", "removeflag"])),
            9 => format!(
                "addheader {} \"X-Count\" \"{}\";",
                self.pick(&["", ":last"]),
                self.pick(&WORDS[1..])
            ),
            10 if self.deletes_fields => format!(
                "deleteheader {} \"{}\";",
                self.pick(&["", ":index 1", ":index 1 :last"]),
                self.pick(&FIELDS)
            ),
            10 | 11 => {
                let modifier = self.pick(&["", ":length", ":lowerfirst", ":quotewildcard"]);
                format!("set {modifier} \"v\" \"{}${{1}}\";", self.pick(&WORDS))
            }
            12..20 => format!("if {} {{\n{}}}", self.test(0), self.block(depth + 1)),
            _ => {
                let [first, second, third] = [(); 3].map(|()| self.block(depth + 1));
                format!(
                    "if {} {{\n{first}}} elsif {} {{\n{second}}} else {{\n{third}}}",
                    self.test(0),
                    self.test(0)
                )
            }
        }
    }

    fn message(&mut self) -> String {
        let mut message = format!(
            "Date: {} Mar 2024 23:{}0:05 +0130\r\n",
            1 + self.dice.below(28),
            self.dice.below(6)
        );
        for name in ["From", "To", "Cc", "Subject", "X-Count", "X-Count"] {
            let value = match name {
                "From" | "To" | "Cc" => self.pick(&ADDRESSES).into(),
                _ => format!("{}{}", self.pick(&WORDS), self.pick(&["", "", " a", "\r\n bob"])),
            };
            // Pigeonhole keeps the space of a value that starts on its second line, against RFC 5228 5.7.
            let value = value.trim_start_matches("\r\n");
            message.extend((self.dice.below(6) > 0).then(|| format!("{name}: {value}\r\n")));
        }
        message + self.pick(&BODIES)
    }
}

/// What happens to the message, in an order and a spelling that do not depend on the program.
fn normal(steps: impl IntoIterator<Item = String>) -> BTreeSet<String> {
    let normal = |step: String| {
        let mut words = Vec::from_iter(step.split(' ').map(str::to_owned));
        // Pigeonhole prints only the start of a long folder name, and a flag as often as the script names it.
        words[0].truncate(120);
        let rest = BTreeSet::from_iter(words.drain(1..).map(|it| it.to_ascii_lowercase()));
        words.extend(rest);
        words.join(" ")
    };
    steps.into_iter().filter(|it| it != "discard").map(normal).collect()
}

fn printed_steps(output: &str) -> Vec<String> {
    let mut steps: Vec<String> = Vec::new();
    for line in output.lines().map(str::trim) {
        if let Some(folder) = line.strip_prefix("* store message in folder: ") {
            steps.push(folder.replace("INBOX", "keep"));
        } else if let Some(flags) = line.strip_prefix("+ add IMAP flags:") {
            *steps.last_mut().unwrap() += flags;
        } else if let Some(address) = line.strip_prefix("* redirect message to: ") {
            steps.push(format!("redirect <ann@example.org> {}", address.trim_matches(['<', '>'])));
        } else if let Some(reason) = line.strip_prefix("* reject message with reason: ") {
            steps.push(format!("reject {reason}"));
        }
    }
    steps
}

#[test]
#[ignore = "needs clients"]
fn generated_scripts_decide_as_in_pigeonhole() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o777)).unwrap();
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
    let place = directory.path().display();
    write(
        "config",
        &format!(
            "mail_location = maildir:{place}/mail\nmail_uid = nobody\nmail_gid = nogroup\nssl = no\n\
         postmaster_address = p@example.org\nplugin {{\nsieve_extensions = +editheader\n}}\n"
        ),
    );
    let require = r#"require ["fileinto","envelope","copy","imap4flags","subaddress","variables","relational",
        "comparator-i;ascii-numeric","regex","body","date","reject","editheader","enotify"];"#;
    let cases = if std::env::var_os("HOLDFAST_LONG").is_some() { 10_000 } else { 300 };
    let mut differences = Vec::new();
    for seed in 0..cases {
        let mut generator =
            Generator { dice: Dice::new(seed, "sieve"), deletes_fields: seed % 2 == 0 };
        let (script, message) = (generator.block(0), generator.message());
        let (text, envelope) = (format!("{require}\n{script}"), envelope());
        write("script.sieve", &text);
        write("message", &message);
        let mut command = Command::new("sieve-test");
        command.args(["-C", "-c", "config", "-f", &envelope.sender, "-r", &envelope.recipient]);
        let output =
            command.args(["script.sieve", "message"]).current_dir(&directory).output().unwrap();
        let theirs = match output.status.success() {
            true => printed_steps(&String::from_utf8_lossy(&output.stdout)),
            false => vec!["failed".into(), "keep".into()],
        };
        let (ours, theirs) = (normal(summary(&run(&text, &message, &envelope))), normal(theirs));
        if ours != theirs {
            let errors = String::from_utf8_lossy(&output.stderr);
            differences
                .push(format!("seed {seed}: {ours:?}, but {theirs:?}\n{script}{message}{errors}"));
        }
    }
    differences.sort_by_key(String::len);
    assert!(
        differences.is_empty(),
        "{} differ:\n{}",
        differences.len(),
        differences[..differences.len().min(8)].join("\n")
    );
}
