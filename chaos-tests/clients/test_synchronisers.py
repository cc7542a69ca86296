"""Programs that keep a second copy of a mailbox, and notice every difference."""

import subprocess
import unittest

from stage import ANN, Stage, needs


def has_imapflow() -> bool:
    return subprocess.run("node -e 'require(\"imapflow\")'", shell=True, capture_output=True).returncode == 0


class Synchronisers(Stage):
    @needs("mbsync")
    def test_mbsync(self):
        self.append("apples", "pears", "plums")
        settings = f"""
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
        """
        self.write("rc", settings)
        self.sh("mkdir mail && mbsync -c rc ann && mkdir -p mail/A/cur mail/A/new mail/A/tmp")
        self.sh("cd mail/INBOX/new && set -- * && rm $1 && mv $2 ../../A/new/moved && mv $3 ../cur/${3}S")
        self.sh("mbsync -c rc ann")
        self.assertEqual([self.count(), self.count(search="SEEN"), self.count("A")], [1, 1, 1])

    @needs("interimap")
    def test_interimap(self):
        """Between two mailboxes, with QRESYNC, MULTIAPPEND and COMPRESS."""
        self.sh("dagctl mailbox create bob@example.org")
        self.write("users", f"{ANN}:{{PLAIN}}secret\nbob@example.org:{{PLAIN}}secret\n")
        self.restart_front(insecure=True)
        self.append("apples", "pears", "plums")
        with self.login() as imap:
            imap.select()
            imap.store("2", "+FLAGS", "(ProjectX)")
        side = "type = imap\nhost = localhost\nSTARTTLS = NO\ncompress = YES\npassword = secret\nusername ="
        self.write("rc", f"database = {self.folder}/db\n[local]\n{side} bob@example.org\n[remote]\n{side} {ANN}\n")
        interimap = f"XDG_DATA_HOME={self.folder} interimap --config={self.folder}/rc"
        said = self.sh(f"{interimap} --debug 2>&1")
        self.assertRegex(said, r"(?s)COMPRESS DEFLATE.*APPENDUID \d+ 1:3")
        self.assertNotIn("WARNING", self.sh(f"{interimap} --repair 2>&1"))
        with self.login() as imap:
            imap.select()
            imap.store("1", "+FLAGS", "(\\Deleted)")
            imap.expunge()
        self.sh(interimap)
        copied = self.sh("dagctl mail list bob@example.org")
        self.assertEqual([it in copied for it in ("apples", "pears", "plums")], [False, True, True])

    @unittest.skipUnless(has_imapflow(), "node does not find imapflow in NODE_PATH")
    def test_imapflow(self):
        script = """
            const assert = require("assert");
            const { ImapFlow } = require("imapflow");
            (async () => {
                const auth = { user: process.argv[2], pass: "secret" };
                const imap = new ImapFlow({ host: "localhost", port: 993, secure: true, auth, logger: false });
                await imap.connect();
                assert.equal(imap.capabilities.get("APPENDLIMIT"), 64 << 20);
                const header = "Subject: =?utf-8?Q?Gr=C3=BC=C3=9Fe?=\\r\\nContent-Type: application/octet-stream\\r\\n";
                await imap.append("INBOX", header + "Content-Transfer-Encoding: binary\\r\\n\\r\\nA\\nB\\0C", ["ProjectX"]);
                await imap.mailboxOpen("INBOX");
                await imap.setFlagColor("1", "blue");
                const found = await imap.fetchOne("1", { flags: true, envelope: true, bodyParts: ["1"] }, { binary: true });
                assert.deepEqual([found.envelope.subject, found.flagColor], ["Gr\\u00fc\\u00dfe", "blue"]);
                assert(found.flags.has("ProjectX"));
                assert.equal(found.bodyParts.get("1").toString(), "A\\nB\\0C");
                assert.deepEqual(await imap.search({ since: new Date(Date.now() - 3600e3) }), [1]);
                await imap.messageMove("1", "Trash");
                await imap.logout();
            })();
        """
        self.write("flow.js", script)
        self.sh(f"NODE_EXTRA_CA_CERTS=cert.pem node flow.js {ANN}")
        self.assertEqual([self.count(), self.count("Trash")], [0, 1])
