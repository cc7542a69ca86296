"""All nodes are destroyed and restored from the backup while Postfix delivers and mbsync keeps a copy."""

import test_servers
from stage import ANN, Stage, needs

MAILS = 300


class Restore(Stage):
    postfix = test_servers.Servers.postfix

    def local_copy(self) -> dict[str, int]:
        """mbsync's files. Their names have the UIDs and flags, and a new download would have another inode."""
        files = (self.folder / "mail").glob("*/[cn]*/*")
        return {str(file.relative_to(self.folder)): file.stat().st_ino for file in files}

    @needs("postfix")
    @needs("mbsync")
    def test_nothing_bounces_and_nothing_is_downloaded_again(self):
        self.append("apples", "pears", "plums", "quinces")
        with self.login() as imap:
            imap.select()
            imap.store("1", "+FLAGS", "(\\Seen \\Flagged)")
            imap.copy("2", "Trash")
            imap.store("3", "+FLAGS", "(\\Deleted)")
            imap.expunge()
        self.write(
            "rc",
            f"""
            IMAPStore there
            Host localhost
            User {ANN}
            Pass secret
            AuthMechs LOGIN
            CertificateFile cert.pem

            MaildirStore here
            Path ./mail/
            Inbox ./mail/INBOX
            SubFolders Verbatim

            Channel ann
            Far :there:
            Near :here:
            Patterns *
            Create Both
            Expunge Both
            SyncState *
            """,
        )
        self.sh("mkdir mail && mbsync -c rc ann")
        before = self.local_copy()
        self.assertEqual(len(before), 4)

        self.back_up_and_replace_all_nodes()
        self.restart_front()
        self.postfix(24)
        source = self.start(f"smtp-source -d -s 1 -m {MAILS} -l 4000 -f z@example.net -t {ANN} 127.0.0.1:25")
        self.until(lambda: "status=deferred" in self.log())
        self.assertEqual(self.restore(), 1)
        self.assertEqual(source.wait(120), 0)
        self.until(lambda: self.count() == 3 + MAILS, 180)
        self.assertNotIn("status=bounced", self.log())

        said = self.sh("mbsync -c rc -Dn ann 2>&1")
        after = self.local_copy()
        self.assertEqual({name: after.get(name) for name in before}, before)
        self.assertEqual(len(after), len(before) + MAILS)
        self.assertEqual(said.count("BODY.PEEK[]"), MAILS)
        self.assertEqual([self.count(), self.count("Trash"), self.count(search="FLAGGED")], [3 + MAILS, 1, 1])
