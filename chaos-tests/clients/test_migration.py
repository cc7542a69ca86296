"""Follows the runbook for a migration from Dovecot, and the recipe for journaling."""

import imaplib
import json
import re
import smtplib
import threading
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from string import Template

import test_servers
from mail_host import HostStage, send
from stage import ANN, documented, listens, needs
from test_filters import BOB, PASSWORD, ZOE, Relay, Sending
from webmail import Webmail

CAT = "cat@example.org"
USERS = (ANN, BOB, CAT)
RUNBOOK = "runbooks/dovecot-migrated.md"
FOLDER = "Work.2025"
SHARED = f"Shared.ann.{FOLDER}"
SCRIPT = f'require "fileinto"; if header :contains "subject" "invoice" {{ fileinto "{FOLDER}"; }}\n'
# The gateway has the standard ports.
DOVECOT = """
base_dir = $at/run
state_dir = $at/state
log_path = $at/log
protocols = imap pop3 lmtp sieve
ssl_cert = <$at/cert.pem
ssl_key = <$at/key.pem
ssl_client_ca_file = $at/cert.pem
ssl_ca = <$at/cert.pem
ssl_require_crl = no
mail_location = maildir:~/Maildir
mail_plugins = acl quota
passdb {\n driver = passwd-file\n args = $at/dovecot-users\n}
userdb {\n driver = static\n args = uid=nobody gid=nogroup home=$at/vmail/%u allow_all_users=yes\n}
namespace inbox {\n inbox = yes\n separator = .\n}
namespace shared {
 type = shared
 separator = .
 prefix = Shared.%%n.
 location = maildir:$at/vmail/%%n@%d/Maildir
 subscriptions = no
 list = children
}
protocol imap {\n mail_plugins = acl quota imap_acl imap_quota\n}
protocol lmtp {\n mail_plugins = acl quota sieve\n}
plugin {
 acl = vfile
 acl_shared_dict = file:$at/vmail/shares
 quota = maildir
 quota_rule = *:storage=1G
 sieve = file:~/sieve;active=~/.dovecot.sieve
}
service imap-login {\n inet_listener imap {\n port = 0\n }\n inet_listener imaps {\n port = 1993\n }\n}
service pop3-login {\n inet_listener pop3 {\n port = 0\n }\n inet_listener pop3s {\n port = 1995\n }\n}
service managesieve-login {\n inet_listener sieve {\n port = 14190\n }\n}
service lmtp {\n inet_listener lmtp {\n port = 1024\n }\n}
"""
MBSYNC = """
IMAPStore there
Host localhost
Port {port}
SSLType IMAPS
User {user}
Pass "{password}"
AuthMechs LOGIN
CertificateFile cert.pem

MaildirStore here
Path ./mbsync/{user}/
Inbox ./mbsync/{user}/INBOX
SubFolders Verbatim

Channel all
Far :there:
Near :here:
Patterns *
Create Near
Expunge Both
SyncState *
"""


def subjects(text: str) -> list[str]:
    return re.findall(r"^Subject: (.*?)\r?$", text, re.MULTILINE)


