"""Postfix, Rspamd, Redis and ClamAV at two sites, as in docs/postfix.md, while the active site is lost."""

import re

from mail_host import HostStage, MailHost, send
from stage import ANN, documented, needs

PASSWORD = "correct horse"
GTUBE = re.search("--body '(.*)'", documented("sh(?=\nswaks)", "postfix.md"))[1]
# Harmless text, which only the test's own signature recognises.
VIRUS = "This sentence stands in for a virus."
# What the test adds to the manual: a signature, rules that raise the score into the range of Junk and
# into that of greylisting, and a quicker start.
ADDITIONS = f"""
echo 'Holdfast.Test:0:*:{VIRUS.encode().hex()}' >/var/lib/clamav/test.ndb
echo 'CHEAP {{ re = "Subject=/cheap/"; score = 8; }}' >/etc/rspamd/local.d/regexp.conf
echo 'DOUBTFUL {{ re = "Subject=/ordinary 2/"; score = 2.5; }}' >>/etc/rspamd/local.d/regexp.conf
printf 'net\\norg\\n' >/etc/rspamd/suffixes
echo 'url_tld = "/etc/rspamd/suffixes";' >>/etc/rspamd/local.d/options.inc
echo 'count = 1;' >/etc/rspamd/local.d/worker-normal.inc
install -d -o clamav /run/clamav /var/log/clamav
install -d -o redis /run/redis /var/log/redis
install -d -o _rspamd /run/rspamd /var/log/rspamd
"""
# The gateways reach the controllers from another address, so they need the password.
CONTROLLER = """
echo lessons >/etc/holdfast/rspamd-password
cat >/etc/rspamd/local.d/worker-controller.inc <<END
bind_socket = "*:11334";
enable_password = "$(rspamadm pw -q -p lessons)";
END
"""
TEACHING = """
outbox.rspamd = ["198.18.1.1:11334", "198.18.2.1:11334"]
outbox.rspamd_password_file = "/etc/holdfast/rspamd-password"
"""
# Rspamd alone, with a key at its default path. The gateway's address stands in for loopback.
SIGNING = """
cd /etc/rspamd/local.d
rm antivirus.conf force_actions.conf redis.conf
printf 'net\\norg\\n' >/etc/rspamd/suffixes
echo 'url_tld = "/etc/rspamd/suffixes";' >>options.inc
echo 'local_addrs = ["198.18.1.2"];' >>options.inc
echo 'count = 1;' >worker-normal.inc
echo 'reject = null; add_header = 100; greylist = null;' >actions.conf
echo 'CHEAP { re = "Subject=/cheap/"; score = 200; }' >regexp.conf
install -d -o _rspamd /run/rspamd /var/log/rspamd /var/lib/rspamd/dkim
rspamadm dkim_keygen -b 2048 -k /var/lib/rspamd/dkim/example.org.dkim.key
chown _rspamd /var/lib/rspamd/dkim/*
"""


class Site(MailHost):
    def __init__(self, stage: HostStage, number: int, settings: str = "", script: str = "") -> None:
        super().__init__(stage, number, settings + stage.DIRECTORY)
        self.sh(f"{script}\ndagctl postfix apply")
        self.sh(documented("rspamd", "postfix.md"))
        self.sh(documented("milter", "postfix.md"))
        self.sh(ADDITIONS)
        self.start_gateway()
        self.redis = self.start("redis-server /etc/redis/redis.conf --daemonize no", "redis")
        self.start_clamav()
        self.start_rspamd()
        self.start_postfix()

    def start_clamav(self) -> None:
        self.clamav = self.start("clamd --foreground=true", "clamav")
        self.stage.until(lambda: "clamd.ctl" in self.sh("ss -Hlx"))

    def start_rspamd(self) -> None:
        self.rspamd = self.start("rspamd -c /etc/rspamd/rspamd.conf -f", "_rspamd")
        self.stage.until(lambda: "Action" in self.sh("echo | rspamc -h localhost:11333 2>&1 || true"), 180)

    def learned(self) -> tuple[int, ...]:
        """The numbers of messages that the classifier knows as spam and as ham."""
        return tuple(int(it or 0) for it in self.sh("redis-cli hmget RS learns_spam learns_ham").splitlines())


