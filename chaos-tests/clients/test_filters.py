"""Sieve scripts from Roundcube and sieve-connect, and the mail that they send through Postfix."""

import email
import email.policy
import json
import re
import unittest
from email.message import EmailMessage
from pathlib import Path

from mail_host import HostStage, MailHost
from stage import ANN, Stage, needs
from webmail import Webmail

BOB = "bob@example.org"
ZOE = "zoe@example.net"
PASSWORD = "correct horse"
# "Büro" in IMAP's modified UTF-7.
OFFICE = "B&APw-ro"
PLUGIN = Path("/usr/share/roundcube/plugins/managesieve")
SETTINGS = "_task=settings&_action=plugin.managesieve"


class Relay(MailHost):
    """A host whose outgoing mail ends in files. Postfix relays for the gateway on a port of its own."""

    def __init__(self, stage: HostStage, number: int = 1) -> None:
        self.settings = f'outbox.smtp = "198.18.{number}.1:2526"\n{stage.DIRECTORY}'
        super().__init__(stage, number, self.settings)
        self.sh("dagctl postfix apply")
        self.sh(f"postconf -M '2526/inet=2526 inet n - y - - smtpd -o mynetworks={self.outside}'")
        stage.start(f"smtp-sink -u nobody -d {stage.folder}/relayed-{number}- {self.outside}:2525 10")
        self.start_gateway()
        self.start_postfix()


def envelope(message: EmailMessage) -> tuple[str, ...]:
    """The sender and the recipients, as smtp-sink has recorded them."""
    return tuple(re.findall("<(.*?)>", " ".join([message["X-Mail-Args"], *message.get_all("X-Rcpt-Args")])))


class Sending(HostStage):
    def relayed(self, host: Relay, count: int) -> list[EmailMessage]:
        """All mail that has left the hosts, once nothing more is under way. It must be `count` messages."""

        def files() -> list[Path]:
            return sorted(self.folder.glob("relayed-*"), key=lambda it: it.stat().st_mtime_ns)

        self.until(lambda: len(files()) >= count, 300)
        host.drain()
        self.until(lambda: not self.outbox_rows(), 300)
        host.drain()
        messages = [email.message_from_bytes(it.read_bytes(), policy=email.policy.default) for it in files()]
        self.assertEqual(len(messages), count, [(envelope(it), it["Subject"]) for it in messages])
        return messages


