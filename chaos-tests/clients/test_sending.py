"""Sending limits and DKIM as in docs/sending.md, with two servers, an outside server and an independent verifier."""

import json
import os
import re
import smtplib
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from mail_host import HostStage, MailHost, send
from stage import ANN, documented, needs

PASSWORD = "correct horse"
FAR = "far@example.net"
CORPUS = Path(os.environ.get("MAIL_CORPUS", Path(__file__).parents[3] / "shared/corpus")) / "mails.tar.xz"
# Prints the subject of each message at the outside server, and the domain and the validity of each signature.
VERIFIER = """
import dkim, email, glob, json, sys
records = {it["name"].encode() + b".": it["record"].encode() for it in json.load(sys.stdin)}
for path in glob.glob("relayed-*"):
    content = open(path, "rb").read()
    message = email.message_from_bytes(content)
    found = []
    for index, _ in enumerate(message.get_all("DKIM-Signature", [])):
        verifier = dkim.DKIM(content)
        is_valid = verifier.verify(index, dnsfunc=lambda name, timeout=5: records.get(name))
        found.append(f"{verifier.selector.decode()} {verifier.domain.decode()} {is_valid}")
    print(json.dumps([str(message["Subject"]), ", ".join(found)]))
"""


@needs("postfix")
class Sending(HostStage):
    def host(self, number: int = 1) -> MailHost:
        host = MailHost(self, number, f'outbox.smtp = "198.18.{number}.1:25"\n{self.DIRECTORY}')
        host.sh(f"dagctl postfix apply; postconf mynetworks={host.outside} smtpd_client_connection_count_limit=0")
        host.sh("postconf smtpd_milters=unix:holdfast/milter non_smtpd_milters=unix:holdfast/milter")
        host.start_gateway()
        host.start_postfix()
        self.start(f"smtp-sink -u nobody -d {self.folder}/relayed-%H%M%S. {host.outside}:2525 100")
        return host

    def populate(self) -> None:
        super().populate()
        self.add_user(ANN, PASSWORD)
        self.sh(documented("dkim", "sending.md"))

    def submit(self, host: MailHost, user: str = ANN) -> smtplib.SMTP:
        smtp = host.connect(587)
        self.addCleanup(smtp.close)
        smtp.login(user, PASSWORD)
        return smtp

    def signatures(self) -> list[tuple[str, str]]:
        self.write("verify.py", VERIFIER)
        lines = self.sh("dagctl domain key list -o json | /usr/bin/python3 verify.py").splitlines()
        return sorted(tuple(json.loads(line)) for line in lines)

    def counted(self) -> int:
        return next(it["sent"] for it in json.loads(self.sh("dagctl mail limits -o json")) if it["subject"] == ANN)

    def test_each_way_out_is_counted_and_signed_as_the_manual_says(self):
        host = self.host()
        self.sh(f"dagctl mail limit {ANN} 100 && dagctl forward set out@example.org {FAR}")
        self.sh("dagctl domain add example.com && dagctl domain key create example.com other")
        self.sh("dagctl domain key activate example.com other")
        self.add_user("app@example.org", PASSWORD)
        self.sh("dagctl user set app@example.org --groups holdfast-any-from")

        def script(text: str, subject: str) -> None:
            self.write("rules.sieve", f'require ["vacation", "enotify"]; {text}')
            self.sh(f"dagctl sieve put {ANN} rules rules.sieve --activate")
            self.assertEqual(host.send(ANN, subject, sender="ceo@example.org" if "redirect" in text else FAR), 250)

        def as_app(author: str, subject: str) -> None:
            self.submit(host, "app@example.org").sendmail("app@example.org", FAR, f"From: {author}\nSubject: {subject}\n")

        def bounce(_: str) -> None:
            host.sh(f"echo | sendmail -f {FAR} nobody@example.org")

        signed = "2027a example.org True"
        ways = [
            ("submission", lambda it: send(self.submit(host), ANN, FAR, it), 1, signed),
            ("application", lambda it: as_app("shop@example.org", it), 0, signed),
            ("another customer", lambda it: as_app("ceo@example.com", it), 0, ""),
            ("sendmail", lambda it: host.sh(f"printf 'From: {ANN}\\nSubject: {it}\\n' | sendmail {FAR}"), 0, ""),
            ("forward", lambda it: host.send("out@example.org", it, sender="ceo@example.org"), 0, ""),
            ("redirect", lambda it: script(f'redirect "{FAR}";', it), 1, ""),
            ("vacation", lambda it: script(f'vacation :subject "{it}" "Away.";', "hello"), 1, signed),
            ("notification", lambda it: script(f'notify :message "{it}" "mailto:{FAR}";', "hello"), 1, signed),
            ("Undelivered Mail Returned to Sender", bounce, 0, ""),
        ]
        for subject, act, count, signature in ways:
            before = self.counted()
            act(subject)
            self.until(lambda: any(self.folder.glob("relayed-*")))
            host.drain()
            self.assertEqual((self.signatures(), self.counted() - before), ([(subject, signature)], count))
            self.sh("rm relayed-*")

    def test_a_key_signs_from_its_activation_on_and_a_short_one_is_rejected(self):
        host = self.host()
        for bits in (1024, 2048):
            self.sh(f"openssl genrsa -traditional -out {bits}.pem {bits}")
            self.sh(f"openssl pkey -in {bits}.pem -pubout | sed 's/^/  /' >public && cat public >>{bits}.pem")
        self.assertIn("2048", self.sh("! dagctl domain key import example.org short 1024.pem 2>&1"))
        smtp = self.submit(host)
        for subject, command in [("1", "import example.org new 2048.pem"), ("2", "activate example.org new")]:
            self.sh(f"dagctl domain key {command} && sleep 1")
            self.assertEqual(send(smtp, ANN, FAR, subject), 250)
        host.drain()
        self.assertEqual(self.signatures(), [("1", "2027a example.org True"), ("2", "new example.org True")])
        self.assertNotIn("PRIVATE", self.sh("dagctl domain key list -o json; dagctl events; cat log data/local/*.log"))

    def test_twenty_connections_to_two_servers_keep_to_the_limit_across_a_failover(self):
        hosts = [self.host(1), self.host(2)]
        self.sh(f"dagctl mail limit {ANN} 100")
        connections = [self.submit(hosts[number % 2]) for number in range(20)]

        def flood(messages: int) -> list[int]:
            with ThreadPoolExecutor(len(connections)) as pool:
                codes = pool.map(lambda smtp: [send(smtp, ANN, FAR, "spam") for _ in range(messages)], connections)
                return [code for some in codes for code in some]

        codes = flood(3)
        copies = json.loads(self.sh("dagctl copies directory -o json"))
        self.sh(f"dagctl db move directory --to {next(it['node'] for it in copies if it['status'] == 'Healthy')}")
        codes += flood(5)
        print(f"accepted {codes.count(250)} of {len(codes)} with a limit of 100")
        self.assertEqual(set(codes), {250, -451})
        self.assertIn(codes.count(250), range(100, 106))
        self.assertRegex(self.sh("dagctl mail limits"), f"{ANN} .* exceeded")
        self.until(lambda: "SENDING_LIMITED" in self.sh("dagctl status || true"))
        self.sh(f"dagctl mail limit {ANN} default")
        self.assertEqual(send(connections[0], ANN, FAR, "again"), 250)

    def test_every_signed_message_of_the_corpus_is_verified_outside(self):
        if not CORPUS.exists():
            self.skipTest("there is no corpus")
        host = self.host()
        self.sh(f"dagctl mail limit {ANN} unlimited")
        with tarfile.open(CORPUS) as archive:
            messages = [archive.extractfile(it).read() for it in archive if it.isfile()]

        def submit_all(some: list[bytes]) -> None:
            smtp = self.submit(host)
            for content in some:
                header, _, body = content.partition(b"\n\n")
                header = re.sub(rb"(?im)^(From |(From|Sender|DKIM-Signature):).*\n?([ \t].*\n?)*", b"", header)
                content = b"From: " + ANN.encode() + b"\n" + header.rstrip(b"\n") + b"\n\n" + body
                smtp.sendmail(ANN, FAR, re.sub(rb"\r?\n", b"\r\n", content))

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(submit_all, [messages[start::4] for start in range(4)]))
        host.drain()
        found = self.signatures()
        signed = [it for it in found if it[1]]
        print(f"{len(signed)} of {len(found)} messages left signed")
        self.assertEqual([it for it in signed if it[1] != "2027a example.org True"], [])
        self.assertEqual(len(found), len(messages))
        self.assertGreater(len(signed), 0.98 * len(found))
