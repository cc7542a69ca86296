"""Roundcube, by the requests that its pages send."""

import email.utils
import json
import os
import re
import time

from stage import ANN
from webmail import Webmail

PAGE = "_task=mail&_mbox=INBOX&_action="
CALL = "_task=mail&_mbox=INBOX&_remote=1&_action="
MESSAGES = int(os.environ.get("HOLDFAST_MESSAGES", "3000"))
ROWS = 50


def minute(number: int) -> int:
    """Each message has its own date, in another order than the UIDs. 7,919 and 1,000,003 are primes."""
    return number * 7_919 % 1_000_003


def message(number: int) -> bytes:
    # Every 997th message has a word that only a search in decoded HTML finds.
    word = "Gr&uuml;nkohl" if number % 997 == 0 else "cabbage"
    return (
        f"From: sender{number % 499}@example.net\r\nSubject: note {number:07}\r\nMessage-ID: <{number}@example.net>\r\n"
        f"Date: {email.utils.formatdate(1_600_000_000 + 60 * minute(number))}\r\n"
        f"Content-Type: text/html\r\n\r\n<p>Order {number} is for <b>{word}</b>.</p>\r\n"
    ).encode()


class Roundcube(Webmail):
    def test_roundcube(self):
        self.append("apples", "pears", "plums")
        self.start_roundcube("$config['imap_cache'] = 'db'; $config['messages_cache'] = true;")
        self.log_in()

        self.assertRegex(self.ask(CALL + "list&_sort=subject_DESC"), "plums.*pears.*apples")
        self.assertIn("About apples.", self.ask(PAGE + "show&_uid=1"))
        self.assertEqual(re.findall("apples|pears|plums", self.ask(CALL + "search&_q=ears&_headers=body")), ["pears"])
        self.ask(CALL + "move", _uid=2, _mbox="INBOX", _target_mbox="Sent")
        self.ask(CALL + "delete", _uid=3, _mbox="INBOX")
        draft = re.findall('"compose_id":"(.*?)"', self.ask(PAGE + "compose"))[0]
        self.ask(PAGE + "send", _id=draft, _draft=1, _from=1, _to=ANN, _subject="draft", _message="text")
        self.assertEqual([self.count(it) for it in ("INBOX", "Sent", "Drafts")], [1, 1, 1])
        self.fail_over()
        self.append("cherries")
        self.assertIn("cherries", self.ask(CALL + "check-recent", _mbox="INBOX", _list=1))

    def test_a_large_mailbox_also_right_after_a_failover(self):
        self.fill()
        # Roundcube caches nothing by default, so each request reaches the gateway.
        self.start_roundcube(f"$config['mail_pagesize'] = {ROWS};")
        self.log_in()
        self.browse("before the failover")
        status = json.loads(self.sh("dagctl status --wait-healthy --timeout 120 -o json"))
        self.sh(f"dagctl local kill {status['databases'][0]['active']}")
        self.browse("right after the active node was killed")

    def fill(self) -> None:
        with self.login() as imap:
            for first in range(0, MESSAGES, 500):
                batch = map(message, range(first, min(first + 500, MESSAGES)))
                imap.send(b"t APPEND INBOX" + b"".join(b" {%d+}\r\n%s" % (len(it), it) for it in batch) + b"\r\n")
                self.assertRegex(imap.readline(), b"^t OK")

    def browse(self, when: str) -> None:
        numbers = range(MESSAGES)
        by_date = sorted(numbers, key=minute, reverse=True)
        with_word = [it for it in by_date if it % 997 == 0]
        from_sender = [it for it in by_date if it % 499 == 42]
        times = []
        for name, request, expected, page in [
            ("list by subject", "list&_sort=subject_DESC", numbers[::-1], 1),
            ("list by date", "list&_sort=date_DESC", by_date, 1),
            ("second page", "list&_sort=date_DESC&_page=2", by_date, 2),
            ("search in bodies", "search&_q=GR%C3%9CNKOHL&_headers=body", with_word, 1),
            ("search by sender", "search&_q=sender42@&_headers=from", from_sender, 1),
        ]:
            begin = time.monotonic()
            answer = json.loads(self.ask(CALL + request + ("" if "_page" in request else "&_page=1")))
            times.append(f"{name} {time.monotonic() - begin:.2f} s")
            shown = [int(it) for it in re.findall(r"note (\d{7})", answer["exec"])]
            self.assertEqual(shown, list(expected[(page - 1) * ROWS : page * ROWS]), f"{name} {when}")
            self.assertEqual(answer["env"]["messagecount"], len(expected), f"{name} {when}")
        print(f"\n{MESSAGES} messages, {when}: {', '.join(times)}")
