"""Servers that `dagctl init` and `dagctl join` have set up, each with Postfix and the upkeep service."""

import json
import re
import shlex
import smtplib

from mail_host import HostStage, MailHost
from stage import ANN, documented, needs
from test_spam import GTUBE

PASSWORD = "correct horse"
FAR = "far@example.org"
ZOE = "zoe@example.net"
# With `--root /`, the daemons have their usual paths, and run as root without systemd.
AS_MACHINE = "env MAIL_CONFIG=/etc/postfix dagctl"


class Server(MailHost):
    def __init__(self, stage: "Enrolled", number: int) -> None:
        super().__init__(stage, number, "")
        self.node = f"n{number}"
        self.gateway_address = self.address
        self.sh(
            f"""
            ip route add 198.18.0.0/16 via {self.outside}
            mkdir var/lib/postsrsd && mount --bind var/lib /var/lib
            rm -r /etc/holdfast
            postconf notify_classes=
            openssl rand -base64 24 >/etc/postsrsd.secret
            """
        )

    def configure(self, settings: str) -> None:
        """`init` or `join` writes the gateway's configuration."""

    def connect_postfix(self) -> str:
        said = self.sh(
            """
            chgrp -R holdfast-front /etc/holdfast/front-tls
            chgrp -R postfix /var/spool/postfix/holdfast
            postfix check
            dagctl postfix apply 2>&1
            """
        )
        self.start_postfix()
        self.stage.until(lambda: "holdfast_milter" in self.sh("postconf -n smtpd_milters"))
        return said

    def start_postsrsd(self) -> None:
        self.postsrsd = self.start("/usr/share/postsrsd/postsrsd-systemd-launcher")
        self.stage.until(lambda: self.listens(10002))

    def status(self) -> str:
        return self.sh("dagctl status -o json || true")

    def queue(self) -> list[dict]:
        return [json.loads(line) for line in self.sh("postqueue -j").splitlines()]


class Enrolled(HostStage):
    shape = ""

    def populate(self) -> None:
        self.sh("touch log && echo 1 >/proc/sys/net/ipv4/ip_forward")
        self.certify()
        self.tls.check_hostname = False
        self.first = Server(self, 1)
        certificate = "--mail-cert ../cert.pem --mail-key ../key.pem"
        self.first.sh(f"{AS_MACHINE} init example.org --root / --server n1={self.first.address} {certificate}")
        self.first.sh(f"echo {PASSWORD} | dagctl user add {ANN} --password-stdin")
        self.first.connect_postfix()

    def enrol(self, server: Server) -> None:
        invite = self.first.start(f"dagctl invite {server.node} --server --address {server.address}")
        self.until(lambda: "dagctl join " in self.log())
        server.sh(f"{AS_MACHINE} join --root / " + re.search(r"dagctl join (\S+)", self.log())[1])
        self.assertEqual(invite.wait(240), 0, self.log())

    def start_provider(self, server: Server) -> None:
        self.start(f"smtp-sink -u nobody -d {self.folder}/relayed- {server.outside}:2525 10")

    def relayed(self, count: int) -> list[tuple[str, str]]:
        """Waits for so many messages at the other provider, and takes their recipients and senders."""

        def envelopes() -> list[tuple[str, str]]:
            texts = [file.read_text() for file in self.folder.glob("relayed-*")]
            found = [re.search("X-Mail-Args: <(.*?)>.*\nX-Rcpt-Args: <(.*?)>", it) for it in texts]
            return sorted((it[2], it[1]) for it in found if it)

        self.until(lambda: len(envelopes()) >= count)
        found = envelopes()
        self.assertEqual(len(found), count, found)
        self.last_relayed = self.sh("cat relayed-* && rm relayed-*")
        return found

    def set_up_srs(self) -> None:
        self.first.sh(documented("srs-domain", "postfix.md") + f"dagctl forward set {FAR} {ANN} far@example.com")
        self.first.sh(documented("srs", "postfix.md") + "postfix reload")
        self.first.start_postsrsd()


