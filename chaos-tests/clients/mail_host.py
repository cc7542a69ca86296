"""A Debian server with a gateway and Postfix, on which the manual's commands run unchanged.

It has its own processes, network, /etc, /run and state directories. Its only link leads to the test, which is an
outside client there. The gateway alone stays in the test's network, because the nodes listen on loopback.
"""

import imaplib
import os
import re
import shlex
import smtplib
import subprocess
import time
import urllib.request
from pathlib import Path
from signal import SIGCONT

from stage import Stage, documented

CLIENT = "client.example.net"
PRIVATE = """
cp -a /etc etc && mount --bind etc /etc
for path in /var/spool/postfix /var/log /var/lib/postfix /var/lib/rspamd /var/lib/redis /var/lib/clamav; do
    test -d $path || continue
    mkdir -p .$path && chown --reference $path .$path && mount --bind .$path $path
done
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/bin && mount --bind {bin} /run/bin
ip link set lo up
touch ready
sleep infinity & wait
"""
# Reports that no name exists, so that nothing waits for DNS.
RESOLVER = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
while True:
    query, client = server.recvfrom(4096)
    end = query.index(0, 12) + 5
    server.sendto(query[:2] + bytes([0x81, 0x83, 0, 1, 0, 0, 0, 0, 0, 0]) + query[12:end], client)
