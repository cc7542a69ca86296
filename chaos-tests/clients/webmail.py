"""Roundcube in front of the gateway, and a browser that sends the requests of its pages."""

import re
import unittest
import urllib.parse
import urllib.request
from pathlib import Path

from stage import ANN, Stage, listens

PAGES = Path("/var/lib/roundcube/public_html")


@unittest.skipUnless(PAGES.exists(), "roundcube-sqlite3 is not installed")
class Webmail(Stage):
    token = ""

    def start_roundcube(self, settings: str = "") -> None:
        """`settings` are PHP statements that follow the basic configuration."""
        basic = f"""<?php $config = [
            'db_dsnw' => 'sqlite:///{self.folder}/roundcube.db', 'log_dir' => '{self.folder}', 'plugins' => [],
            'imap_host' => 'tls://localhost:143',
            'imap_conn_options' => ['ssl' => ['cafile' => '{self.folder}/cert.pem']],
        ];
        """
        self.write("config.inc.php", basic + settings)
        self.sh("cp /etc/roundcube/defaults.inc.php /etc/roundcube/mimetypes.php .")
        self.start(f"env ROUNDCUBE_CONFIG_DIR=$PWD php -S 127.0.0.1:8080 -t {PAGES}")
        self.until(lambda: listens(8080))
        self.browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor)

    def log_in(self, password: str = "secret") -> None:
        self.ask("")
        self.ask("_task=login", _action="login", _user=ANN, _pass=password)

    def ask(self, query: str, **form: object) -> str:
        body = urllib.parse.urlencode({**form, "_token": self.token}).encode() if form else None
        with self.browser.open(f"http://127.0.0.1:8080/?{query}", body) as answer:
            page = answer.read().decode()
        self.token = (re.findall('"request_token":"(.*?)"', page) or [self.token])[0]
        return page