@needs("postfix")
@unittest.skipUnless(PLUGIN.exists(), "roundcube-plugins is not installed")
class RoundcubeFilters(Sending, Webmail):
    shape = "two-site-witness"
    survive = "site"

    def set_filters(self, host: Relay, encoding: str) -> None:
        self.add_user(ANN, PASSWORD)
        with host.imap(ANN, PASSWORD) as imap:
            self.assertEqual(imap.create(OFFICE)[0], "OK")
        self.start_roundcube(
            f"""
            $config['plugins'] = ['managesieve'];
            $config['imap_host'] = 'ssl://{host.outside}:993';
            $config['imap_conn_options']['ssl']['peer_name'] = 'localhost';
            $config['managesieve_host'] = 'tls://{host.outside}';
            $config['managesieve_conn_options'] = $config['imap_conn_options'];
            $config['managesieve_mbox_encoding'] = '{encoding}';
            $config['managesieve_vacation'] = 1;
            """
        )
        self.log_in(PASSWORD)
        self.ask(SETTINGS)
        rule = {
            "_header[0]": "subject",
            "_rule_op[0]": "contains",
            "_rule_target[0][]": "invoice",
            "_action_type[0]": "fileinto",
            "_action_mailbox[0]": OFFICE,
        }
        page = self.ask(f"{SETTINGS}-save", _framed=1, _name="Invoices", _enabled=1, _join="allof", **rule)
        self.assertIn("Filter saved successfully", page, self.sh("cat errors.log || true"))
        reply = {
            "vacation_status": "on",
            "vacation_subject": "Außer Haus",
            "vacation_reason": "Zurück im Mai.\r\n.\r\nAnn",
            "vacation_datefrom": "2020-01-01",
        }
        page = self.ask(f"{SETTINGS}-vacation&_remote=1", **reply)
        self.assertIn("data saved successfully", page, self.sh("cat errors.log || true"))
        written = {"UTF-8": "Büro", "UTF7-IMAP": OFFICE}[encoding]
        self.assertIn(f'fileinto "{written}";', self.sh(f"dagctl sieve get {ANN} roundcube"))

    def check_filters(self, host: Relay, sender: str, earlier: list[str]) -> None:
        """`earlier` are the senders of the previous checks."""
        for subject in (f"invoice {sender}", f"other {sender}"):
            self.until(lambda subject=subject: host.send(ANN, subject, sender=sender) == 250, 120)
        senders = [*earlier, sender]
        replies = self.relayed(host, len(senders))
        self.assertEqual([envelope(it) for it in replies], [("", it) for it in senders])
        self.assertEqual([replies[-1][it] for it in ("From", "To", "Subject")], [ANN, sender, "Außer Haus"])
        self.assertEqual(replies[-1].get_content().strip().splitlines(), ["Zurück im Mai.", ".", "Ann"])
        self.assertEqual(host.subjects(ANN, PASSWORD, OFFICE), sorted(f"invoice {it}" for it in senders))
        self.assertEqual(host.subjects(ANN, PASSWORD), sorted(f"other {it}" for it in senders))
        self.assertIn("Invoices", self.ask(SETTINGS))
        self.assertIn("Zurück im Mai.", self.ask(f"{SETTINGS}-vacation"))

    def test_a_filter_and_a_vacation_reply_outlast_the_site(self):
        alpha, beta = Relay(self, 1), Relay(self, 2)
        self.set_filters(beta, "UTF-8")
        self.check_filters(beta, ZOE, [])
        alpha.drain()
        self.lose_site("alpha")
        alpha.power_off()
        self.check_filters(beta, "yves@example.net", [ZOE])
        # The surviving site knows who has had a reply.
        self.assertEqual(beta.send(ANN, "again"), 250)
        self.relayed(beta, 2)

    def test_a_filter_and_a_vacation_reply_are_restored(self):
        host = Relay(self)
        self.set_filters(host, "UTF7-IMAP")
        self.check_filters(host, ZOE, [])
        self.back_up_and_replace_all_nodes()
        self.assertEqual(self.restore(), 1)
        host.configure(host.settings)
        host.start_gateway()
        self.check_filters(host, "yves@example.net", [ZOE])