@needs("postfix")
@needs("rspamd")
@needs("clamd")
@needs("redis-server")
class Spam(HostStage):
    shape = "two-site-witness"
    survive = "site"

    def check_filters(self, site: Site, round: str) -> None:
        self.assertEqual(site.send(ANN, "gtube", GTUBE), -554)
        self.assertEqual(site.send(ANN, "virus", VIRUS), -554)
        with site.connect(587) as smtp:
            smtp.login(ANN, PASSWORD)
            self.assertEqual(send(smtp, ANN, "zoe@example.net", "virus", VIRUS), -554)
        self.assertEqual(site.send(ANN, f"cheap {round}"), 250)
        self.assertEqual(site.send(ANN, f"ordinary {round}"), 250)
        self.assertIn('virus found: "Holdfast.Test', site.log())
        site.drain()

    def test_both_sites_filter_through_a_site_failover(self):
        self.add_user(ANN, PASSWORD)
        alpha, beta = Site(self, 1), Site(self, 2)
        self.check_filters(alpha, "1")
        self.check_filters(beta, "2")

        self.lose_site("alpha")
        alpha.power_off()

        def is_accepted(subject: str) -> bool:
            code = beta.send(ANN, subject)
            self.assertIn(code, (250, 451, -451))
            return code == 250

        self.until(lambda: is_accepted("ordinary 3"), 120)
        self.check_filters(beta, "4")

        beta.kill(beta.clamav, "STOP")
        self.assertEqual(beta.send(ANN, "unscanned", VIRUS), -451)
        beta.kill(beta.clamav)
        self.assertEqual(beta.send(ANN, "unscanned", VIRUS), -451)
        beta.start_clamav()
        self.until(lambda: is_accepted("ordinary 5"))
        beta.kill(beta.rspamd, "TERM")
        self.assertEqual(beta.send(ANN, "unscanned", GTUBE), 451)
        beta.start_rspamd()
        beta.kill(beta.redis)
        self.check_filters(beta, "6")

        self.assertEqual(beta.subjects(ANN, PASSWORD), [f"ordinary {round}" for round in "123456"])
        self.assertEqual(beta.subjects(ANN, PASSWORD, "Junk"), [f"cheap {round}" for round in "1246"])
        self.assertNotIn("status=bounced", alpha.log() + beta.log())

    def test_moves_into_and_out_of_junk_teach_both_sites(self):
        self.add_user(ANN, PASSWORD)
        alpha, beta = (Site(self, number, TEACHING, CONTROLLER) for number in (1, 2))
        for subject in ("apples", "pears", "plums", "quinces"):
            # The classifier ignores short messages, and recognises a repetition by its words.
            self.assertEqual(alpha.send(ANN, subject, " ".join(subject + it for it in "abcdefghijklmnopqrst")), 250)
        self.assertEqual(alpha.send(ANN, "cheap"), 250)
        alpha.drain()

        def move(subject: str, source: str, target: str) -> None:
            with alpha.imap(ANN, PASSWORD) as imap:
                imap.select(source)
                [uid] = imap.uid("SEARCH", "SUBJECT", subject)[1][0].split()
                self.assertEqual(imap.uid("MOVE", uid, target)[0], "OK")

        def sent() -> int:
            counts = re.findall(r'outgoing_total{result="learned"} (\d+)', alpha.metrics() + beta.metrics())
            return sum(map(int, counts))

        def expect(spam: int, ham: int, lessons: int) -> None:
            self.until(lambda: sent() >= lessons and not self.outbox_rows(), 150)
            self.assertEqual([alpha.learned(), beta.learned(), sent()], [(spam, ham), (spam, ham), lessons])

        move("apples", "INBOX", "Junk")
        move("pears", "INBOX", "Junk")
        expect(spam=2, ham=0, lessons=2)
        move("apples", "Junk", "INBOX")
        expect(spam=1, ham=1, lessons=3)
        # The last move shows that the first has had its turn.
        move("pears", "Junk", "Trash")
        move("plums", "INBOX", "Junk")
        expect(spam=2, ham=1, lessons=4)
        # A message that is too short to learn from does not stay in the outbox.
        move("cheap", "Junk", "INBOX")
        self.until(lambda: not self.outbox_rows())

        beta.kill(beta.rspamd, "TERM")
        move("quinces", "INBOX", "Junk")
        self.until(lambda: alpha.learned()[0] == 3)
        beta.start_rspamd()
        self.until(lambda: beta.learned() == alpha.learned() and not self.outbox_rows(), 300)
        self.assertEqual(beta.learned()[0], 3)


