//! Every IMAP command with every right.

use std::collections::BTreeSet;

use anyhow::ensure;
use cluster::front::{Front, Wire};

use super::team;
use crate::store::sent::restart_with;

const RIGHTS: &str = "lrswipkxtea";
/// Each command with the rights that it needs on the folder `@`. One with `>` runs while that folder is selected, and
/// one with `<` while the user's own INBOX is. The folder has one message, which is flagged as deleted.
const COMMANDS: &[(&str, &str)] = &[
    ("SELECT @", "lr"),
    ("EXAMINE @", "lr"),
    ("STATUS @ (MESSAGES)", "lr"),
    ("MYRIGHTS @", "l"),
    ("GETACL @", "la"),
    ("LISTRIGHTS @ cat", "la"),
    ("SETACL @ cat l", "la"),
    ("DELETEACL @ cat", "la"),
    ("CREATE @/below", "lk"),
    ("DELETE @", "lx"),
    ("RENAME @ @2", "lx"),
    ("APPEND @ {1+}\r\nx", "li"),
    ("APPEND INBOX CATENATE (URL \"/@/;UID=1\")", "lr"),
    ("<COPY 1 @", "li"),
    ("<MOVE 1 @", "li"),
    (">FETCH 1 BODY[]", "lr"),
    (">SEARCH TEXT secret", "lr"),
    (">SORT (DATE) UTF-8 ALL", "lr"),
    (">THREAD REFERENCES UTF-8 ALL", "lr"),
    (">STORE 1 +FLAGS \\Seen", "lrs"),
    (">STORE 1 +FLAGS (\\Flagged word)", "lrw"),
    (">STORE 1 -FLAGS \\Deleted", "lrt"),
    (">EXPUNGE", "lre"),
    (">COPY 1 INBOX", "lr"),
    (">MOVE 1 INBOX", "lrte"),
];
/// These succeed with any rights, and must show and change nothing without them.
const HARMLESS: [&str; 7] = [
    "LIST \"\" @* RETURN (STATUS (MESSAGES))",
    "LSUB \"\" @",
    "SUBSCRIBE @",
    "UNSUBSCRIBE @",
    "GETQUOTAROOT @",
    ">CLOSE",
    ">UNSELECT",
];
/// These name no folder. Another test withdraws a right during IDLE and before NOOP.
const WITHOUT_FOLDER: &str = "AUTHENTICATE CAPABILITY CHECK COMPRESS ENABLE GETQUOTA ID IDLE LOGIN LOGOUT \
                              NAMESPACE NOOP SETQUOTA STARTTLS";

#[test]
fn every_command_is_listed() {
    let parser = include_str!("../../../../../../crates/mail-front/src/imap/parse.rs");
    let arms = parser.split("Ok(match &*verb {").nth(1).and_then(|it| it.split("\n}\n").next());
    let arms = arms.into_iter().flat_map(str::lines).filter(|it| it.starts_with("        \""));
    let verbs = arms.flat_map(|it| it.split(" =>").next()?.split(" if ").next());
    let verbs = verbs.flat_map(|it| it.split('|')).map(|it| it.trim_matches([' ', '"']));
    let listed = COMMANDS.iter().map(|it| it.0).chain(HARMLESS);
    let listed = listed.flat_map(|it| it.trim_start_matches(['<', '>']).split(' ').next());
    assert_eq!(BTreeSet::from_iter(verbs), listed.chain(WITHOUT_FOLDER.split(' ')).collect());
}

struct Walk {
    ann: Wire,
    bob: Wire,
    folders: u32,
}

impl Walk {
    fn start(front: &Front) -> anyhow::Result<Self> {
        let (mut ann, bob) = (front.login("ann")?, front.login("bob")?);
        // A rename needs `k` on the parent too.
        ann.ok("CREATE Team").and(ann.ok("SETACL Team bob lk"))?;
        ann.ok("CREATE Team/Hidden").and(ann.ok("DELETEACL Team/Hidden bob"))?;
        Ok(Self { ann, bob, folders: 0 })
    }