@needs("postfix")
@needs("mbsync")
@needs("fetchmail")
@unittest.skipUnless(Path("/usr/lib/dovecot/managesieve").exists(), "dovecot-managesieved is not installed")
@unittest.skipUnless(Path("/usr/lib/dovecot/pop3").exists(), "dovecot-pop3d is not installed")
class Migration(HostStage, Webmail):
    shape = "two-site-witness"
    survive = "site"
    servers = 4
    imaps, pop3s = 1993, 1995

    def prepare(self) -> None:
        if not self.sh("dovecot --version").startswith("2.3"):
            self.skipTest("the runbook's examples are for Dovecot 2.3")
        self.sent: dict[str, list[str]] = {user: [] for user in USERS}
        self.files: dict[str, set[str]] = {user: set() for user in USERS}
        self.logins = dict.fromkeys(USERS, "")
        self.transports = dict.fromkeys(USERS, "")
        for user in USERS:
            self.add_user(user, PASSWORD)
        self.write("masters", documented("masters"))
        self.front = None
        self.restart_front("directory = true", more='imap.separator = "."\nimap.shared_by_local_part = true')

        self.write("master-users", "admin:{PLAIN}master\n")
        self.write("admin.txt", "master")
        self.set_logins("")
        self.sh("install -d -o nobody vmail")
        master = documented("dovecot-master", RUNBOOK).replace("/etc/dovecot", str(self.folder))
        self.write("dovecot.conf", master + Template(DOVECOT).substitute(at=self.folder))
        self.dovecot = self.start("dovecot -F -c $PWD/dovecot.conf")
        self.until(lambda: listens(1993) and listens(1024))
        self.doveadm = f"doveadm -c {self.folder}/dovecot.conf"
        self.sh("touch moved && postmap hash:moved")
        test_servers.Servers.postfix(self, 1024, f"transport_maps = hash:{self.folder}/moved\n")

    def set_logins(self, fields: str, *users: str) -> None:
        self.logins.update(dict.fromkeys(users, fields.strip()))
        lines = (f"{user}:{{PLAIN}}{PASSWORD}::::::{more}\n" for user, more in self.logins.items())
        self.write("next-users", "".join(lines))
        # Dovecot looks at the file once a second.
        self.sh("mv next-users dovecot-users && sleep 1.1")

    def set_transports(self, line: str, *users: str) -> None:
        self.transports.update({user: line.replace(ANN, user) for user in users})
        self.write("moved", "".join(self.transports.values()))
        self.sh("postmap hash:moved && postfix -c $PWD/postfix reload && postqueue -c $PWD/postfix -f")

    def queue(self) -> list[dict]:
        return [json.loads(line) for line in self.sh("postqueue -c $PWD/postfix -j").splitlines()]

    def pause(self, kick: str, *users: str) -> None:
        self.set_transports(documented("transport-paused", RUNBOOK), *users)
        for user in users:
            self.until(lambda user=user: re.search(f"to=<{user}>.*status=deferred", self.log()[self.mark :]), 20)
        self.until(lambda: not [it for it in self.queue() if it["queue_name"] == "active" and self.is_for(it, users)])
        sessions = [self.imap(user) for user in users]
        self.set_logins(documented("login-paused", RUNBOOK), *users)
        for user, session in zip(users, sessions):
            self.sh(f"{self.doveadm} {kick} {user}")
            self.assertRaises((imaplib.IMAP4.abort, OSError), lambda it=session: [it.noop() for _ in range(10_000)])
            self.assertRaisesRegex(imaplib.IMAP4.error, "UNAVAILABLE", self.imap, user)

    def is_for(self, message: dict, users: tuple[str, ...]) -> bool:
        return any(it["address"] in users for it in message["recipients"])

    def import_users(self, *users: str, more: str = "") -> str:
        self.write("batch.csv", "".join(f"{user}\n" for user in users))
        fingerprint = self.sh("openssl x509 -noout -fingerprint -sha256 -in cert.pem").split("=")[1].strip()
        return self.sh(
            f"dagctl mail import imaps://localhost:1993 --fingerprint {fingerprint} --accounts batch.csv --master admin"
            f" --password-file admin.txt --whole-user --sieve-port 14190 --pop3-port 1995 --records records 2>&1 {more}"
        )

    def move_in(self, *users: str) -> None:
        self.pause("kick", *users)
        self.import_users(*users)
        self.set_logins(documented("login-moved", RUNBOOK), *users)
        self.set_transports(documented("transport-moved", RUNBOOK), *users)

    def move_back(self, user: str) -> None:
        self.pause("proxy kick", user)
        script = documented("move-back", RUNBOOK).replace(ANN, user).replace("/var/vmail", f"{self.folder}/vmail")
        self.sh("set -e\n" + script.replace("vmail:", "nobody:").replace("doveadm", self.doveadm))
        self.set_logins("", user)
        self.set_transports("", user)

    def deliver(self, user: str, kind: str) -> str:
        subject = f"{kind} {len(self.sent[user])}"
        with smtplib.SMTP("127.0.0.1", 25, "client.example.net", 60) as smtp:
            self.assertEqual(send(smtp, ZOE, user, subject), 250)
        self.sent[user].append(subject)
        return subject

    @contextmanager
    def traffic(self) -> Iterator[None]:
        """Mail arrives for all users before, during and after the block, and is delivered at its end."""
        stop, errors = threading.Event(), []

        def one_round() -> None:
            for user in USERS:
                self.deliver(user, "letter")
            self.deliver(ANN, "invoice")

        def run() -> None:
            try:
                while not stop.wait(0.5):
                    one_round()
            except Exception as error:
                errors.append(error)

        self.mark = len(self.log())
        one_round()
        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
        self.assertEqual(errors, [])
        one_round()
        self.until(lambda: not self.queue())

    def imap(self, user: str) -> imaplib.IMAP4:
        imap = imaplib.IMAP4_SSL("localhost", self.imaps, ssl_context=self.tls, timeout=120)
        self.addCleanup(imap.sock.close)
        imap.login(user, PASSWORD)
        return imap

    def read(self, user: str, folder: str) -> list[str]:
        with self.imap(user) as imap:
            self.assertEqual(imap.select(folder, readonly=True)[0], "OK", imap.list())
            fields = imap.fetch("1:*", "BODY.PEEK[HEADER.FIELDS (Subject)]")[1][::2]
        return sorted(subjects("".join(field.decode() for _, field in fields)))

    def invoices(self) -> list[str]:
        return sorted(it for it in self.sent[ANN] if "invoice" in it)

    def check_clients(self, *users: str) -> None:
        """Each client has each message once, and has kept the files that it had."""
        for user in users:
            self.write("mbsyncrc", MBSYNC.format(user=user, password=PASSWORD, port=self.imaps))
            said = self.sh(f"mkdir -p mbsync/{user} && mbsync -c mbsyncrc all 2>&1")
            self.assertNotRegex(said, "(?i)UIDVALIDITY of|UIDVALIDITY changed|error")
            files = list(self.folder.glob(f"mbsync/{user}/**/*,U=*"))
            expected = self.sent[user] + (self.invoices() if user == BOB else [])
            self.assertCountEqual([subjects(it.read_text())[0] for it in files], expected, user)
            names = {it.name.split(":")[0] for it in files}
            self.assertLessEqual(self.files[user], names)
            self.files[user] = names
            with self.imap(user) as imap:
                imap.select(readonly=True)
                flagged = len(imap.search(None, "FLAGGED")[1][0].split())
            self.assertEqual(sum("F" in it.name.split(":2,")[1] for it in files), flagged)

            account = f'service {self.pop3s} user {user} password "{PASSWORD}" ssl sslcertfile {self.folder}/cert.pem'
            self.write("fetchmailrc", f'poll localhost protocol pop3 uidl {account} keep mda "cat >>fetched-{user}"\n')
            # Exit code 1 means that there is no new mail.
            options = f"-f fetchmailrc --pidfile pid --idfile ids-{user}"
            self.sh(f"chmod 600 fetchmailrc; HOME=$PWD fetchmail {options} || test $? = 1")
            letters = [it for it in self.sent[user] if "letter" in it]
            self.assertCountEqual(subjects((self.folder / f"fetched-{user}").read_text()), letters, user)

    def flag(self, user: str, number: int) -> tuple[int, int]:
        """Changes a flag from another device. Returns the message, and the MODSEQ that a client knew before."""
        with self.imap(user) as imap:
            known = int(re.findall(rb"HIGHESTMODSEQ (\d+)", imap.status("INBOX", "(HIGHESTMODSEQ)")[1][0])[0])
            imap.select()
            self.assertEqual(imap.store(str(number), "+FLAGS", "(\\Flagged)")[0], "OK")
        return number, known

    def check_change(self, user: str, number: int, known: int) -> None:
        with self.imap(user) as imap:
            imap.select()
            changed = imap.fetch("1:*", f"(FLAGS) (CHANGEDSINCE {known})")[1]
        self.assertTrue([it for it in changed if it and re.match(rb"%d \(.*Flagged" % number, it)], changed)

    def test_users_move_in_and_one_moves_back(self):
        self.prepare()
        with self.imap(ANN) as imap:
            # With a gap in the UIDs, a store that numbered the messages again would be noticed.
            imap.append("INBOX", "(\\Deleted)", None, b"Subject: gap\n\n")
            imap.select()
            imap.expunge()
            for response in imap.create(FOLDER), imap.subscribe(FOLDER), imap.setacl(FOLDER, BOB, "lr"):
                self.assertEqual(response[0], "OK")
        for user in ANN, CAT:
            self.sh(f"{self.doveadm} sieve put -u {user} -a rules", SCRIPT)
        self.sh(f"{self.doveadm} mailbox create -u {CAT} -s {FOLDER}")
        with self.traffic():
            plan = self.import_users(*USERS, more="--plan || test $? = 10")
            self.assertIn(f"move them together: {ANN}, {BOB}\n", plan)
        self.import_users(*USERS)
        self.import_users(*USERS, more="--verify")
        self.check_clients(*USERS)
        self.assertEqual(self.read(BOB, SHARED), self.invoices())

        change = self.flag(ANN, 1)
        with self.traffic():
            self.move_in(ANN, BOB)
        self.check_change(ANN, *change)
        self.check_clients(*USERS)
        self.assertEqual(self.read(BOB, SHARED), self.invoices())
        with self.imap(ANN) as imap:
            self.assertIn(FOLDER, str(imap.lsub()))
            self.assertRegex(str(imap.getquotaroot("INBOX")), r"STORAGE \d+ 1048576")
        self.assertIn('master="dovecot"', self.log())

        with self.traffic():
            self.move_in(CAT)
        self.check_clients(*USERS)
        self.assertIn(self.sent[CAT][-1], self.sh(f"dagctl mail list {CAT} -o json"))
        change = self.flag(CAT, 2)
        with self.traffic():
            self.move_back(CAT)
        self.check_change(CAT, *change)
        invoice = self.deliver(CAT, "invoice")
        self.until(lambda: not self.queue())
        self.assertEqual(self.read(CAT, FOLDER), [invoice])
        self.assertNotIn(invoice, self.sh(f"dagctl mail list {CAT} --folder Work/2025 -o json"))
        self.check_clients(*USERS)

        self.dovecot.terminate()
        self.dovecot.wait()
        self.imaps, self.pop3s = 993, 995
        self.lose_site("alpha")
        invoice = self.deliver(ANN, "invoice")
        self.until(lambda: not self.queue(), 180)
        self.assertEqual(self.read(BOB, SHARED), self.invoices())
        with self.imap(BOB) as imap:
            self.assertEqual(imap.append(SHARED, None, None, b"Subject: denied\n\n")[0], "NO")
        with self.imap(CAT) as imap:
            self.assertEqual(imap.select(SHARED)[0], "NO")
        self.check_clients(ANN, BOB)
        self.assertNotIn("status=bounced", self.log())

        self.start_roundcube()
        self.ask("")
        self.ask("_task=login", _action="login", _user=BOB, _pass=PASSWORD)
        self.assertIn(invoice, self.ask(f"_task=mail&_action=list&_remote=1&_mbox={SHARED}"))