@needs("postfix")
class Outbox(Sending):
    def host(self, **scripts: str) -> Relay:
        for user, script in scripts.items():
            self.add_user(f"{user}@example.org", PASSWORD)
            self.sh(f"dagctl sieve put {user}@example.org rules - --activate", script)
        return Relay(self)

    def trace(self) -> str:
        return self.sh(f"dagctl mail trace --to {ANN}")

    def test_a_redirect_has_the_mailbox_as_its_sender(self):
        host = self.host(ann='# Away\nredirect "ann@example.net";')
        body = "First.\n.\n..\nLast."
        self.assertEqual(host.send(ANN, "onward", body), 250)
        [message] = self.relayed(host, 1)
        self.assertEqual(envelope(message), (ANN, "ann@example.net"))
        self.assertEqual([message[it] for it in ("From", "To", "Subject", "Return-Path")], [ZOE, ANN, "onward", None])
        self.assertEqual(message.get_content().strip(), body)
        self.assertEqual(host.subjects(ANN, PASSWORD), [])
        self.assertIn('redirected to ann@example.net (script "rules", line 2)', self.trace())

        self.assertEqual(host.send(ANN, "bounce", sender=""), 250)
        self.assertEqual(envelope(self.relayed(host, 2)[-1]), ("", "ann@example.net"))

        self.sh(f"dagctl user disable {ANN}")
        self.assertEqual(host.send(ANN, "disabled"), 250)
        self.relayed(host, 2)
        self.sh(f"dagctl user enable {ANN}")
        self.assertEqual(host.subjects(ANN, PASSWORD), ["bounce", "disabled"])

    def test_users_who_redirect_to_each_other_keep_the_message(self):
        host = self.host(ann=f'redirect "{BOB}";', bob=f'redirect "{ANN}";')
        self.assertEqual(host.send(ANN, "round"), 250)
        self.until(lambda: host.subjects(ANN, PASSWORD))
        self.relayed(host, 0)
        self.assertEqual([host.subjects(it, PASSWORD) for it in (ANN, BOB)], [["round"], []])
        self.assertEqual(re.findall("to=<(.*?)>.* status=(\\w+)", host.log()), [(it, "sent") for it in (ANN, BOB, ANN)])
        self.assertIn("loop", self.trace())

    def test_a_redirect_waits_for_postfix(self):
        host = self.host(ann='redirect "ann@example.net";')
        host.sh("postfix stop")
        self.until(lambda: not host.listens(2526))
        host.sh(f"smtp-source -L -S waiting -f {ZOE} -t {ANN} {host.outside}:24")
        self.until(lambda: 'outgoing_total{result="deferred"}' in host.metrics() and self.outbox_rows() == 1)
        host.start_postfix()
        [message] = self.relayed(host, 1)
        self.assertEqual((envelope(message), message["Subject"]), ((ANN, "ann@example.net"), "waiting"))
        self.assertEqual(host.subjects(ANN, PASSWORD), [])

    def test_a_redirect_that_postfix_refuses_goes_into_the_inbox(self):
        host = self.host(ann='redirect "nobody@example.org";')
        self.assertEqual(host.send(ANN, "refused"), 250)
        self.until(lambda: host.subjects(ANN, PASSWORD))
        self.relayed(host, 0)
        self.assertEqual(host.subjects(ANN, PASSWORD), ["refused"])
        self.assertRegex(self.trace(), "not sent to nobody@example.org.*550")

    def test_a_line_break_in_a_subject_injects_no_field(self):
        host = self.host(
            ann='require "vacation"; vacation :subject "Away\r\nX-Injected: yes\r\n\r\ntext" "Back soon.";',
            bob="""require ["vacation", "variables"];
            if header :matches "Subject" "*" { vacation :subject "Re: ${1}" "Back soon."; }""",
        )
        for user in (ANN, BOB):
            self.assertEqual(host.send(user, "=?utf-8?q?Away=0D=0AX-Injected:_yes=0D=0A=0D=0Atext?="), 250)
        for reply in self.relayed(host, 2):
            self.assertEqual(envelope(reply), ("", ZOE))
            self.assertIsNone(reply["X-Injected"])
            self.assertRegex(reply["Subject"], "Away +X-Injected: yes +text")
            self.assertEqual(reply.get_content().strip(), "Back soon.")

    def test_spam_lists_and_automatic_mail_get_no_reply(self):
        host = self.host(ann='require "vacation"; vacation "Back soon.";')
        fields = ["List-Id: <news.example.net>", "Precedence: bulk", "Auto-Submitted: auto-generated", "X-Spam: Yes"]
        senders = ["", "MAILER-DAEMON@example.net", "news-request@example.net"]
        for number, field in enumerate(fields):
            self.assertEqual(host.send(ANN, "silent", sender=f"s{number}@example.net", fields=f"{field}\n"), 250)
        for sender in senders:
            self.assertEqual(host.send(ANN, "silent", sender=sender), 250)
        host.drain()
        self.assertEqual(host.send(ANN, "personal", fields="Auto-Submitted: no\n"), 250)
        [reply] = self.relayed(host, 1)
        self.assertEqual(envelope(reply), ("", ZOE))
        self.assertRegex(reply["Auto-Submitted"], "^auto-replied")
        self.assertRegex(reply["In-Reply-To"], r"^<\d+@example.net>$")
        self.assertEqual(host.subjects(ANN, PASSWORD), ["personal"] + ["silent"] * 6)
        self.assertEqual(host.subjects(ANN, PASSWORD, "Junk"), ["silent"])

    def test_reject_gives_the_sender_a_bounce_with_the_reason(self):
        host = self.host(ann='require "reject";\nreject "No offers,\r\nplease.";', bob="keep;")
        self.sh(f"dagctl forward set team@example.org {ANN} {BOB}")
        self.assertEqual(host.send("team@example.org", "offer"), 250)
        [bounce] = self.relayed(host, 1)
        self.assertEqual(envelope(bounce), ("", ZOE))
        self.assertRegex(bounce.as_string(), r"Diagnostic-Code: smtp; 550[ -]5\.7\.1\s[^:]*No\s+offers,[^:]*please\.")
        self.assertEqual([host.subjects(it, PASSWORD) for it in (ANN, BOB)], [[], ["offer"]])
        self.assertRegex(self.trace(), r'rejected with "No offers,.*\(script "rules", line 2\)')