@needs("postfix")
@needs("postsrsd")
class Srs(Enrolled):
    REWRITTEN = r"^SRS0=.{4}=..=example.net=zoe@srs.example.org$"

    def test_only_mail_that_leaves_with_a_foreign_sender_is_rewritten(self):
        host = self.first
        self.set_up_srs()
        self.start_provider(host)
        script = shlex.quote('require "vacation"; vacation :addresses "far@example.org" "Away.";')
        host.sh(f"echo {script} >away.sieve && dagctl sieve put {ANN} away away.sieve --activate")
        self.assertEqual(host.send(FAR, "forwarded"), 250)
        (_, rewritten), reply = self.relayed(2)
        self.assertRegex(rewritten, self.REWRITTEN)
        self.assertEqual(reply[0], ZOE)
        self.assertIn(f"\nFrom: {ZOE}\nTo: {FAR}\n", self.last_relayed)
        with host.imap(ANN, PASSWORD) as imap:
            imap.select()
            self.assertIn(f"Return-Path: <{ZOE}>".encode(), imap.fetch("1", "BODY[]")[1][0][1])
        host.sh(f"dagctl forward set {FAR} far@example.com")
        for sender, wanted in [(ANN, ANN), ("", ""), ("SRS1=@example.net", "@srs.example.org")]:
            self.assertEqual(host.send(FAR, "other", sender=sender), 250)
            self.assertRegex(self.relayed(1)[0][1], f"{wanted}$" if "SRS" in sender else f"^{wanted}$")

        self.assertEqual(host.send(rewritten, "bounce", sender=""), 250)
        self.assertEqual(self.relayed(1), [(ZOE, "")])
        self.assertEqual(host.send(rewritten.replace("=zoe@", "=eve@"), "forged", sender=""), 550)

        # Its children serve the open connections until Postfix closes them.
        host.kill(host.postsrsd)
        host.sh("postfix reload && sleep 2")
        self.assertEqual([host.send(to, "stopped") for to in (ANN, FAR, rewritten)], [250, 250, 451])
        self.until(lambda: "stopped" in host.subjects(ANN, PASSWORD))
        host.start_postsrsd()
        self.assertRegex(self.relayed(1)[0][1], self.REWRITTEN)

    def test_a_waiting_forward_is_traced_requeued_restored_and_bounced(self):
        host = self.first
        self.set_up_srs()

        def waits() -> bool:
            return [it["sender"][:4] for it in host.queue()] == ["SRS0"]

        def trace(option: str) -> list[dict]:
            return json.loads(host.sh(f"dagctl mail trace -o json --to far@example.com {option}"))

        self.assertEqual(host.send(FAR, "waiting"), 250)
        self.until(lambda: waits() and "DEFERRED" in str(trace("")))
        self.assertIn("DEFERRED", str(trace(f"--from {ZOE}")))
        [entry] = host.queue()
        host.sh("postsuper -r ALL && postkick public pickup W")
        self.until(lambda: waits() and host.queue()[0]["queue_id"] != entry["queue_id"])
        # A queue that has lost a message gets it from the spool, in the same way as in a takeover.
        host.sh(
            """
            sleep 7; upkeep=$(cat /run/holdfast/holdfast-upkeep.pid)
            kill -STOP $upkeep; postsuper -h ALL; sleep 1
            postsuper -d ALL; rm /var/spool/postfix/holdfast/marks/*
            kill -CONT $upkeep
            """
        )
        self.until(waits)
        self.start_provider(host)
        self.assertEqual(self.relayed(1), [("far@example.com", entry["sender"])])
        self.assertEqual(host.subjects(ANN, PASSWORD), ["waiting"])

        host.sh("postconf 'transport_maps=inline:{example.com=error:gone}' && postfix reload")
        host.sh(f"echo Subject: returned | sendmail -f {entry['sender']} far@example.com")
        self.assertEqual(self.relayed(1), [(ZOE, "")])


@needs("postfix")
class Alerts(Enrolled):
    def test_an_address_that_one_server_was_given_gets_alerts_from_all(self):
        self.first.sh(documented("alerts", "postfix.md"))
        second = Server(self, 2)
        self.enrol(second)
        second.connect_postfix()
        self.start_provider(second)
        self.until(lambda: "example.com" in second.sh("cat /etc/holdfast/enrolment/alert-domains || true"))
        listed = second.sh("grep alert_domains /etc/holdfast/front.toml")
        self.assertEqual([it in listed for it in ("example.com", "mx1", "mx2")], [True, False, True], listed)
        self.until(lambda: second.send(ANN, "before") == 250)

        self.first.power_off()
        second.sh(
            """
            printf 'Subject: other\\n\\n' | sendmail zoe@example.net
            printf 'Auto-Submitted: auto-replied (vacation)\\n\\n' | sendmail friend@example.com
            printf 'Auto-Submitted: auto-generated\\n\\n' | sendmail oncall@example.com
            """
        )
        self.until(lambda: list(self.folder.glob("relayed-*")), 180)
        self.assertEqual(second.send(ANN, "during"), 451)
        self.assertEqual([it[0] for it in self.relayed(1)], ["oncall@example.com"])


