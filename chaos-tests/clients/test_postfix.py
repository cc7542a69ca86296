"""Debian's chrooted Postfix without Dovecot, as in docs/postfix.md. HOLDFAST_FAILOVERS makes it longer."""

import collections
import json
import os
import socket
import threading
import time

from mail_host import HostStage, MailHost, send
from stage import ANN, documented, needs

FAILOVERS = int(os.environ.get("HOLDFAST_FAILOVERS", 3))
BOB = "bob@example.org"
PASSWORD = "correct horse"


@needs("postfix")
class Postfix(HostStage):
    def host(self, settings: str = HostStage.DIRECTORY) -> MailHost:
        host = MailHost(self, 1, settings)
        # The upkeep service adds the milter on a real server.
        host.sh("dagctl postfix apply; postconf smtpd_milters=unix:holdfast/milter milter_default_action=tempfail")
        host.start_gateway()
        host.start_postfix()
        return host

    def test_apply_writes_the_documented_settings_and_keeps_foreign_ones(self):
        host = MailHost(self, 1, self.DIRECTORY)
        host.start_gateway()
        self.assertIn("run `dagctl postfix apply`", self.log())
        host.sh("postconf -X mydestination")
        host.sh("postconf virtual_alias_maps=hash:/etc/virtual; postconf -M 'smtps/inet=smtps inet n - y - - smtpd'")
        state = "postconf -n; postconf -M"
        before = host.sh(state)
        refusal = host.sh("dagctl postfix apply 2>&1 || echo exit $?")
        self.assertRegex(refusal, "(?s)hash:/etc/virtual.*smtps.*--replace.*exit 4")
        self.assertEqual(host.sh(state), before)
        self.assertIn("Replaced virtual_alias_maps", host.sh("dagctl postfix apply --replace"))
        after = host.sh(state)
        self.assertNotIn("smtps", after)
        self.assertNotIn("Replaced", host.sh("dagctl postfix apply"))
        host.sh("systemctl() { :; }\n" + documented("postfix", "postfix.md"))
        self.assertEqual(host.sh(state), after)
        self.assertIn("hash:/etc/virtual", host.sh("cat /etc/postfix/main.cf.before-holdfast"))

    def test_apply_weakens_nothing_and_keeps_what_was_merged(self):
        host = MailHost(self, 1, self.DIRECTORY)
        host.sh("postconf mydestination=lists.example.org smtpd_tls_security_level=encrypt")
        for own in ("smtpd_tls_chain_files=/etc/ssl/own.pem", "smtpd_tls_cert_file=/etc/ssl/own.pem"):
            refusal = host.sh(f"postconf {own}; dagctl postfix apply 2>&1 || echo exit $?")
            self.assertRegex(refusal, "(?s)own.pem.*exit 4")
            host.sh("dagctl postfix apply --replace")
            self.assertNotIn("own.pem", host.sh("postconf -n"))
        self.assertRegex(host.sh("postconf -h mydestination smtpd_tls_security_level"), ", lists.example.org\nencrypt\n")
        host.sh(
            """
            postconf "smtpd_recipient_restrictions=reject_unknown_sender_domain, $(postconf -h smtpd_recipient_restrictions)"
            postconf -P submission/inet/content_filter=smtp:127.0.0.1:10024
            """
        )
        state = "postconf -n; postconf -M"
        merged = host.sh(state)
        host.sh("postconf virtual_transport=lmtp:inet:127.0.0.1:24; dagctl postfix apply")
        self.assertEqual(host.sh(state), merged)

    def test_apply_checks_the_gateway_first_and_verifies_it_afterwards(self):
        host = MailHost(self, 1, self.DIRECTORY)
        apply = "dagctl postfix apply 2>&1 || echo exit $?"
        before = host.sh("chmod 600 /etc/holdfast/front-tls/mail.key; postconf -n")
        self.assertRegex(host.sh(apply), "(?s)Nothing was changed.*mail.key.*exit 1")
        self.assertEqual(host.sh("chmod 640 /etc/holdfast/front-tls/mail.key; postconf -n"), before)
        # This systemctl reports success, and starts nothing.
        host.sh("mkdir -p /run/systemd/system /run/idle && ln -s /bin/true /run/idle/systemctl")
        apply = f"PATH=/run/idle:$PATH {apply}"
        self.assertRegex(host.sh(apply), "(?s)cannot reach the gateway.*exit 1")
        host.start_gateway()
        self.assertRegex(host.sh(apply), "(?s)has not started.*exit 1")
        host.start_postfix()
        self.assertRegex(host.sh(apply), "^Postfix now receives mail.*\nWarning: .*holdfast-upkeep.*\n$")
        host.sh("postconf smtpd_timeout=banana && postfix reload")
        self.assertRegex(host.sh(apply), "(?s)does not respond.*exit 1")

    def test_no_setting_for_probes_stops_deliveries_and_a_login_names_its_mailbox(self):
        self.add_user(ANN, PASSWORD)
        host = self.host()
        settings = "/etc/holdfast/front.toml"
        host.sh(f"sed -i 's/lmtp.senders = .*/lmtp.senders = [\"192.0.2.9\"]/; s/:24\"/:2424\"/' {settings}")
        host.start_gateway()
        self.assertEqual(host.send(ANN, "local"), 250)
        host.drain()
        password = json.loads(self.sh(f"dagctl user app-password add {ANN} phone -o json"))["password"]
        self.assertEqual(host.subjects(ANN, password), ["local"])
        self.assertRegex(self.log(), 'logged in peer=\\S+ mailbox_id=[0-9a-f]{32} app_password="phone"')

    def test_recipients_forwards_senders_and_quotas(self):
        for user in (ANN, BOB, "cat@example.org", "full@example.org"):
            self.add_user(user, PASSWORD)
        self.sh(
            f"""set -e
            dagctl mailbox add-address {ANN} anna@example.org
            dagctl mailbox set-quota full@example.org --storage 3000B
            dagctl forward set team@example.org {ANN} {BOB} full@example.org
            dagctl forward set tofull@example.org full@example.org
            dagctl forward set {BOB} {BOB} bob@example.net
            dagctl forward set ping@example.org pong@example.org
            ! dagctl forward set pong@example.org ping@example.org || exit 1
            """
        )
        host = self.host()
        self.start(f"smtp-sink -u nobody -d {self.folder}/relayed- {host.outside}:2525 10")
        for to, code in [
            (ANN, 250),
            ("ANNA@Example.ORG", 250),
            ("ann+sent@example.org", 250),
            ("team+x@example.org", 250),
            ("bob+sent@example.org", 250),
            ('"full+Old Mail"@example.org', 250),
            ("nobody@example.org", 550),
            ("nobody+ann@example.org", 550),
            ("ping@example.org", 550),
            ("ann@example.net", 454),
        ]:
            if "+sent" in to:
                host.subjects(to.replace("+sent", ""), PASSWORD)
            self.assertEqual(host.send(to, to), code, to)
        host.drain()
        for to, size, code in [("full", 5000, 552), ("tofull", 5000, 552), ("full+x", 5000, 552), ("full", 0, -552)]:
            self.assertEqual(host.send(f"{to}@example.org", "large", "text\n" * 1000, size=size), code, to)

        self.sh("dagctl forward set @example.org cat@example.org")
        for to in ("nobody@example.org", "ann+other@example.org"):
            self.assertEqual(host.send(to, to), 250)

        self.assertEqual([host.log_in(ANN, PASSWORD, *way) for way in [(587, "LOGIN"), (465, "PLAIN")]], [235, 235])
        self.assertEqual([host.log_in(ANN, "wrong"), host.log_in("nobody@example.org", PASSWORD)], [535, 535])
        with host.connect() as smtp:
            self.assertFalse(smtp.has_extn("auth"))
        with host.connect(587) as smtp:
            self.assertEqual(send(smtp, "zoe@example.net", ANN, "no login"), 554)
            smtp.rset()
            smtp.login("Ann@example.org", PASSWORD)
            for sender, code in dict(ann=250, anna=250, team=250, bob=553, nobody=553).items():
                self.assertEqual(send(smtp, f"{sender}+x@example.org", "zoe@example.net", sender), code, sender)
            self.assertEqual(send(smtp, "ceo@example.net", "zoe@example.net", "forged"), 553)
        self.sh(f"dagctl user disable {BOB}")
        self.assertEqual(host.log_in(BOB, PASSWORD), 535)
        self.sh(f"dagctl user enable {BOB}")

        host.drain()
        team = "team+x@example.org"
        self.assertEqual(host.subjects(ANN, PASSWORD), ["ANNA@Example.ORG", "ann+other@example.org", ANN, team])
        self.assertEqual(host.subjects(ANN, PASSWORD, "Sent"), ["ann+sent@example.org"])
        self.assertEqual(host.subjects(BOB, PASSWORD), [team])
        self.assertEqual(host.subjects(BOB, PASSWORD, "Sent"), ["bob+sent@example.org"])
        self.assertEqual(host.subjects("cat@example.org", PASSWORD), ["nobody@example.org"])
        relayed = self.sh("cat relayed-*")
        self.assertEqual([relayed.count(f"X-Rcpt-Args: <{it}@example.net>") for it in ("bob", "zoe")], [2, 3])
        self.assertNotRegex(host.log(), "status=bounced|fatal|do not list domain")
        self.assertIn('postfix_requests_total{kind="quota",result="rejected"} 4', host.metrics())

    def test_an_open_connection_ends_with_its_password_or_account(self):
        self.add_user(ANN, PASSWORD)
        host = self.host()
        with host.connect(587) as thief, host.connect(465) as owner:
            thief.login(ANN, PASSWORD)
            self.sh(f"echo 'battery staple' | dagctl user passwd {ANN} --password-stdin")
            owner.login(ANN, "battery staple")
            self.assertEqual([send(smtp, ANN, ANN, "first") for smtp in (thief, owner)], [530, 250])
            self.assertEqual([owner.mail(ANN)[0], owner.rcpt(ANN)[0]], [250, 250])
            self.sh(f"dagctl user disable {ANN}")
            self.assertEqual(owner.data(f"From: {ANN}\r\n\r\nbegun before\r\n")[0], 530)
            self.assertEqual(send(owner, "", ANN, "without a sender"), 530)

    def test_the_header_names_only_addresses_that_the_envelope_could(self):
        for user in (ANN, BOB):
            self.add_user(user, PASSWORD)
        self.sh(f"dagctl mailbox add-address {ANN} uwe@xn--bcher-kva.example")
        host = self.host()
        with host.connect(587) as smtp:

            def submit(header: str, sender: str = ANN) -> int:
                self.assertEqual([smtp.mail(sender)[0], smtp.rcpt(BOB)[0]], [250, 250])
                return smtp.data(f"{header}\r\nSubject: test\r\n\r\nHello.\r\n".encode())[0]

            smtp.login(ANN, PASSWORD)
            for header, code in [
                ("From: Ann <ANN+x@Example.ORG>", 250),
                ("From: uwe@b\u00fccher.example", 250),
                ("From: uwe@xn--bcher-kva.example", 250),
                (f"From: {BOB}", 553),
                ("From: 100%s@example.net", 553),
                (f'From: "{BOB}" <{ANN}>', 553),
                (f"From: {ANN}\r\nSender: {BOB}", 553),
                (f"From: {ANN}\r\nFrom: {BOB}", 553),
            ]:
                self.assertEqual([submit(header), submit(header, "")], [code, code], header)
            self.sh(f"dagctl user send-as add {ANN} {BOB}")
            self.assertEqual([submit(f"From: {BOB}"), submit("From: visitor@example.net")], [250, 553])
            self.sh(f"dagctl user set {ANN} --groups holdfast-any-from")
            self.assertEqual(submit("From: visitor@example.net"), 250)

    def test_failovers_are_not_noticed_and_outages_are_temporary(self):
        self.add_user(ANN, PASSWORD)
        host = self.host()
        replies, slowest, is_over = collections.Counter(), [0.0], threading.Event()

        def attempt(name, action):
            while not is_over.wait(0.05):
                began = time.monotonic()
                try:
                    replies[name, action()] += 1
                except OSError as error:
                    replies[name, repr(error)] += 1
                slowest.append(time.monotonic() - began)

        actions = dict(login=lambda: host.log_in(ANN, PASSWORD), mail=lambda: host.send(ANN, "during"))
        clients = [threading.Thread(target=attempt, args=it) for it in actions.items()]
        self.addCleanup(is_over.set)
        for client in clients:
            client.start()
        for _ in range(FAILOVERS):
            status = json.loads(self.sh("dagctl status --wait-healthy --timeout 120 -o json"))
            copies = json.loads(self.sh("dagctl copies directory -o json"))
            active = next(copy["node"] for copy in copies if copy["status"] == "Mounted")
            self.sh(f"dagctl local kill {active}")
            served = replies["login", 235]
            self.until(lambda: replies["login", 235] > served + 2)
            self.sh(f"dagctl local restart {active}")
        is_over.set()
        for client in clients:
            client.join()
        print(f"{FAILOVERS} failovers: {dict(replies)}, slowest {max(slowest):.1f} s")
        self.assertEqual(set(replies), {("login", 235), ("mail", 250)})
        host.drain()
        self.assertEqual(len(host.subjects(ANN, PASSWORD)), replies["mail", 250])

        def everything():
            logins = [host.log_in(ANN, password) for password in (PASSWORD, "wrong")]
            return logins + [host.send(to, "outage") for to in (ANN, "nobody@example.org")]

        servers = " ".join(node["name"] for node in status["nodes"] if not node["witness"])
        self.sh(f"dagctl local pause {servers}")
        self.assertEqual(everything(), [454, 454, 451, 451])
        self.sh(f"dagctl local resume {servers}")
        self.sh("dagctl status --wait-healthy --timeout 120")
        self.until(lambda: "unavailable_databases 0" in host.metrics())
        self.assertEqual(everything(), [235, 535, 250, 550])
        host.kill(host.gateway)
        self.assertEqual(host.send("ann+later@example.org", "no gateway"), 451)
        host.start_gateway()
        self.assertEqual(everything(), [235, 535, 250, 550])

    def test_password_file_and_listed_networks(self):
        self.write("users", f"new@example.com:{{PLAIN}}{PASSWORD}\nbroken@example.com:{{NONE}}x\n")
        self.sh(f"dagctl mailbox create {ANN} && dagctl mailbox add-address {ANN} '*@example.com'")
        host = self.host(
            f"""
            auth.passwd_file = "{self.folder}/users"
            imap.create_mailboxes = true
            {documented("front", "postfix.md")}
            domains = ["Example.COM"]
            lookup = "127.0.0.1:7412"
            from = ["127.0.0.2"]
            connections = 20
            """
        )
        for user, code in [("new+x", 250), ("other", 250), ("broken", 451)]:
            self.assertEqual(host.send(f"{user}@example.com", user), code, user)
        with host.connect(587) as smtp:
            smtp.login("new@example.com", PASSWORD)
            self.assertEqual(send(smtp, "new@example.com", ANN, "submitted"), 250)
            self.assertEqual(send(smtp, ANN, ANN, "forged"), 553)
            self.assertEqual(send(smtp, "new@example.com", ANN, "forged", fields=f"Sender: {ANN}\n"), -553)
        host.drain()
        self.assertEqual(host.subjects("new@example.com", PASSWORD), ["new+x"])
        self.assertRegex(self.sh(f"dagctl mail list {ANN}"), "(?s)other.*submitted|submitted.*other")

        def ask(source: str, request: bytes = b"18:domain example.com,") -> bytes:
            connection = socket.create_connection(("127.0.0.1", 7412), 30, (source, 0))
            self.addCleanup(connection.close)
            try:
                connection.sendall(request)
                return connection.recv(100)
            except ConnectionError:
                return b""

        self.assertEqual([ask("127.0.0.3"), ask("127.0.0.2", b"EHLO x\r\n")], [b"", b""])
        self.assertEqual([ask("127.0.0.2") for _ in range(21)], [b"9:OK hosted,"] * 20 + [b""])
        for cause in ("unlisted", "malformed", "limit"):
            self.assertIn(f'listener="postfix_lookup",cause="{cause}"}} 1', host.metrics())
        socket_path = "/var/spool/postfix/holdfast/auth"
        self.assertEqual(host.sh(f"stat -c '%a %U %G' {socket_path}"), "660 holdfast-front postfix\n")
