"""Mail servers deliver while nodes and the gateway die. HOLDFAST_MAILS makes it longer."""

import imaplib
import os
import shutil
import smtplib
import socket
from string import Template

from stage import ANN, Stage, documented, listens, needs

MAILS = int(os.environ.get("HOLDFAST_MAILS", 1000))
DOVECOT = {
    "2.3": """
ssl_cert = <$at/cert.pem
ssl_key = <$at/key.pem
disable_plaintext_auth = no
ssl_ca = <$at/cert.pem
ssl_require_crl = no
passdb {\n driver = passwd-file\n args = $at/dovecot-users\n}
userdb {\n driver = static\n args = uid=nobody gid=nogroup home=$at/home\n}
plugin {\n sieve_before = $at/filter.sieve\n}
""",
    "2.4": """dovecot_config_version = 2.4.0
dovecot_storage_version = 2.4.0
ssl_server_cert_file = $at/cert.pem
ssl_server_key_file = $at/key.pem
auth_allow_cleartext = yes
passdb passwd-file {\n passwd_file_path = $at/dovecot-users\n}
userdb static {\n fields {\n uid = nobody\n gid = nogroup\n home = $at/home\n }\n}
sieve_script filter {\n type = before\n path = $at/filter.sieve\n}
""",
}
DOVECOT_BOTH = """
base_dir = $at/run
state_dir = $at/state
log_path = $at/log
protocols = imap lmtp
ssl_client_ca_file = $at/cert.pem
auth_mechanisms = plain cram-md5 scram-sha-256
service imap-login {\n inet_listener imap {\n port = 1143\n }\n inet_listener imaps {\n port = 0\n }\n}
service lmtp {\n inet_listener lmtp {\n port = 1024\n }\n}
"""


