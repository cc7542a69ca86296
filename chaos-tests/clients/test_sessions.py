"""Python's own clients: sessions that stall, vanish or wait."""

import imaplib
import re
import smtplib
from pathlib import Path

from stage import ANN, Stage, listens


class Sessions(Stage):
    def memory_mib(self):
        return int(re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{self.front.pid}/status").read_text())[0]) >> 10

    def test_readers_that_stop_hold_little(self):
        mail = b"Subject: large\r\n\r\n" + (b"x" * 1022 + b"\r\n") * (63 << 10)
        with smtplib.LMTP("localhost", 24, "mx") as lmtp:
            lmtp.starttls(context=self.tls)
            lmtp.sendmail("z@example.net", ANN, mail)
        for reader in [self.login() for _ in range(8)]:
            reader.select()
            reader.send(b"t FETCH 1 BODY.PEEK[]\r\n")
        imap = self.login()
        imap.select()
        self.assertTrue(imap.fetch("1", "BODY[]")[1][0][1].endswith(mail))
        self.assertLess(self.memory_mib(), 128)

    def test_a_sender_that_is_gone_after_the_final_dot(self):
        mail = b"Received: by mx id 1A; today\r\n\r\nx\r\n"
        lost = smtplib.LMTP("localhost", 24, "mx")
        self.assertEqual([lost.ehlo()[0], lost.mail("")[0], lost.rcpt(ANN)[0], lost.docmd("DATA")[0]], [250] * 3 + [354])
        lost.send(mail + b".\r\n")
        lost.close()
        self.until(self.count)
        with smtplib.LMTP("localhost", 24, "again") as lmtp:
            lmtp.sendmail("", ANN, mail)
        self.assertEqual(self.count(), 1)

    def test_idle_follows_a_mailbox_that_moves(self):
        imap = self.login()
        imap.select()
        imap.sock.settimeout(30)
        imap.send(b"t IDLE\r\n")
        imap.readline()
        self.sh("dagctl db create DB2")
        self.sh(f"dagctl mailbox move {ANN} --to DB2 && sleep 3")
        self.append("moved")
        self.assertEqual(imap.readline(), b"* 1 EXISTS\r\n")

    def test_local(self):
        self.append("demo")
        self.start("holdfast-front --local")
        self.until(lambda: listens(1143))
        with imaplib.IMAP4("127.0.0.1", 1143) as imap:
            imap.login(ANN, re.findall(r"and the password (\w+)", self.log())[0])
            self.assertEqual(imap.select()[1], [b"1"])
