//! Generated sequences of ACL commands, beside Dovecot.
//!
//! RFC 4314 allows two differences, which the sequences avoid. Dovecot lets `r` work without `l`, and an owner there
//! can give up rights. Rights are added up here (section 2), whereas Dovecot lets the entry of a user override that of
//! `anyone`, so only users get entries. Dovecot shows the owner's entry to the owner alone, so it is not compared.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use anyhow::ensure;
use cluster::dovecot::Dovecot;
use cluster::front::Wire;
use local_cluster::mail::Dice;

use super::team;

const SETTINGS: &str = "mail_location = maildir:~/Maildir
mail_plugins = acl
protocol imap {
  mail_plugins = acl imap_acl
}
passdb {
  driver = static
  args = password=secret
}
namespace inbox {
  inbox = yes
  separator = /
}
namespace {
  type = shared
  separator = /
  prefix = Shared/%%u/
  location = maildir:%%h/Maildir
  list = children
}
plugin {
  acl = vfile:cache_secs=0
  acl_shared_dict = file:FOLDER/home/shared
}
";

/// The result, and each identifier with its rights.
fn answer(wire: &mut Wire, command: &str) -> anyhow::Result<BTreeSet<String>> {
    wire.send(&format!("t {command}"))?;
    let sorted = |rights: &str| String::from_iter(BTreeSet::from_iter(rights.chars()));
    let mut said = BTreeSet::new();
    loop {
        let line = wire.line()?.replace('"', "");
        match &Vec::from_iter(line.split(' '))[..] {
            ["t", result, ..] => return Ok(said.into_iter().chain([result.to_string()]).collect()),
            ["*", "MYRIGHTS", _, rights] => said.extend([sorted(rights)]),
            ["*", "ACL", _, pairs @ ..] => {
                let pairs =
                    pairs.chunks(2).filter(|it| !it[1].is_empty() && !it[0].starts_with("ann@"));
                said.extend(pairs.map(|it| format!("{} {}", it[0], sorted(it[1]))));
            }
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dovecot"]
async fn generated_sequences_agree_with_dovecot() -> anyhow::Result<()> {
    let (front, folder) = (team("single-node", "DB1 DB2", "").await?, tempfile::tempdir()?);
    let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
    std::fs::create_dir(folder.path().join("home"))?;
    let settings = SETTINGS.replace("FOLDER", &folder.path().to_string_lossy());
    let dovecot =
        Dovecot::with_settings(Path::new("dovecot"), folder.path(), address, &settings).await?;
    let both = |user: &str| {
        let mut theirs = Wire::connect(address.ip(), address.port())?;
        answer(&mut theirs, &format!("LOGIN {user}@example.org secret"))?;
        anyhow::Ok([front.login(user)?, theirs])
    };
    let (mut ann, mut dice) = (both("ann")?, Dice::new(cluster::number("HOLDFAST_SEED", 1)));
    let mut log = Vec::new();
    let mut compare = |wires: &mut [Wire; 2], command: String| {
        let [ours, theirs] = wires.each_mut().map(|wire| answer(wire, &command));
        let (ours, theirs) = (ours?, theirs.map_err(|error| error.context(dovecot.log()))?);
        log.push(command);
        ensure!(ours == theirs, "{ours:?} instead of {theirs:?} after {log:#?}");
        Ok(())
    };
    for name in ["A", "B"] {
        compare(&mut ann, format!("CREATE {name}"))?;
    }
    for _ in 0..150 {
        let mut pick = |all: &[&'static str]| all[dice.below(all.len() as u64) as usize];
        let (name, user) = (pick(&["A", "B"]), pick(&["bob", "cat"]));
        let letters = ["r", "s", "w", "i", "p", "k", "x", "t", "e", "a", "c", "d"];
        let rights = String::from_iter([(); 3].map(|()| pick(&letters)));
        let change = match pick(&["l", "l", "+l", "-", "delete"]) {
            "delete" => format!("DELETEACL {name} {user}@example.org"),
            start => format!("SETACL {name} {user}@example.org {start}{rights}"),
        };
        compare(&mut ann, change)?;
        compare(&mut ann, format!("GETACL {name}"))?;
        let (mut reader, shared) = (both(user)?, format!("Shared/ann@example.org/{name}"));
        for command in
            ["MYRIGHTS @", "GETACL @", "STATUS @ (MESSAGES)", "APPEND @ {1+}\r\nx", "EXAMINE @"]
        {
            compare(&mut reader, command.replace('@', &shared))?;
        }
    }
    Ok(())
}
