"""A user changes their password in Roundcube, whose password plugin has the settings from the manual."""

import imaplib
import unittest
from pathlib import Path

from stage import ANN, documented, listens
from webmail import Webmail

DRIVER = Path("/usr/share/roundcube/plugins/password/drivers/httpapi.php")
OLD = "the old one"
NEW = "neu & schöner = 100%"


@unittest.skipUnless(DRIVER.exists(), "roundcube-plugins is not installed")
class Password(Webmail):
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

    def test_password_plugin(self):
        self.append("apples")
        self.sh(f"dagctl user add {ANN} --password-stdin", OLD)
        self.start_gateway()
        trust = f"$config['password_http_client'] = ['verify' => '{self.folder}/cert.pem', 'proxy' => ''];"
        self.start_roundcube(documented("php", "users.md").replace("mail.example.org", "localhost") + trust)
        self.log_in(OLD)
        self.ask("_task=settings&_action=plugin.password")
        page = self.ask("_task=settings&_action=plugin.password-save", _curpasswd=OLD, _newpasswd=NEW, _confpasswd=NEW)
        self.assertIn("Successfully saved", page, self.sh("cat errors.log || true"))
        self.assertIn("apples", self.ask("_task=mail&_mbox=INBOX&_remote=1&_action=list"))
        self.assertEqual([self.accepts(OLD), self.accepts(NEW)], [False, True])
