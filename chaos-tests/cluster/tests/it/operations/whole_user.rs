//! A user comes from Dovecot with rights, a quota and scripts, and goes back.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::Path;

use anyhow::ensure;
use cluster::dovecot::Dovecot;
use cluster::front::{Front, Wire};
use cluster::{ANN, ask, setup};
use testkit::scratch::Scratch;

use crate::store::sent::insist;
use crate::store::snapshots::ended;

const SETTINGS: &str = "protocols = imap pop3 sieve
mail_location = maildir:~/Maildir
mail_plugins = acl quota
pop3_uidl_format = %f
pop3_save_uidl = yes
protocol imap {
  mail_plugins = acl quota imap_acl imap_quota
}
passdb {
  driver = static
  args = password=secret
}
plugin {
  acl = vfile:cache_secs=0
  acl_anyone = allow
  quota = maildir
  quota_rule = *:storage=10M
  sieve = file:~/sieve;active=~/.dovecot.sieve
}
";
const SCRIPT: &str = "require \"fileinto\";\r\nfileinto \"Work.2025\";\r\n";

/// Returns the ports of ManageSieve and POP3 too.
async fn dovecot(folder: &Path) -> anyhow::Result<(Dovecot, [u16; 2])> {
    let free = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr();
    let (imap, ports) = (free()?, [free()?.port(), free()?.port()]);
    let listeners =
        [("managesieve", "sieve", ports[0]), ("pop3", "pop3", ports[1]), ("pop3", "pop3s", 0)];
    let listeners = listeners.map(|(service, name, port)| {
        format!(
            "service {service}-login {{\nchroot =\ninet_listener {name} {{\nport = {port}\n}}\n}}\n"
        )
    });
    fs::create_dir_all(folder.join("home"))?;
    let settings = SETTINGS.to_owned() + &listeners.concat();
    Ok((Dovecot::with_settings(Path::new("dovecot"), folder, imap, &settings).await?, ports))
}

/// Sends a command whose responses the strict parser need not know.
fn ask(dovecot: &Dovecot, commands: &[&str]) -> anyhow::Result<String> {
    let (mut wire, mut said) =
        (Wire::connect(Ipv4Addr::LOCALHOST.into(), dovecot.port)?, String::new());
    for command in [&["LOGIN ann@example.org secret"], commands].concat() {
        wire.send(&format!("t {command}"))?;
        while let line = wire.line()?
            && !line.starts_with("t OK")
        {
            ensure!(!line.starts_with("t "), "{command}: {line} {}", dovecot.log());
            said += &line;
        }
    }
    Ok(said)
}

