"""Two servers and a gateway on the usual ports, in a network namespace that has nothing else."""

import imaplib
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import tempfile
import textwrap
import time
import unittest
from collections.abc import Callable
from pathlib import Path

ANN = "ann@example.org"
BACKUP = "--backup-settings backup.toml"
PORTS = {"imap": 143, "imaps": 993, "pop3": 110, "pop3s": 995, "managesieve": 4190}
os.environ["PATH"] = f"{Path(os.environ['HOLDFAST_BIN']).resolve()}:{os.environ['PATH']}"


def documented(kind: str, page: str = "imap-lmtp.md") -> str:
    """A block of settings from the manual."""
    text = (Path(__file__).parents[2] / "docs" / page).read_text()
    return textwrap.dedent(re.findall(f"```{kind}\n(.*?) *```", text, re.S)[0])


def needs(program: str) -> Callable:
    return unittest.skipUnless(shutil.which(program), f"{program} is not installed")


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Stage(unittest.TestCase):
    shape = "two-servers"
    servers = 2

    def setUp(self) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="clients-"))
        self.folder.chmod(0o1777)
        if "HOLDFAST_KEEP" not in os.environ:
            self.addCleanup(shutil.rmtree, self.folder)
        self.assertEqual(self.sh("ip route"), "", "run it by `make clients`")
        self.sh("ip link set lo up")
        if self.shape:
            self.sh(f"dagctl local up {self.shape}")
            self.addCleanup(self.sh, "dagctl local down --wipe")
        self.populate()

    def populate(self) -> None:
        self.sh(f"dagctl dag create && dagctl db create DB1 && dagctl mailbox create {ANN}")
        self.certify()
        self.write("users", f"{ANN}:{{PLAIN}}secret\n")
        self.write("masters", documented("masters"))
        self.front: subprocess.Popen | None = None
        self.restart_front()

    def tearDown(self) -> None:
        self.assertNotIn("responded with BAD", self.log())

    def sh(self, command: str, text: str = "") -> str:
        done = subprocess.run(
            command, shell=True, cwd=self.folder, input=text, capture_output=True, errors="replace", timeout=300
        )
        self.assertEqual(done.returncode, 0, f"{command}: {done.stdout[-2000:]}{done.stderr[-2000:]}")
        return done.stdout

    def start(self, command: str) -> subprocess.Popen:
        process = subprocess.Popen(f"exec {command} >>log 2>&1", shell=True, cwd=self.folder)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        return process

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(textwrap.dedent(text))

    def log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def until(self, holds: Callable[[], object], seconds: int = 60) -> None:
        end = time.monotonic() + seconds
        while not holds():
            if time.monotonic() > end:
                self.fail(f"not in time:\n{self.log()[-3000:]}")
            time.sleep(0.1)

    def certify(self) -> None:
        self.sh(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem"
            " -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        )
        self.tls = ssl.create_default_context(cafile=self.folder / "cert.pem")

    def restart_front(self, users: str = 'passwd_file = "users"', insecure: bool = False, more: str = "") -> None:
        if self.front:
            self.front.kill()
            self.front.wait()
        nodes = re.findall('clients = "(.*)"', (self.folder / "data/local/dag.toml").read_text())[: self.servers]
        logins = ", ".join(f'{key} = "[::]:{port}"' for key, port in PORTS.items())
        settings = f"""
            nodes = {nodes}
            insecure = {json.dumps(insecure)}
            listen = {{ lmtp = "127.0.0.1:24", web = "127.0.0.1:7405", {logins} }}
            tls = {{ certificate = "cert.pem", key = "key.pem" }}
            auth = {{ {users}, master_file = "masters" }}
            imap.proxies = ["127.0.0.1", "::1"]
            {more}
        """
        self.write("front.toml", settings)
        self.front = self.start("holdfast-front --config front.toml")
        self.until(lambda: all(map(listens, PORTS.values())))

    def fail_over(self) -> None:
        status = json.loads(self.sh("dagctl status --wait-healthy --timeout 120 -o json"))
        active = status["databases"][0]["active"]
        self.sh(f"dagctl local kill {active} && sleep 3 && dagctl local restart {active}")

    def lose_site(self, site: str) -> None:
        """Kills the nodes of the site that has the active copy."""
        status = json.loads(self.sh("dagctl status --wait-healthy --timeout 120 -o json"))
        lost = [node["name"] for node in status["nodes"] if node["site"] == site]
        self.assertIn(status["databases"][0]["active"], lost)
        self.sh(f"dagctl local kill {' '.join(lost)}")

    def back_up_and_replace_all_nodes(self) -> None:
        self.sh(f"dagctl backup init $PWD/repository --key-out backup.key --spare-key spare.key {BACKUP}")
        settings = (self.folder / "backup.toml").read_text().splitlines()
        others = [line for line in settings if not line.startswith("mirror")]
        self.write("backup.toml", "\n".join([f'mirror = "{self.folder}/mirror"', *others]))
        self.sh("holdfast-backup --config backup.toml --once")
        self.sh(f"dagctl local kill --all && dagctl local down --wipe && dagctl local up {self.shape}")

    def restore(self) -> int:
        """Returns the number of restored mailboxes."""
        return json.loads(self.sh(f"dagctl dag restore {BACKUP} --apply -o json"))["restored"]

    def login(self) -> imaplib.IMAP4:
        imap = imaplib.IMAP4_SSL("localhost", ssl_context=self.tls)
        self.addCleanup(imap.sock.close)
        imap.login(ANN, "secret")
        return imap

    def append(self, *subjects: str) -> None:
        with self.login() as imap:
            for subject in subjects:
                imap.append("INBOX", "", "", f"From: z@example.net\nSubject: {subject}\n\nAbout {subject}.\n".encode())

    def count(self, folder: str = "INBOX", search: str = "ALL") -> int:
        with self.login() as imap:
            return len(imap.search(None, search)[1][0].split()) if imap.select(folder)[0] == "OK" else 0
