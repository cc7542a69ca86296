"""Dovecot's imaptest. IMAPTEST is the path of a built one, with its directory `tests` beside it."""

import os
import re
import subprocess
import unittest
from pathlib import Path

from stage import ANN, Stage

IMAPTEST = Path(os.environ.get("IMAPTEST", "")).resolve()
LOGIN = f"host=127.0.0.1 port=143 user={ANN} pass=secret"
# The deviations in docs/reference/mail-rules.md.
NEEDS_RECENT = re.compile(r"first unexpanded: .*recent|Command: search (new|old|recent)\n")
DOCUMENTED = re.compile(r"recent|STORE didn't return FETCH FLAGS .*EXPUNGEISSUED", re.I)


@unittest.skipUnless(os.environ.get("IMAPTEST"), "IMAPTEST is not the path of a built imaptest")
class Imaptest(Stage):
    def setUp(self) -> None:
        super().setUp()
        self.restart_front(insecure=True)

    def tearDown(self) -> None:
        """The scripts send malformed commands on purpose."""

    def test_scripts(self):
        said = self.sh(f"{IMAPTEST} {LOGIN} test={IMAPTEST.parent / 'tests'} 2>&1 || true")
        failures = re.findall(r"\*\*\* Test .*?\n\n", said, re.S)
        self.assertEqual([it for it in failures if not NEEDS_RECENT.search(it)], [])
        commands = re.findall(r"\d+/(\d+) individual commands failed", said)
        self.assertGreaterEqual(sum(map(int, commands)), 700, said)

    def test_stress_while_nodes_are_killed(self):
        options = f"mbox={IMAPTEST.parent / 'tests/default.mbox'} clients=5 checkpoint=2 logout=1"
        with open(self.folder / "stress", "w") as output:
            stress = subprocess.Popen([IMAPTEST, *f"{LOGIN} {options}".split()], stdout=output, stderr=output)
        self.addCleanup(stress.wait)
        self.addCleanup(stress.kill)
        said = lambda: (self.folder / "stress").read_text(errors="replace")
        for kills_left in (3, 2, 1, 0):
            uid_next = self.uid_next()
            self.until(lambda: self.uid_next() > uid_next + 50 or stress.poll() is not None)
            self.assertIsNone(stress.poll(), said()[-2000:])
            if kills_left:
                self.fail_over()
        errors = re.findall(r"^(?:Error|Panic|Fatal).*", said(), re.M)
        self.assertEqual([it for it in errors if not DOCUMENTED.search(it)][:20], [])

    def uid_next(self) -> int:
        with self.login() as imap:
            return int(re.findall(rb"UIDNEXT (\d+)", imap.status("INBOX", "(UIDNEXT)")[1][0])[0])