@needs("postfix")
class Journaling(Sending):
    def test_journaling_keeps_incoming_and_outgoing_mail(self):
        journal = "journal@example.org"
        for user in ANN, BOB:
            self.add_user(user, PASSWORD)
        host = Relay(self)
        for command in documented("journaling", "mailboxes.md").splitlines():
            (self if command.startswith("dagctl") else host).sh(command)
        self.assertEqual(host.send(ANN, "incoming"), 250)
        with host.connect(587) as smtp:
            smtp.login(ANN, PASSWORD)
            self.assertEqual([send(smtp, ANN, ZOE, "outgoing"), send(smtp, ANN, BOB, "internal")], [250, 250])
        self.relayed(host, 1)

        self.sh(f"dagctl user set {BOB} --groups audit")
        self.sh(f"dagctl mailbox share {journal} --with '$audit' --rights write")
        shared = f"Shared/{journal}/INBOX"
        self.assertEqual(host.subjects(BOB, PASSWORD, shared), ["incoming", "internal", "outgoing"])
        with host.imap(ANN, PASSWORD) as imap:
            self.assertEqual(imap.select(shared)[0], "NO")
        with host.imap(BOB, PASSWORD) as imap:
            imap.select(shared)
            imap.store("1:*", "+FLAGS", "(\\Deleted)")
            imap.expunge()
        self.assertEqual(host.subjects(BOB, PASSWORD, shared), [])
        self.sh(f"dagctl mail recover {journal} --since 1d")
        self.assertEqual(host.subjects(BOB, PASSWORD, shared), ["incoming", "internal", "outgoing"])
