"""Postfix, Rspamd, Redis and ClamAV at two sites, as in docs/postfix.md, while the active site is lost."""

import json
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


class Site(MailHost):
    def __init__(self, stage: HostStage, number: int) -> None:
        super().__init__(stage, number, stage.DIRECTORY)
        self.sh("dagctl postfix apply")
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

        status = json.loads(self.sh("dagctl status --wait-healthy --timeout 120 -o json"))
        lost = [node["name"] for node in status["nodes"] if node["site"] == "alpha"]
        self.assertIn(status["databases"][0]["active"], lost)
        alpha.power_off()
        self.sh(f"dagctl local kill {' '.join(lost)}")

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