class Servers(Stage):
    def postfix(self, port, more=""):
        services = "cleanup qmgr rewrite:trivial-rewrite bounce defer:bounce trace:bounce lmtp error retry:error"
        lines = ["25 inet n - n - - smtpd", "postlog unix-dgram n - n - 1 postlogd", "pickup unix n - n 60 1 pickup"]
        for name, _, program in (it.partition(":") for it in f"{services} scache verify proxymap flush showq".split()):
            private = "n" if name in ("cleanup", "qmgr", "flush", "showq") else "-"
            lines.append(f"{name} unix {private} - n {'1 1' if name == 'qmgr' else '- 1' if name in ('scache', 'verify') else '- 0'} {program or name}")
        self.write("postfix/master.cf", "\n".join(lines))
        settings = f"""
compatibility_level = 3.6
myhostname = mx.example.net
inet_protocols = ipv4
smtpd_peername_lookup = no
alias_maps =
queue_directory = {self.folder}/queue
data_directory = {self.folder}/postfix-data
maillog_file_prefixes = {self.folder}
maillog_file = {self.folder}/log
queue_run_delay = 1s
minimal_backoff_time = 1s
maximal_backoff_time = 2s
"""
        delivery = documented("postfix-delivery", "postfix.md").replace(":24", f":{port}")
        self.write("postfix/main.cf", settings + more + delivery)
        self.sh("mkdir queue && postfix -c $PWD/postfix start")
        self.addCleanup(self.sh, "postfix -c $PWD/postfix stop")

    def dovecot(self, user=""):
        self.write("dovecot-users", f"{ANN}:{{PLAIN}}secret::::::{user}\n")
        self.write("filter.sieve", 'require "fileinto"; fileinto "Trash";')
        version = self.sh("dovecot --version")[:3]
        settings = Template(DOVECOT[version] + DOVECOT_BOTH).substitute(at=self.folder)
        settings += documented("dovecot-auth", "users.md").replace("holdfast-front", "root")
        self.write("dovecot.conf", settings + documented(f"dovecot-{version}") + documented("dovecot"))
        self.start("dovecot -F -c $PWD/dovecot.conf")
        self.until(lambda: listens(1143))

    def send_through_faults(self, folder, mails):
        source = self.start(f"smtp-source -d -s 4 -m {mails} -l 4000 -f z@example.net -t {ANN} 127.0.0.1:25")
        faults = 0
        while source.poll() is None or self.sh("find queue/active queue/deferred queue/incoming -type f || echo busy"):
            self.fail_over()
            self.sh("sleep 0.3")
            self.restart_front()
            self.sh("sleep 5")
            faults += 1
            self.assertLess(faults, 10 + mails / 100, self.log()[-3000:])
        with self.login() as imap:
            self.assertEqual(int(imap.select(folder)[1][0]), mails, self.log()[-3000:])
            ids = imap.fetch("1:*", "BODY.PEEK[HEADER.FIELDS (Message-ID)]")[1][::2]
        self.assertEqual(len({field for _, field in ids}), mails)
        print(f"{mails} mails, {faults} kills of each, {self.log().count('status=deferred')} deferrals")

    @needs("postfix")
    def test_postfix(self):
        self.postfix(24)
        self.send_through_faults("INBOX", MAILS)

    @needs("exim4")
    def test_exim(self):
        self.login()
        settings = f"""
primary_hostname = mx.example.net
exim_path = {shutil.which("exim4")}
exim_user = nobody
exim_group = nogroup
keep_environment =
spool_directory = {self.folder}/exim
log_file_path = {self.folder}/exim/%slog
begin routers
all:
  driver = accept
  transport = holdfast
begin transports
"""
        self.write("exim.conf", settings + documented("exim", "postfix.md"))
        said = self.sh("exim4 -C $PWD/exim.conf -v -odf -i ann+sent@example.org 2>&1", "Subject: Exim\n\n.\ntext\n")
        self.assertEqual(self.count("Sent", "BODY text"), 1, said)

    @needs("postfix")
    @needs("sievec")
    def test_dovecot_files_by_sieve_and_reads(self):
        self.dovecot()
        self.postfix(1024)
        self.send_through_faults("Trash", MAILS // 2)
        with imaplib.IMAP4("127.0.0.1", 1143) as imap:
            imap.login(ANN, "secret")
            imap.select("Trash")
            self.fail_over()
            self.assertIn(b"z@example.net", imap.fetch("1", "(BODY[] BODYSTRUCTURE ENVELOPE)")[1][0][1])
        self.assertEqual(self.count("Trash", "SEEN"), 1)

    @needs("dovecot")
    def test_dovecot_as_a_proxy(self):
        self.dovecot(documented("proxy"))
        with socket.create_connection(("127.0.0.1", 1143), 30, ("127.0.0.9", 0)) as client:
            client.sendall(f"t LOGIN {ANN} secret\r\n".encode())
            self.until(lambda: 'logged in peer=127.0.0.9 master="dovecot"' in self.log(), 10)

    @needs("dovecot")
    @needs("gsasl")
    def test_dovecot_checks_passwords(self):
        self.dovecot()
        self.restart_front('dovecot_socket = "run/auth-holdfast"')
        for mechanism in ["PLAIN", "CRAM-MD5", "SCRAM-SHA-256"]:
            gsasl = f"gsasl --imap --no-cb --x509-ca-file cert.pem -m {mechanism} -a {ANN} localhost 143"
            self.sh(f"{gsasl} -p secret && ! {gsasl} -p wrong")

    @needs("dovecot")
    def test_dovecot_ends_sessions_and_its_proxy_lets_nobody_in(self):
        self.dovecot("allow_nets=127.0.0.1,::1 userdb_quota_rule=*:storage=1G")
        self.restart_front('dovecot_socket = "run/auth-holdfast"')
        self.sh("holdfast-front --check --user root --config front.toml")
        session = self.login()
        self.write("dovecot-users", f"{ANN}:::::::nopassword proxy=y host=127.0.0.1\n")
        session.sock.settimeout(60)
        self.assertIn(b"* BYE the login is no longer valid", session.readline())
        self.assertRaisesRegex(imaplib.IMAP4.error, "UNAVAILABLE", self.login)
        self.assertIn("cannot verify a login", self.log())

    @needs("postfix")
    def test_postfix_verifies_recipients(self):
        self.write("users", f"{ANN}:{{PLAIN}}secret\nnew@example.org:{{PLAIN}}secret\n")
        self.restart_front(more="imap.create_mailboxes = true")
        self.postfix(24, "mynetworks = 192.0.2.1\naddress_verify_poll_count = 20\naddress_verify_poll_delay = 1s\n")
        with smtplib.SMTP("127.0.0.1", 25, "client.example.net", 60) as smtp:
            to = ["new@example.org", "nobody@example.org", "ann+sent@example.org", ANN]
            self.login()
            refused = smtp.sendmail("z@example.net", to, "Subject: verified\r\n\r\ntext")
        self.assertEqual({address: code for address, (code, _) in refused.items()}, {"nobody@example.org": 550})
        self.until(lambda: self.count("Sent") == self.count() == 1)
        self.until(lambda: "verified" in self.sh("dagctl mail list new@example.org"))

    @needs("haproxy")
    def test_haproxy_names_its_client(self):
        self.restart_front(more='proxy_protocol.from = ["127.0.0.1"]')
        first = documented("haproxy", "balancing.md").split("listen imap\n")[0].replace("bind :993", "bind :1993")
        second = first.replace("imaps", "text").replace("mail", "text-defaults").replace("1993", "1994")
        settings = first + second.replace("-v2", "")
        self.write("haproxy.cfg", settings.replace("192.0.2.1", "127.0.0.1").replace("192.0.2.2", "127.0.0.1"))
        self.start("haproxy -f haproxy.cfg")
        self.until(lambda: listens(1994))
        for port, client in [(1993, "127.0.0.8"), (1994, "127.0.0.9")]:
            plain = socket.create_connection(("127.0.0.1", port), 30, (client, 0))
            with self.tls.wrap_socket(plain, server_hostname="localhost") as secure:
                secure.sendall(f"t LOGIN {ANN} secret\r\n".encode())
                self.until(lambda: f"logged in peer={client}" in self.log(), 10)
        self.assertNotIn("rejected a connection", self.log())