"""


class MailHost:
    def __init__(self, stage: Stage, number: int, settings: str) -> None:
        self.stage = stage
        self.name = f"mx{number}.example.org"
        self.address = f"198.18.{number}.1"
        self.outside = f"198.18.{number}.2"
        self.gateway_address = self.outside
        self.root = stage.folder / self.name
        self.root.mkdir()
        self.boot(f"mx{number}")
        self.sh(
            f"""
            rm -rf /etc/resolv.conf /etc/hosts /etc/holdfast
            echo nameserver 127.0.0.1 >/etc/resolv.conf
            printf '127.0.0.1 localhost\\n{self.outside} {CLIENT}\\n' >/etc/hosts
            getent passwd holdfast-front || useradd --system --user-group holdfast-front
            mkdir -p /etc/holdfast/front-tls
            install -m 640 -g holdfast-front ../cert.pem /etc/holdfast/front-tls/mail.pem
            install -m 640 -g holdfast-front ../key.pem /etc/holdfast/front-tls/mail.key
            cp /usr/share/postfix/main.cf.debian /etc/postfix/main.cf
            cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf
            postconf myhostname={self.name} mydestination=example.org mynetworks=127.0.0.1 inet_protocols=ipv4 \\
                relayhost=[{self.outside}]:2525 maillog_file=/var/log/mail.log smtpd_error_sleep_time=0 \\
                alias_maps= queue_run_delay=1s minimal_backoff_time=1s maximal_backoff_time=2s
            """
        )
        self.start(f"python3 -c {shlex.quote(RESOLVER)}")
        self.gateway: subprocess.Popen | None = None
        self.configure(settings)

    def boot(self, link: str) -> None:
        script = PRIVATE.format(bin=Path(os.environ["HOLDFAST_BIN"]).resolve())
        unshare = "unshare --net --pid --kill-child --mount-proc sh -ec".split()
        self.holder = subprocess.Popen([*unshare, script], cwd=self.root)
        self.stage.addCleanup(self.power_off)
        self.stage.until((self.root / "ready").exists)
        self.init = self.stage.sh(f"pgrep -P {self.holder.pid}").strip()
        self.stage.sh(f"ip link add {link} type veth peer name eth0 netns {self.init}")
        self.stage.addCleanup(self.stage.sh, f"ip link delete {link} || true")
        self.stage.sh(f"ip address add {self.outside}/24 dev {link} && ip link set {link} up")
        self.sh(f"ip address add {self.address}/24 dev eth0 && ip link set eth0 up")

    def power_off(self) -> None:
        self.holder.kill()
        self.holder.wait()

    def enter(self, script: str, network: str = "--net") -> str:
        inside = shlex.quote(f"cd {self.root}\nPATH=/run/bin:$PATH\n{script}")
        return f"nsenter --target {self.init} --mount --pid {network} sh -ec {inside}"

    def sh(self, script: str) -> str:
        return self.stage.sh(self.enter(script))

    def start(self, command: str, user: str = "root", network: str = "--net") -> subprocess.Popen:
        script = f"exec setpriv --reuid {user} --regid {user} --init-groups {command}"
        process = self.stage.start(self.enter(script, network))
        self.stage.addCleanup(self.power_off)
        return process

    def kill(self, process: subprocess.Popen, signal: str = "KILL") -> None:
        """Signals the program that `start` ran, which is the child of nsenter."""
        self.stage.sh(f"kill -{signal} $(pgrep -P {process.pid})")
        if signal != "STOP":
            # nsenter stops together with its child.
            process.send_signal(SIGCONT)
            process.wait()

    def configure(self, settings: str) -> None:
        dag = (self.stage.folder / "data/local/dag.toml").read_text()
        nodes = re.findall('clients = "(.*)"', dag)[:-1]
        ports = {"lmtp": 24, "imaps": 993, "managesieve": 4190, "web": 80}
        listen = ", ".join(f'{key} = "{self.outside}:{port}"' for key, port in ports.items())
        (self.root / "etc/holdfast/front.toml").write_text(
            f"""
            nodes = {nodes}
            listen = {{ {listen} }}
            lmtp.senders = ["{self.address}"]
            tls.certificate = "/etc/holdfast/front-tls/mail.pem"
            tls.key = "/etc/holdfast/front-tls/mail.key"
            {settings}
            """
        )

    def start_gateway(self) -> None:
        if self.gateway and self.gateway.poll() is None:
            self.kill(self.gateway)
        ports = "--inh-caps +net_bind_service --ambient-caps +net_bind_service"
        self.gateway = self.start(f"{ports} holdfast-front", "holdfast-front", network="")
        self.stage.until(self.metrics)

    def start_postfix(self) -> None:
        self.sh("/usr/lib/postfix/configure-instance.sh - && postfix start")
        self.stage.until(lambda: self.listens(587))

    def listens(self, port: int) -> bool:
        return bool(self.sh(f"ss -Hltn sport = {port}"))

    def metrics(self) -> str:
        return metrics(self.outside)

    def log(self) -> str:
        return (self.root / "var/log/mail.log").read_text(errors="replace")

    def drain(self) -> None:
        self.stage.until(lambda: not self.sh("postqueue -j"), 120)

    def connect(self, port: int = 25) -> smtplib.SMTP:
        if port == 465:
            smtp = smtplib.SMTP_SSL(self.address, port, CLIENT, timeout=120, context=self.stage.tls)
        else:
            smtp = smtplib.SMTP(self.address, port, CLIENT, 120)
        if port == 587:
            smtp.starttls(context=self.stage.tls)
        smtp.ehlo()
        return smtp

    def send(self, to: str, subject: str, body: str = "Hello.", sender: str = "zoe@example.net", **options) -> int:
        with self.connect() as smtp:
            return send(smtp, sender, to, subject, body, **options)

    def log_in(self, user: str, password: str, port: int = 587, mechanism: str = "PLAIN") -> int:
        with self.connect(port) as smtp:
            smtp.user, smtp.password = user, password
            try:
                return smtp.auth(mechanism, getattr(smtp, f"auth_{mechanism.lower()}"))[0]
            except smtplib.SMTPAuthenticationError as error:
                return error.smtp_code

    def imap(self, user: str, password: str) -> imaplib.IMAP4:
        imap = imaplib.IMAP4_SSL(self.gateway_address, ssl_context=self.stage.tls)
        self.stage.addCleanup(imap.sock.close)
        imap.login(user, password)
        return imap

    def subjects(self, user: str, password: str, folder: str = "INBOX") -> list[str]:
        with self.imap(user, password) as imap:
            if imap.select(folder)[1] == [b"0"]:
                return []
            fields = imap.fetch("1:*", "BODY.PEEK[HEADER.FIELDS (Subject)]")[1][::2]
            return sorted(field.decode().removeprefix("Subject:").strip() for _, field in fields)


class HostStage(Stage):
    """A DAG whose accounts are in the directory."""

    DIRECTORY = "auth.directory = true\n" + documented("front", "postfix.md")
    survive = "node"

    def populate(self) -> None:
        self.sh(f"touch log && dagctl dag create && dagctl db create DB1 --survive {self.survive}")
        self.sh("dagctl domain add example.org")
        self.certify()
        self.tls.check_hostname = False

    def add_user(self, address: str, password: str) -> None:
        self.sh(f"dagctl user add {shlex.quote(address)} --password-stdin", password)

    def outbox_rows(self) -> float:
        """The mail and lessons that wait on the running nodes."""
        nodes = re.findall('web = "(.*)"', self.sh("cat data/local/*.toml"))
        rows = re.findall(r"^holdfast_outbox_rows\S* (.*)", "".join(map(metrics, nodes)), re.MULTILINE)
        return sum(map(float, rows))


def metrics(address: str) -> str:
    try:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return direct.open(f"http://{address}/metrics", timeout=30).read().decode()
    except OSError:
        return ""


def send(
    smtp: smtplib.SMTP, sender: str, to: str, subject: str, body: str = "Hello.", size: int = 0, fields: str = ""
) -> int:
    """Returns the first failure, or 250. A failure after the message is negative. `fields` start the header."""
    smtp.rset()
    code = smtp.mail(sender, [f"SIZE={size}"] if size else [])[0]
    if code == 250:
        code = smtp.rcpt(to)[0]
    if code != 250:
        return code
    date = time.strftime("%a, %d %b %Y %H:%M:%S +0000", time.gmtime())
    header = f"From: {sender}\nTo: {to}\nDate: {date}\nMessage-ID: <{time.time_ns()}@example.net>\nSubject: {subject}"
    code = smtp.data(f"{fields}{header}\nMIME-Version: 1.0\nContent-Type: text/plain\n\n{body}\n")[0]
    return code if code == 250 else -code
