"""Follows pages of the manual on the machines of tools/machines, and uses the result as a mail client does."""

import imaplib
import os
import pty
import re
import select
import smtplib
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

TREE = Path(__file__).resolve().parents[1]
MACHINES = str(TREE / "tools/machines")
IS_IPV6 = "--ipv6" in sys.argv
PREFIX = "2001:db8::" if IS_IPV6 else "192.0.2."
NAMES = ["n1", "n2", "w", "n3", "n4", "desk", "vault"]
ADDRESSES = {name: f"{PREFIX}{number}" for number, name in enumerate(NAMES, 1)} | {"floating": f"{PREFIX}100"}
USER = "ann@example.org"
PASSWORD = "correct horse battery"
AUTHORITY = "/etc/holdfast/front-tls/mail-authority.pem"
PATIENCE_SECONDS = 600


def machines(*words: str) -> str:
    done = subprocess.run(
        [MACHINES, *words], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, timeout=1800, check=False
    )
    assert done.returncode == 0, f"tools/machines {' '.join(words)} exited with {done.returncode}: {done.stdout}"
    return done.stdout


def documented(title: str, page: str = "getting-started.md") -> list[tuple[str, str]]:
    """The machine and the text of each command in a section of the page."""
    section = (TREE / "docs" / page).read_text().split(f"## {title}\n")[1].split("\n##")[0]
    if IS_IPV6:
        section = re.sub(r"://(192\.0\.2\.\d+)", r"://[\1]", section).replace("192.0.2.", PREFIX)
    blocks = re.findall(r"^```console\n(.*?)^```", section, re.DOTALL | re.MULTILINE)
    return re.findall(r"^(\w+)# (.+)$", "".join(blocks), re.MULTILINE)


class Terminal:
    """One command on a terminal, at which a person types the password when asked."""

    def __init__(self, machine: str, command: str) -> None:
        print(f"{machine}# {command}", flush=True)
        self.command = command
        self.output = ""
        self.pid, self.descriptor = pty.fork()
        if self.pid == 0:
            os.execv(MACHINES, [MACHINES, "run", machine, command])

    def read_until(self, pattern: str | None) -> re.Match[str] | None:
        """Returns None when the command has ended."""
        end = time.monotonic() + PATIENCE_SECONDS
        while not (found := re.search(pattern, self.output) if pattern else None):
            is_ready = select.select([self.descriptor], [], [], max(0, end - time.monotonic()))[0]
            assert is_ready, f"`{self.command}` did not finish:\n{self.output}"
            try:
                self.output += os.read(self.descriptor, 65536).decode(errors="replace")
            except OSError:
                return None
            if re.search(r"password[^\n]*: ?\Z", self.output):
                os.write(self.descriptor, f"{PASSWORD}\n".encode())
        return found

    def finish(self) -> str:
        self.read_until(None)
        code = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        os.close(self.descriptor)
        assert code == 0, f"`{self.command}` exited with {code}:\n{self.output}"
        return self.output

    def token(self, machine: str) -> str:
        """The token that names this machine, or else the one of a command that invites only one."""
        name = r"\S+" if re.match("dagctl invite", self.command) else machine
        found = self.read_until(rf"On {name}[^\n]*: dagctl join (\S+)\s")
        assert found, f"`{self.command}` printed no token for {machine}:\n{self.output}"
        return found[1]


def follow(title: str, page: str = "getting-started.md") -> str:
    """Runs a section's commands, and returns the output of the last."""
    return execute(documented(title, page))


def execute(commands: list[tuple[str, str]]) -> str:
    """Runs each command on its machine. One that prints tokens waits for their use."""
    inviter = None
    output = ""
    for position, (machine, command) in enumerate(commands):
        is_awaited = position + 1 < len(commands) and "TOKEN" in commands[position + 1][1]
        if inviter:
            command = command.replace("TOKEN", inviter.token(machine))
        if "imaps://" in command:
            # A person is slower than Postfix, but this test may not be.
            eventually("Postfix's delivery", lambda: not machines("run", "n2", "postqueue -j"))
        terminal = Terminal(machine, command)
        if is_awaited and not inviter:
            inviter = terminal
            continue
        output = terminal.finish()
        if inviter and not is_awaited:
            inviter.finish()
            inviter = None
    return output