    /// What the owner can see of a folder.
    fn state(&mut self, name: &str) -> anyhow::Result<String> {
        let listed =
            format!("LIST \"\" ({name} {name}/*) RETURN (STATUS (MESSAGES HIGHESTMODSEQ))");
        Ok(self.ann.ok(&listed)? + &self.ann.command(&format!("GETACL {name}"))?.concat())
    }

    /// Runs a command in a new folder with these rights, or in one that is missing. Returns the responses, with `@`
    /// for the folder, and whether the folder has changed.
    fn run(&mut self, command: &str, rights: Option<&str>) -> anyhow::Result<(String, bool)> {
        self.folders += 1;
        let parent = if command.starts_with("RENAME") { "Team" } else { "Team/Hidden" };
        let name = format!("{parent}/f{:04}", self.folders);
        let shared = format!("Shared/ann@example.org/{name}");
        if let Some(rights) = rights {
            self.ann.ok(&format!("CREATE {name}"))?;
            self.ann.ok(&format!("APPEND {name} (\\Deleted) {{6+}}\r\nsecret"))?;
            self.ann.ok(&format!("SETACL {name} bob \"{rights}\""))?;
        }
        let (before, mut said) = (self.state(&name)?, Vec::new());
        if command.starts_with('<') {
            self.bob.ok("APPEND INBOX {1+}\r\nx").and(self.bob.ok("SELECT INBOX"))?;
        } else if command.starts_with('>') {
            said = self.bob.command(&format!("SELECT {shared}"))?;
            said.retain(|it| it.starts_with("NO"));
        }
        if said.is_empty() {
            said =
                self.bob.command(&command.trim_start_matches(['<', '>']).replace('@', &shared))?;
        }
        self.bob.command("UNSELECT")?;
        Ok((said.join("\n").replace(&shared, "@"), self.state(&name)? != before))
    }

    fn all(&mut self) -> anyhow::Result<()> {
        let is_ok = |said: &str| said.lines().last().is_some_and(|it| it.starts_with("OK"));
        for (command, needed) in COMMANDS {
            let (said, _) = self.run(command, Some(needed))?;
            ensure!(is_ok(&said), "{command} with {needed}: {said}");
            let missing = self.run(command, None)?.0;
            for right in RIGHTS.chars() {
                let (said, has_changed) = self.run(command, Some(&RIGHTS.replace(right, "")))?;
                let what = format!("{command} without {right}: {said}");
                ensure!(is_ok(&said) != needed.contains(right), "{what}");
                ensure!(is_ok(&said) || (!has_changed && !said.contains("secret")), "{what}");
                ensure!(right != 'l' || said == missing, "{what} differs from {missing}");
            }
        }
        for command in HARMLESS {
            let missing = self.run(command, None)?.0;
            ensure!(self.run(command, Some(&RIGHTS[1..]))? == (missing, false), "{command}");
            let (said, has_changed) = self.run(command, Some("lrswipkxta"))?;
            ensure!(is_ok(&said) && !has_changed, "{command} without e: {said}");
            ensure!(!self.run(command, Some("l"))?.0.contains("MESSAGES"), "{command}");
        }
        ensure!(!self.run(">FETCH 1 BODY[]", Some("lrwipkxtea"))?.1, "\\Seen was set without s");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_needs_exactly_its_rights() -> anyhow::Result<()> {
    let front = team("single-node", "DB1 DB2", "").await?;
    Walk::start(&front)?.all()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs injected-bugs"]
async fn a_call_without_its_actor_is_found() -> anyhow::Result<()> {
    let mut front = team("single-node", "DB1 DB2", "").await?;
    front.cluster.start_through("n1", ["env", "HOLDFAST_PLANT=NoActor"].map(Into::into).into());
    restart_with(&mut front.cluster, &[]).await?;
    let found = Walk::start(&front)?.all().err().map(|it| it.to_string()).unwrap_or_default();
    ensure!(found.starts_with("SELECT @ without l"), "{found}");
    Ok(())
}
