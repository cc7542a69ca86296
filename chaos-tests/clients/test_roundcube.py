"""Roundcube, by the requests that its pages send."""

import re
import unittest
import urllib.parse
import urllib.request
from pathlib import Path

from stage import ANN, Stage, listens

PAGES = Path("/var/lib/roundcube/public_html")


@unittest.skipUnless(PAGES.exists(), "roundcube-sqlite3 is not installed")
class Roundcube(Stage):
    token = ""

    def ask(self, query, **form):
        body = urllib.parse.urlencode({**form, "_token": self.token}).encode() if form else None
        with self.browser.open(f"http://127.0.0.1:8080/?{query}", body) as answer:
            page = answer.read().decode()
        self.token = (re.findall('"request_token":"(.*?)"', page) or [self.token])[0]
        return page

    def test_roundcube(self):
        self.append("apples", "pears", "plums")
        settings = f"""<?php $config = [
            'db_dsnw' => 'sqlite:///{self.folder}/roundcube.db', 'log_dir' => '{self.folder}', 'plugins' => [],
            'imap_host' => 'tls://localhost:143', 'imap_cache' => 'db', 'messages_cache' => true,
            'imap_conn_options' => ['ssl' => ['cafile' => '{self.folder}/cert.pem']],
        ];"""
        self.write("config.inc.php", settings)
        self.sh("cp /etc/roundcube/defaults.inc.php /etc/roundcube/mimetypes.php .")
        self.start(f"env ROUNDCUBE_CONFIG_DIR=$PWD php -S 127.0.0.1:8080 -t {PAGES}")
        self.until(lambda: listens(8080))
        self.browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor)
        self.ask("")
        self.ask("_task=login", _action="login", _user=ANN, _pass="secret")

        page, call = "_task=mail&_mbox=INBOX&_action=", "_task=mail&_mbox=INBOX&_remote=1&_action="
        self.assertRegex(self.ask(call + "list&_sort=subject_DESC"), "plums.*pears.*apples")
        self.assertIn("About apples.", self.ask(page + "show&_uid=1"))
        self.assertEqual(re.findall("apples|pears|plums", self.ask(call + "search&_q=ears&_headers=body")), ["pears"])
        self.ask(call + "move", _uid=2, _mbox="INBOX", _target_mbox="Sent")
        self.ask(call + "delete", _uid=3, _mbox="INBOX")
        draft = re.findall('"compose_id":"(.*?)"', self.ask(page + "compose"))[0]
        self.ask(page + "send", _id=draft, _draft=1, _from=1, _to=ANN, _subject="draft", _message="text")
        self.assertEqual([self.count(it) for it in ("INBOX", "Sent", "Drafts")], [1, 1, 1])
        self.fail_over()
        self.append("cherries")
        self.assertIn("cherries", self.ask(call + "check-recent", _mbox="INBOX", _list=1))