def eventually(what: str, attempt: Callable[[], object]) -> None:
    """Retries while the result is false or the failure is temporary. A permanent rejection fails the test."""
    end = time.monotonic() + PATIENCE_SECONDS / 5
    last: Exception | None = None
    while time.monotonic() < end:
        try:
            if attempt():
                return
        except smtplib.SMTPRecipientsRefused as error:
            assert all(code < 500 for code, _ in error.recipients.values()), f"{what}: {error}"
            last = error
        except smtplib.SMTPResponseException as error:
            assert error.smtp_code < 500, f"{what}: {error}"
            last = error
        except imaplib.IMAP4.error as error:
            assert "UNAVAILABLE" in str(error), f"{what}: {error}"
            last = error
        # RFC 5321, section 3.8: a closed connection counts as a 451 response.
        except (ConnectionRefusedError, smtplib.SMTPServerDisconnected) as error:
            last = error
        time.sleep(0.5)
    raise AssertionError(f"{what}: not in time; {last!r}")


class User:
    """A mail client that trusts only the CA that the first server had at the beginning."""

    def __init__(self) -> None:
        self.tls = ssl.create_default_context(cadata=machines("run", "n1", f"cat {AUTHORITY}"))
        self.subjects: list[str] = []

    def submit(self, server: str, subject: str, password: str = PASSWORD) -> bool:
        with smtplib.SMTP(ADDRESSES[server], 587, "client.example.org", timeout=60) as smtp:
            smtp.starttls(context=self.tls)
            smtp.login(USER, password)
            smtp.sendmail(USER, [USER], f"From: {USER}\r\nSubject: {subject}\r\n\r\nText\r\n")
        return True

    def inbox(self, server: str) -> list[str]:
        with imaplib.IMAP4_SSL(ADDRESSES[server], ssl_context=self.tls, timeout=90) as imap:
            imap.login(USER, PASSWORD)
            imap.select()
            parts = imap.fetch("1:*", "BODY.PEEK[]")[1]
        return [re.findall(r"^Subject: (.*)\r", it[1].decode(), re.MULTILINE)[0] for it in parts if isinstance(it, tuple)]

    def has_all(self, server: str) -> bool:
        return sorted(self.inbox(server)) == sorted(self.subjects)

    def is_served(self, event: str, servers: list[str]) -> None:
        for server in servers:
            subject = f"{event}, through {server}"
            eventually(f"sending {subject}", partial(self.submit, server, subject))
            self.subjects.append(subject)
        for server in servers:
            eventually(f"reading all messages on {server}", partial(self.has_all, server))
        print(f"--- {event}: sent, and read all {len(self.subjects)} messages")

    def is_checked(self, server: str) -> None:
        try:
            self.submit(server, "forged", "a wrong password")
            raise AssertionError("Postfix accepted a wrong password")
        except smtplib.SMTPAuthenticationError as error:
            assert error.smtp_code == 535, error
        with smtplib.SMTP(ADDRESSES[server], 25, "mx.example.net", timeout=60) as smtp:
            smtp.ehlo()
            smtp.mail("bob@example.net")
            codes = [smtp.rcpt(it)[0] for it in (USER, "nobody@example.org", "bob@example.com")]
        assert codes[:2] == [250, 550] and codes[2] != 250, codes


def on_machines(check: Callable[[], None], names: list[str]) -> None:
    """Boots these machines, and runs the calling program again on their network, where it calls `check`."""
    if "--on-the-network" in sys.argv:
        return check()
    program = Path(sys.argv[0]).name
    (TREE / "target").mkdir(exist_ok=True)
    disks = os.environ["HOLDFAST_MACHINES"] = tempfile.mkdtemp(prefix=f"{program}.", dir=TREE / "target")
    try:
        machines("up", *names)
        if subprocess.call([MACHINES, "outside", sys.executable, "-Bu", *sys.argv, "--on-the-network"]) != 0:
            for machine in filter(lambda it: Path(disks, f"{it}.pid").exists(), NAMES):
                print(f"--- the journal of {machine}", flush=True)
                subprocess.call([MACHINES, "run", machine, "journalctl --no-pager -n 40"], stdin=subprocess.DEVNULL)
            sys.exit(f"{program}: FAILED")
        print(f"{program}: the manual works as written")
    finally:
        if "HOLDFAST_KEEP" in os.environ:
            print(f"To stop the machines: HOLDFAST_MACHINES={disks} tools/machines down")
        else:
            machines("down")
            os.rmdir(disks)
