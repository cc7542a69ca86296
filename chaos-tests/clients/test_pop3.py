"""fetchmail leaves its mail on a Dovecot, which is then replaced by the gateway on the same ports."""

import re
import unittest
from pathlib import Path
from string import Template

from stage import ANN, Stage, listens, needs
from test_servers import DOVECOT

MAILDIR = {"2.3": "mail_location = maildir:~/Maildir\n", "2.4": "mail_driver = maildir\nmail_path = ~/Maildir\n"}
COMMON = "base_dir = $at/run\nstate_dir = $at/state\nlog_path = $at/log\nprotocols = imap pop3\n"
STLS = "service 110 user {user} sslproto tls1.2+"
IMPLICIT_TLS = "service 995 user {user} ssl"


@needs("fetchmail")
@unittest.skipUnless(Path("/usr/lib/dovecot/pop3").exists(), "dovecot-pop3d is not installed")
class Fetchmail(Stage):
    def fetch(self, way: str, keep: str = "keep") -> list[str]:
        """Returns the subjects of what was downloaded."""
        account = f"{way.format(user=ANN)} password secret sslcertck sslcertfile {self.folder}/cert.pem"
        self.write("fetchmailrc", f'poll localhost protocol pop3 uidl {account} {keep} mda "cat >>fetched"\n')
        self.write("fetched", "")
        # Exit code 1 means that there is no new mail.
        self.sh("chmod 600 fetchmailrc; HOME=$PWD fetchmail -v -f fetchmailrc --pidfile pid >>log 2>&1 || test $? = 1")
        return re.findall("^Subject: (.*)", (self.folder / "fetched").read_text(), re.MULTILINE)

    def move_in(self, way: str, source: str) -> None:
        self.front.kill()
        self.front.wait()
        self.write("dovecot-users", f"{ANN}:{{PLAIN}}secret\n")
        version = self.sh("dovecot --version")[:3]
        self.write("dovecot.conf", Template(DOVECOT[version] + MAILDIR[version] + COMMON).substitute(at=self.folder))
        dovecot = self.start("dovecot -F -c $PWD/dovecot.conf")
        self.until(lambda: listens(993) and listens(995))
        self.append("apples", "pears", "plums")
        # With a gap in the UIDs, a mailbox that numbered its messages anew would have other unique IDs.
        with self.login() as imap:
            imap.select()
            imap.store("1", "+FLAGS", "(\\Deleted)")
            imap.expunge()
        self.assertEqual(self.fetch(way), ["pears", "plums"])
        self.sh(f"dagctl mail import {source} --to {ANN} --records records")
        dovecot.terminate()
        dovecot.wait()
        self.until(lambda: not any(map(listens, (110, 143, 993, 995))))
        self.restart_front()

        self.assertEqual(self.fetch(way), [])
        self.assertEqual(self.log().count("2 messages (2 seen)"), 1, self.log()[-3000:])
        self.sh(f"smtp-source -L -S cherries -f z@example.net -t {ANN} 127.0.0.1:24")
        self.fail_over()
        self.assertEqual(self.fetch(way), ["cherries"])
        self.assertEqual(self.fetch(way), [])
        self.assertEqual(self.count(), 3)

        with self.login() as imap:
            imap.append("INBOX", "", "", b"From: z@example.net\nSubject: dots\n\n.\n..\n.last\n")
        self.assertEqual(self.fetch(way, "fetchall no keep"), ["pears", "plums", "cherries", "dots"])
        self.assertTrue((self.folder / "fetched").read_text().endswith("\n\n.\n..\n.last\n"))
        self.assertEqual(self.count(), 0)

    def test_stls_after_an_import_over_imap(self):
        fingerprint = self.sh("openssl x509 -noout -fingerprint -sha256 -in cert.pem").split("=")[1].strip()
        self.write("password", "secret")
        self.move_in(STLS, f"imaps://localhost --fingerprint {fingerprint} --password-file password")

    def test_implicit_tls_after_an_import_of_the_maildir(self):
        self.move_in(IMPLICIT_TLS, "home/Maildir")