@needs("sieve-connect")
class SieveConnect(Stage):
    def sieve(self, arguments: str, password: str = "secret") -> str:
        """Returns the output and the exit code."""
        login = f"--server localhost --port 4190 --nosrv --user {ANN} --passwordfd 0 --tlscafile cert.pem --noclearchan"
        return self.sh(f"sieve-connect {login} {arguments} 2>&1; echo exit $?", f"{password}\n")

    def upload(self, name: str, script: bytes) -> str:
        (self.folder / "up.sieve").write_bytes(script)
        return self.sieve(f"--upload --localsieve up.sieve --remotesieve {name}")

    def test_scripts_are_stored_byte_for_byte_and_run(self):
        script = '# Grüße \t\nrequire ["fileinto", "mailbox"];\n\nfileinto :create "%s";\n'
        forms = {"crlf": script.replace("\n", "\r\n"), "lf": script, "bom": f"\ufeff{script}"}
        for name, form in forms.items():
            text = (form % name).encode()
            self.assertEqual(self.upload(name, text), "exit 0\n")
            self.assertEqual(self.sieve(f"--activate --remotesieve {name}"), "exit 0\n")
            self.assertEqual(self.sieve(f"--download --remotesieve {name} --localsieve {name}.sieve"), "exit 0\n")
            self.assertEqual((self.folder / f"{name}.sieve").read_bytes(), text)
            self.assertEqual(json.loads(self.sh(f"dagctl sieve get {ANN} {name} -o json"))["text"].encode(), text)
            self.sh(f"smtp-source -L -f {ZOE} -t {ANN} 127.0.0.1:24")
        self.assertEqual([self.count(it) for it in (*forms, "INBOX")], [1, 1, 1, 0])

        self.fail_over()
        self.assertCountEqual(self.sieve("--list").splitlines(), ['"bom" ACTIVE', '"crlf"', '"lf"', "exit 0"])
        self.assertRegex(self.sieve("--delete --remotesieve bom"), "(?s)ACTIVE.*exit [1-9]")
        self.assertEqual(self.sieve("--deactivate"), "exit 0\n")
        for name in forms:
            self.assertEqual(self.sieve(f"--delete --remotesieve {name}"), "exit 0\n")
        self.assertEqual(self.sieve("--list"), "exit 0\n")
        self.assertRegex(self.sieve("--list", "wrong"), "(?is)authentication.*exit [1-9]")

    def test_a_syntax_error_is_refused_with_its_line(self):
        self.assertEqual(self.upload("rules", b"keep;\r\n"), "exit 0\n")
        broken = b'require "fileinto";\r\nif true {\r\n  fileinto "a" ];\r\n}\r\n'
        self.assertRegex(self.upload("rules", broken), "(?s)line 3.*exit [1-9]")
        self.assertRegex(self.sieve("--checkscript --localsieve up.sieve"), "(?s)line 3.*exit [1-9]")
        self.assertRegex(self.upload("rules", b'\nrequire "vnd.dovecot.pipe";\n'), "(?s)line 2.*pipe.*exit [1-9]")
        self.assertEqual(json.loads(self.sh(f"dagctl sieve get {ANN} rules -o json"))["text"], "keep;\r\n")