@needs("postfix")
class NewServer(Enrolled):
    # Rspamd without ClamAV and Redis, with a rule of the operator's, and a quicker start.
    RULES = """
    rm antivirus.conf force_actions.conf redis.conf
    printf 'net\\norg\\n' >suffixes
    echo 'url_tld = "/etc/rspamd/local.d/suffixes";' >>options.inc
    echo 'count = 1;' >worker-normal.inc
    echo 'reject = 150; add_header = 100; greylist = null;' >actions.conf
    echo 'CHEAP { re = "Subject=/cheap/"; score = 200; }' >regexp.conf
    """

    def reply(self, server: Server, subject: str = "ordinary", body: str = "Hello.") -> int:
        try:
            return abs(server.send(ANN, subject, body))
        except smtplib.SMTPDataError as error:
            return error.smtp_code

    @needs("rspamd")
    @needs("postsrsd")
    def test_it_defers_mail_until_it_has_the_filters_and_the_srs_secret(self):
        first = self.first
        first.sh(documented("rspamd", "postfix.md") + self.RULES + documented("milter", "postfix.md"))
        # The new server must not depend on the copied settings to defer mail.
        first.sh("postconf milter_default_action=accept smtpd_data_restrictions=reject_unauth_pipelining")
        self.set_up_srs()
        self.until(lambda: first.sh("grep -ls recipient_canonical /etc/holdfast/enrolment/shared/* || true"))
        second = Server(self, 2)
        second.sh("mount --bind /dev/null /usr/bin/rspamd && install -d -o _rspamd /run/rspamd /var/log/rspamd")
        self.enrol(second)
        self.assertIn("`apt install rspamd`", second.connect_postfix())
        self.until(lambda: "apt install rspamd" in first.status())
        self.assertEqual(self.reply(second), 451)

        second.sh("umount /usr/bin/rspamd")
        self.until(lambda: "milter at inet:127.0.0.1:11332" in first.status())
        self.assertEqual(self.reply(second), 451)
        second.start_postsrsd()
        second.start("rspamd -c /etc/rspamd/rspamd.conf -f", "_rspamd")
        self.until(lambda: self.reply(second) == 250, 180)
        self.assertEqual([self.reply(second, "cheap"), self.reply(second, body=GTUBE)], [554, 554])
        self.assertEqual(second.sh("postconf -h smtpd_data_restrictions"), "reject_unauth_pipelining\n")
        self.until(lambda: not re.search("POSTFIX_DIFFERS|UPKEEP_FAILING", first.status()))

        self.start_provider(second)
        rewritten = first.sh(f"postmap -q {ZOE} tcp:127.0.0.1:10001").strip()
        self.assertEqual([second.send(FAR, "forwarded"), second.send(rewritten, "bounce", sender="")], [250, 250])
        self.assertEqual(self.relayed(2), [("far@example.com", rewritten), (ZOE, "")])
        second.sh("echo another >/etc/postsrsd.secret")
        self.until(lambda: "differs in /etc/postsrsd.secret" in first.status())

    def test_it_defers_mail_while_the_filters_of_a_server_are_unknown(self):
        self.first.sh("kill $(cat /run/holdfast/holdfast-upkeep.pid); sleep 1; rm -rf /etc/holdfast/enrolment/shared")
        second = Server(self, 2)
        self.enrol(second)
        self.assertIn("defers all mail", second.connect_postfix())
        self.until(lambda: "the configuration of n1 is not known" in self.first.status())
        self.assertEqual(self.reply(second), 451)
        self.assertNotIn("defers", second.sh("dagctl postfix apply --own-filters 2>&1"))
        self.until(lambda: self.reply(second) == 250)