@needs("postfix")
@needs("rspamd")
class Outgoing(HostStage):
    def host(self) -> MailHost:
        self.add_user(ANN, PASSWORD)
        host = MailHost(self, 1, f'outbox.smtp = "198.18.1.1:25"\n{self.DIRECTORY}')
        host.sh("dagctl postfix apply; postconf mynetworks=198.18.1.2 holdfast_milter=unix:holdfast/milter")
        host.sh(documented("rspamd", "postfix.md") + documented("milter", "postfix.md"))
        host.sh(SIGNING)
        host.start_gateway()
        Site.start_rspamd(host)
        host.start_postfix()
        self.start(f"smtp-sink -u nobody -d {self.folder}/relayed- {host.outside}:2525 10")
        return host

    def test_only_our_own_verdict_keeps_mail_from_being_forwarded(self):
        host = self.host()
        self.sh(f"dagctl forward set far@example.org far@example.net && dagctl forward set near@example.org {ANN}")
        host.sh("sed -i /local_addrs/d /etc/rspamd/local.d/options.inc")
        host.kill(host.rspamd, "TERM")
        Site.start_rspamd(host)
        foreign = "X-Spam: Yes\nX-Spam-Flag: YES\nX-Spamd-Result: default: True [999 / 1]\n"
        for to, subject, fields, code in [
            ("far", "cheap", "", -554),
            ("far", "cheap", "X-Spam: No\n", -554),
            ("near", "cheap", "", 250),
            ("far", "ordinary", foreign, 250),
        ]:
            self.assertEqual(host.send(f"{to}@example.org", subject, fields=fields), code, (to, subject, fields))
        host.drain()
        self.assertEqual(host.subjects(ANN, PASSWORD, "Junk"), ["cheap"])
        relayed = self.sh("cat relayed-*")
        self.assertEqual([relayed.count(it) for it in ("Subject:", "X-Spamd-Result", "[999")], [1, 1, 0], relayed)

    def test_a_redirect_is_not_signed_for_its_from(self):
        host = self.host()
        self.write("away.sieve", 'require "vacation"; vacation "Away."; redirect "far@example.net";')
        self.sh(f"dagctl sieve put {ANN} away away.sieve --activate")
        self.write("forged", f"From: ceo@example.org\nTo: {ANN}\nSubject: forged\n\nPay.\n")
        host.sh(f"smtp-source -L -f zoe@example.net -t {ANN} -F ../forged {host.outside}:24")
        self.until(lambda: len(list(self.folder.glob("relayed-*"))) == 2)
        host.drain()
        messages = [file.read_text() for file in self.folder.glob("relayed-*")]
        signed = {"Auto-Submitted" in it: "DKIM-Signature" in it for it in messages}
        self.assertEqual(signed, {True: True, False: False}, messages)
