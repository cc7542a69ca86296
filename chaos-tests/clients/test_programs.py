"""Mail programs read and file."""

import imaplib
import os
import re
import signal
import socket
import unittest
from importlib.util import find_spec
from pathlib import Path

from stage import ANN, Stage, needs


class Programs(Stage):
    @needs("gsasl")
    def test_logins(self):
        with imaplib.IMAP4("localhost") as plain:
            self.assertRaisesRegex(plain.error, "PRIVACYREQUIRED", plain.login, ANN, "secret")
        gsasl = "gsasl --imap --no-cb --x509-ca-file cert.pem -m SCRAM-SHA-256 localhost 143"
        self.sh(f"{gsasl} -a {ANN} -p secret && ! {gsasl} -a {ANN} -p wrong && ! {gsasl} -a nobody -p secret")
        before = self.login()
        self.certify()
        self.front.send_signal(signal.SIGHUP)
        self.until(lambda: "reloaded tls.certificate" in self.log())
        self.assertEqual([it.noop()[0] for it in (before, self.login())], ["OK", "OK"])

    @unittest.skipUnless(find_spec("imapclient"), "python3-imapclient is not installed")
    def test_imapclient_reads_what_imap_proto_has_no_grammar_for(self):
        from imapclient import IMAPClient
        from imapclient.response_parser import parse_response

        self.append("apples", "pears")
        with IMAPClient("localhost", ssl_context=self.tls) as imap:
            imap.login(ANN, "secret")
            imap.enable("CONDSTORE")
            self.assertEqual(imap.namespace().personal, (("", "/"),))
            self.assertEqual(imap.folder_status("INBOX", ["DELETED"]), {b"DELETED": 0})
            imap.create_folder("fruit/grün")
            imap.subscribe_folder("fruit/grün")
            imap.select_folder("INBOX")
            items = "BODY BINARY.PEEK[1] BINARY.SIZE[1] EMAILID THREADID SAVEDATE PREVIEW MODSEQ".split()
            mail = imap.fetch([2], items)[2]
            self.assertEqual((mail[b"BODY"][:2], mail[b"BINARY[1]"]), ((b"text", b"plain"), b"About pears.\r\n"))
            self.assertEqual((mail[b"PREVIEW"], len(mail[b"EMAILID"]), len(mail)), (b"About pears.", 1, 9))
            self.assertEqual(imap.search("MODSEQ 1").modseq, mail[b"MODSEQ"][0])

            def parsed(command, kind):
                imap._imap._simple_command(*command.split())
                return parse_response(imap._imap.untagged_responses.pop(kind))

            self.assertEqual(parsed("SEARCH RETURN (MAX COUNT) ALL", "ESEARCH")[1:], (b"MAX", 2, b"COUNT", 2))
            listed = parsed('LIST (SUBSCRIBED RECURSIVEMATCH) "" f%', "LIST")
            self.assertEqual(listed[2:], (b"fruit", (b"CHILDINFO", (b"SUBSCRIBED",))))

    def test_an_auth_socket_that_hangs(self):
        self.restart_front('dovecot_socket = "silent"')
        with socket.create_server(str(self.folder / "silent"), family=socket.AF_UNIX):
            self.assertRaisesRegex(imaplib.IMAP4.error, "UNAVAILABLE", self.login)

    @needs("mutt")
    @needs("tmux")
    def test_mutt(self):
        self.append("apples", "pears", "plums")
        settings = f"""
            set folder=imaps://localhost spoolfile=+INBOX postponed=+Drafts trash=+Trash imap_user={ANN}
            set imap_pass=secret ssl_ca_certificates_file=cert.pem header_cache=cache editor=true sort=mailbox-order
            set imap_idle imap_condstore imap_qresync timeout=1 mail_check=1 sleep_time=0 hostname=example.org
            set delete=yes noconfirmappend abort_unmodified=no noresolve
        """
        self.write("muttrc", settings)
        self.sh("tmux -S tmux new -d 'mutt -n -F muttrc'")
        self.addCleanup(self.sh, "tmux -S tmux kill-server")

        def press(keys, shown):
            self.sh(f"tmux -S tmux send-keys {keys}")
            self.until(lambda: re.search(shown, self.sh("tmux -S tmux capture-pane -p | tee -a log")), 20)

        press("''", "plums")
        press("l '=b pears' Enter Enter", "About pears")
        press("q s C-u =Sent Enter l C-u all Enter 1 Enter d '$'", "Msgs:1")
        press("m z@example.net Enter draft Enter", "Compose")
        press("P", "postponed")
        self.fail_over()
        self.append("cherries")
        press("''", "cherries")
        self.assertEqual([self.count(it) for it in ("INBOX", "Sent", "Trash", "Drafts")], [2, 1, 1, 1])

    @needs("offlineimap")
    def test_offlineimap(self):
        self.append("apples", "pears", "plums")
        settings = f"""
            [general]
            accounts = ann
            metadata = meta
            [Account ann]
            localrepository = here
            remoterepository = there
            [Repository here]
            type = Maildir
            localfolders = mail
            [Repository there]
            type = IMAP
            remotehost = localhost
            remoteuser = {ANN}
            remotepass = secret
            sslcacertfile = cert.pem
        """
        self.write("rc", settings)
        self.sh("offlineimap -c rc && cd mail && mkdir -p A/cur A/new A/tmp && cp -r A A.B")
        self.sh("cd mail/INBOX/new && set -- * && rm $1 && mv $2 ../../A.B/new && mv $3 ../cur/${3}S")
        self.sh("offlineimap -c rc")
        self.assertEqual([self.count(), self.count(search="SEEN"), self.count("A/B")], [1, 1, 1])

    @unittest.skipUnless("MAIL_CORPUS" in os.environ, "MAIL_CORPUS names no folder of mails")
    def test_corpus(self):
        mails = [path.read_bytes() for path in sorted(Path(os.environ["MAIL_CORPUS"]).rglob("*")) if path.is_file()]
        with socket.create_connection(("127.0.0.1", 24)) as lmtp, lmtp.makefile("rb") as replies:
            for number, mail in enumerate(mails):
                commands = f"LHLO x\r\nXFORWARD IDENT={number}\r\nMAIL FROM:<>\r\nRCPT TO:<{ANN}>\r\n"
                lmtp.sendall(f"{commands}BDAT {len(mail)} LAST\r\n".encode() + mail)
                self.assertIn(b"stored", next(it for it in replies if b"stored" in it or it[:1] != b"2"))
        imap, found = self.login(), []
        for folder in ("INBOX", "Junk"):
            imap.select(folder)
            for head, mail in filter(None, imap.uid("FETCH", "1:*", "(RFC822.SIZE BODY.PEEK[])")[1][::2]):
                self.assertIn(b"SIZE %d " % len(mail), head)
                found.append(mail.split(b"(envelope-from <>)\r\n", 1)[1])
        self.assertTrue(sorted(found) == sorted(re.sub(rb"\r?\n", b"\r\n", it) for it in mails))