/// What a POP3 server says about the first message.
fn uidl((host, port, password): (IpAddr, u16, &str)) -> anyhow::Result<String> {
    let mut wire = Wire::connect(host, port)?;
    for command in
        [format!("USER {ANN}"), format!("PASS {password}"), "UIDL 1".into(), "QUIT".into()]
    {
        wire.send(&command)?;
    }
    let said = std::iter::repeat_with(|| wire.line()).take(4).collect::<Result<Vec<_>, _>>()?;
    said.iter()
        .find(|it| it.starts_with("+OK 1 "))
        .cloned()
        .ok_or_else(|| anyhow::anyhow!("{said:?}"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs dovecot"]
async fn a_user_moves_in_whole_and_back_out() -> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("single-node")).await?;
    insist(&cluster, "mailbox create bob@example.org copy@example.org")?;
    let (front, folder) = (
        Front::before(
            cluster,
            "listen.pop3 = 'HOST:1110'\nimap.separator = '.'\nimap.shared_by_local_part = true\nimap.shared_explicit_inbox = false",
        )?,
        tempfile::tempdir()?,
    );
    let (cluster, home) = (&front.cluster, folder.path().join("home").join(ANN));
    fs::create_dir_all(home.join("sieve"))?;
    fs::write(home.join("sieve/rules.sieve"), SCRIPT)?;
    fs::write(home.join("sieve/old.sieve"), "require \"vnd.dovecot.pipe\";")?;
    std::os::unix::fs::symlink("sieve/rules.sieve", home.join(".dovecot.sieve"))?;
    let (old, [sieve, pop3]) = dovecot(folder.path()).await?;
    let mail = "APPEND INBOX (\\Seen Mine) {14+}\r\nSubject: a\r\n\r\n";
    ask(&old, &["CREATE Work.2025", "SUBSCRIBE Work.2025", mail, "SETACL Work.2025 anyone lr"])?;
    ask(&old, &["SETACL Work.2025 bob@example.org l", "SETACL INBOX bob@example.org lrs"])?;
    let password = cluster.folder().join("password");
    fs::write(&password, "secret")?;
    let plain = format!(
        "mail import imap://127.0.0.1:{} --to {ANN} --create --password-file {}",
        old.port,
        password.display()
    );
    let whole = format!("{plain} --whole-user --sieve-port {sieve} --pop3-port {pop3}");
    let expect = |command: &str, code, text: &str| {
        let (found, said) = ended(cluster, command)?;
        ensure!(found == code && said.contains(text), "{command}: {found}: {said}");
        Ok(())
    };
    expect(
        &format!("{whole} --plan"),
        10,
        "together: ann@example.org, anyone of example.org, bob",
    )?;
    expect(&plain, 0, "use --whole-user")?;
    expect(&format!("{whole} --verify"), 3, "the rights of bob@example.org on INBOX")?;
    expect(&format!("{whole} --verify"), 3, "the POP3 IDs of 1 message")?;
    expect(&whole, 0, "it will not run: line 1")?;
    let (theirs, ours) =
        ((Ipv4Addr::LOCALHOST.into(), pop3, "secret"), (front.host, 1110, "secret"));
    let known = uidl(theirs)?;
    ensure!(uidl(ours)? == known, "{known}");
    insist(cluster, "db create DB2")?;
    insist(cluster, &format!("mailbox move {ANN} --to DB2"))?;
    ensure!(uidl(ours)? == known, "{known}");
    expect(&format!("{whole} --verify"), 0, "Verified")?;
    let (mut ann, mut bob) = (front.login("ann")?, front.login("bob")?);
    ann.expect("GETQUOTAROOT INBOX", " 10240)")?;
    bob.expect("MYRIGHTS Shared.ann.Work.2025", "Work.2025\" l\n")?;
    bob.expect("STATUS Shared.ann (MESSAGES)", "(MESSAGES 1)")?;
    ensure!(bob.ok("LIST \"\" *")?.contains("(\\HasChildren) \".\" \"Shared.ann\""));
    Wire::lmtp(front.host)?.deliver("1", ANN, "Subject: b\r\n")?;
    ann.expect("STATUS Work.2025 (MESSAGES)", "(MESSAGES 1)")?;

    // A later run follows the source, and leaves alone what has changed only here.
    ask(&old, &["DELETEACL INBOX bob@example.org"])?;
    ann.ok("DELETEACL Work.2025 anyone")?;
    expect(&whole, 0, "the end of the rights of bob@example.org on INBOX")?;
    ensure!(
        bob.ok("STATUS Shared.ann (MESSAGES)").is_err()
            && !ann.ok("GETACL Work.2025")?.contains("anyone")
    );

    let files = format!("mail import {} --to copy@example.org --whole-user", home.display());
    expect(&files, 0, "the choice of the active script")?;
    expect(&format!("{files} --verify"), 0, "Verified")?;
    ensure!(cluster.dagctl(["sieve", "get", "copy@example.org", "rules"])? == SCRIPT);
    ensure!(ask::json(cluster, "mailbox share copy@example.org")?[0]["folder"] == "Work/2025");

    let back = tempfile::tempdir()?;
    let home = back.path().join("home").join(ANN);
    insist(cluster, &format!("mail export {ANN} {} --all-folders --form dovecot", home.display()))?;
    let (new, [sieve, pop3]) = dovecot(back.path()).await?;
    ensure!(uidl((theirs.0, pop3, theirs.2))? == known, "{known}");
    let commands = ["STATUS Work.2025 (MESSAGES UIDNEXT UIDVALIDITY)", "LSUB \"\" Work*"];
    let numbers = |text: String| text.replace(|it: char| !it.is_ascii_digit(), "");
    for command in commands {
        ensure!(numbers(ask(&new, &[command])?) == numbers(ann.ok(command)?), "{command}");
    }
    let said = ask(&new, &["GETACL Work.2025", "SELECT INBOX", "FETCH 1 (UID FLAGS)"])?;
    ensure!(said.contains("bob@example.org l ") && said.contains("UID 1 FLAGS (\\Seen"), "{said}");
    let again = plain.replace(&old.port.to_string(), &new.port.to_string());
    let again = format!("{again} --whole-user --sieve-port {sieve} --pop3-port {pop3} --verify");
    expect(&again, 0, "Verified")
}
