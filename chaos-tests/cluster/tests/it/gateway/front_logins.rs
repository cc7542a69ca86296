//! Who gets in through `holdfast-front`, from where, and for how long.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use cluster::front::{Front, IMAP, READING_ROOM, Wire};

const REVOKED: &str = "* BYE the login is no longer valid; log in again";

/// One cluster serves all parts, because forming it takes longer than they do.
#[tokio::test(flavor = "multi_thread")]
async fn logins_start_together_and_end_with_their_password() -> anyhow::Result<()> {
    let front =
        Front::up("proxy_protocol = { from = ['127.0.0.0/8'], listeners = ['reading_room'] }")
            .await?;
    simultaneous_first_logins_and_deliveries_all_succeed(&front)?;
    only_a_listed_balancer_names_its_client(&front)?;
    sessions_end_with_their_password(&front)?;
    check_names_what_keeps_users_out(&front.cluster.bins().join("holdfast-front"))
}

fn simultaneous_first_logins_and_deliveries_all_succeed(front: &Front) -> anyhow::Result<()> {
    let (host, start) = (front.host, std::sync::Barrier::new(8));
    let client = |number: usize| {
        let mut wire = if number < 4 { Wire::connect(host, IMAP) } else { Wire::lmtp(host) };
        start.wait();
        match &mut wire {
            Ok(imap) if number < 4 => imap.ok("LOGIN ann secret").map(drop),
            Ok(lmtp) => lmtp.deliver(&number.to_string(), "ann@example.org", "Subject: first"),
            Err(_) => wire.map(drop),
        }
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..8).map(|number| scope.spawn(move || client(number))).collect();
        clients.into_iter().try_for_each(|it| it.join().expect("it does not panic"))
    })?;
    let mut ann = front.login("ann")?;
    ensure!(ann.command("LIST (SPECIAL-USE) \"\" *")?.len() == 5);
    ann.expect("SELECT INBOX", "* 4 EXISTS")
}

fn only_a_listed_balancer_names_its_client(front: &Front) -> anyhow::Result<()> {
    let users = "ann:{PLAIN}secret::::::allow_nets=192.0.2.0/24,2001:db8::/32\n";
    fs::write(front.cluster.folder().join("users"), users)?;
    let text = &b"PROXY TCP6 2001:db8::7 2001:db8::1 50000 143\r\n"[..];
    let binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\xc0\0\x02\x01\xdc\x04\0\x8f";
    for (header, client) in [(text, "2001:db8::7"), (binary, "192.0.2.7")] {
        Wire::connect_after(front.host, READING_ROOM, header)?.ok("LOGIN ann secret")?;
        ensure!(fs::read_to_string(&front.log)?.contains(&format!("logged in peer={client}")));
        let mut unlisted = Wire::connect_after(front.host, IMAP, header)?;
        ensure!(unlisted.line()?.starts_with("* BYE this address may not send a PROXY header"));
        ensure!(unlisted.line().is_err());
    }
    ensure!(Wire::connect_after(front.host, READING_ROOM, b"t LOGIN ann secret\r\n").is_err());
    Ok(())
}

fn sessions_end_with_their_password(front: &Front) -> anyhow::Result<()> {
    let users = front.cluster.folder().join("users");
    fs::write(&users, "ann:{PLAIN}secret\nbob:{PLAIN}secret\ncat:{PLAIN}secret\n")?;
    let (mut idle, mut quiet, mut reading) =
        (front.login("ann")?, front.login("bob")?, front.login("bob")?);
    idle.ok("SELECT INBOX").and(idle.send("t IDLE")).and(idle.line())?;
    // More than the sockets hold, so that this download is still in progress.
    let large = "0123456789abcd\r\n".repeat(1 << 16);
    reading
        .ok(&format!("APPEND INBOX {{{}+}}\r\n{large}", large.len()))
        .and(reading.ok("SELECT INBOX"))?;
    (0..5).try_for_each(|_| reading.ok("COPY 1:* INBOX").map(drop))?;
    reading.send("t FETCH 1:* BODY.PEEK[]")?;

    let mut cat = Wire::connect(front.host, IMAP)?;
    cat.expect("CAPABILITY", " AUTH=LOGIN")?;
    for (sent, response) in [
        ("t AUTHENTICATE LOGIN", "+ VXNlcm5hbWU6"),
        ("Y2F0", "+ UGFzc3dvcmQ6"),
        ("c2VjcmV0", "t OK"),
    ] {
        ensure!(cat.send(sent).and(cat.line())?.starts_with(response), "{sent}");
    }

    fs::write(&users, "ann:{PLAIN}another\ncat:{PLAIN}secret\n")?;
    ensure!(idle.line()? == REVOKED && quiet.line()? == REVOKED);
    // A write fails once the gateway has closed the connection.
    let is_closed = (0..600).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(100));
        reading.send("").is_err()
    });
    ensure!(is_closed, "the download continues");
    cat.ok("NOOP").map(drop)
}

fn check_names_what_keeps_users_out(program: &Path) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name: &str| folder.path().join(name);
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755))?;
    let is_root = rustix::process::geteuid().is_root();
    let check = |auth: &str, user: &str| {
        let settings = format!("nodes = ['127.0.0.1:1']\nlisten.lmtp = '127.0.0.1:2'\nauth.{auth}");
        fs::write(path("front.toml"), settings)?;
        fs::set_permissions(path("front.toml"), fs::Permissions::from_mode(0o644))?;
        let mut command = Command::new(program);
        command.args(["--check", "--config", "front.toml"]).current_dir(folder.path());
        let output = command.args(is_root.then(|| format!("--user={user}"))).output()?;
        anyhow::Ok((output.status.code(), String::from_utf8(output.stderr)?))
    };
    let file = "passwd_file = 'users'";
    fs::write(path("users"), b"ann:{PLAIN}a\nann:{PLAIN}b\nbob:{PLAIN}c:::J\xf6rg\n")?;
    let (code, said) = check(file, "root")?;
    ensure!(code == Some(2), "{said}");
    ensure!(said.contains("users: line 2: the user already appears in line 1"), "{said}");
    ensure!(said.contains("users: line 3: the line is not valid UTF-8"), "{said}");

    fs::write(path("users"), "ann:{PLAIN}a::::::userdb_quota_rule=*:storage=1G\n")?;
    fs::set_permissions(path("users"), fs::Permissions::from_mode(0o644))?;
    let (code, said) = check(file, "root")?;
    ensure!(
        code == Some(0) && said.contains("userdb_quota_rule") && said.contains("0640"),
        "{said}"
    );

    fs::set_permissions(path("users"), fs::Permissions::from_mode(0o000))?;
    let (code, said) = check(file, "nobody")?;
    ensure!(code == Some(2) && said.contains("users: Permission denied"), "{said}");

    let (code, said) = check("dovecot_socket = 'missing'", "root")?;
    ensure!(code == Some(2) && said.contains("unix_listener"), "{said}");
    Ok(())
}
