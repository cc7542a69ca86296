"""A user changes their password in Roundcube, whose password plugin has the settings from the manual."""

import imaplib
import re
import unittest
import urllib.parse
import urllib.request
from pathlib import Path

from stage import ANN, Stage, listens

PAGES = Path("/var/lib/roundcube/public_html")
DRIVER = Path("/usr/share/roundcube/plugins/password/drivers/httpapi.php")
OLD = "the old one"
NEW = "neu & schöner = 100%"


@unittest.skipUnless(PAGES.exists() and DRIVER.exists(), "roundcube-plugins is not installed")
class Password(Stage):
    token = ""

    def ask(self, query, **form):
        body = urllib.parse.urlencode({**form, "_token": self.token}).encode() if form else None
        with self.browser.open(f"http://127.0.0.1:8080/?{query}", body) as answer:
            page = answer.read().decode()
        self.token = (re.findall('"request_token":"(.*?)"', page) or [self.token])[0]
        return page

    def accepts(self, password):
        with imaplib.IMAP4_SSL("localhost", ssl_context=self.tls) as imap:
            try:
                imap.authenticate("PLAIN", lambda _: f"\0{ANN}\0{password}".encode())
            except imaplib.IMAP4.error as error:
                self.assertIn("AUTHENTICATIONFAILED", str(error))
                return False
            return True

    def start_gateway(self):
        self.front.kill()
        self.front.wait()
        settings = (self.folder / "front.toml").read_text()
        settings = settings.replace('passwd_file = "users"', "directory = true")
        self.write("front.toml", settings.replace("listen = {", 'listen = { password = "127.0.0.1:7414",'))
        self.start("holdfast-front --config front.toml")
        self.until(lambda: listens(7414))

    def start_roundcube(self):
        manual = (Path(__file__).parents[2] / "docs/logins.md").read_text()
        documented = re.findall("```php\n(.*?)```", manual, re.S)[0]
        settings = f"""<?php $config = [
            'db_dsnw' => 'sqlite:///{self.folder}/roundcube.db', 'log_dir' => '{self.folder}', 'plugins' => [],
            'imap_host' => 'tls://localhost:143',
            'imap_conn_options' => ['ssl' => ['cafile' => '{self.folder}/cert.pem']],
            'password_http_client' => ['verify' => '{self.folder}/cert.pem', 'proxy' => ''],
        ];
        """
        self.write("config.inc.php", settings + documented.replace("mail.example.org", "localhost"))
        self.sh("cp /etc/roundcube/defaults.inc.php /etc/roundcube/mimetypes.php .")
        self.start(f"env ROUNDCUBE_CONFIG_DIR=$PWD php -S 127.0.0.1:8080 -t {PAGES}")
        self.until(lambda: listens(8080))
        self.browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor)

    def test_password_plugin(self):
        self.append("apples")
        self.sh(f"dagctl user add {ANN} --password-stdin", OLD)
        self.start_gateway()
        self.start_roundcube()
        self.ask("")
        self.ask("_task=login", _action="login", _user=ANN, _pass=OLD)
        self.ask("_task=settings&_action=plugin.password")
        page = self.ask("_task=settings&_action=plugin.password-save", _curpasswd=OLD, _newpasswd=NEW, _confpasswd=NEW)
        self.assertIn("Successfully saved", page, self.sh("cat errors.log || true"))
        self.assertIn("apples", self.ask("_task=mail&_mbox=INBOX&_remote=1&_action=list"))
        self.assertEqual([self.accepts(OLD), self.accepts(NEW)], [False, True])
