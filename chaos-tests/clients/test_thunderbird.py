"""Thunderbird in a window, driven by Marionette. With HOLDFAST_KEEP its folder keeps thunderbird.png."""

import base64
import json
import socket

from stage import ANN, Stage, listens, needs

PREFERENCES = {
    "mail.accountmanager.accounts": "account1",
    "mail.accountmanager.defaultaccount": "account1",
    "mail.account.account1.server": "server1",
    "mail.account.account1.identities": "id1",
    "mail.identity.id1.useremail": ANN,
    "mail.identity.id1.valid": True,
    "mail.server.server1.type": "imap",
    "mail.server.server1.hostname": "127.0.0.1",
    "mail.server.server1.userName": ANN,
    "mail.server.server1.login_at_startup": False,
    "mail.server.server1.check_new_mail": False,
    "mail.shell.checkDefaultClient": False,
    "network.manage-offline-status": False,
    "offline.autoDetect": False,
}
NAMES = """
    const server = MailServices.accounts.getIncomingServer("server1");
    const folder = name => server.rootFolder.getFolderWithFlags(Ci.nsMsgFolderFlags[name]);
    const mail = subject => [...folder("Inbox").messages].find(it => it.subject == subject);
    const pane = document.getElementById("tabmail").tabInfo[0].chromeBrowser.contentWindow;
"""


class Thunderbird(Stage):
    def call(self, command, **parameters):
        request = json.dumps([0, 1, command, parameters])
        self.marionette.sendall(f"{len(request)}:{request}".encode())
        _, _, error, result = self.answer()
        self.assertIsNone(error)
        return result.get("value")

    def answer(self):
        length = int(b"".join(iter(lambda: self.answers.read(1) or b":", b":")))
        return json.loads(self.answers.read(length))

    def script(self, text):
        return self.call("WebDriver:ExecuteScript", script=NAMES + text, args=[])

    @needs("thunderbird")
    @needs("Xvfb")
    def test_thunderbird(self):
        self.restart_front(insecure=True)
        self.append("apples", "pears", "plums")
        self.write("profile/user.js", "".join(f"user_pref({json.dumps(it)[1:-1]});\n" for it in PREFERENCES.items()))
        self.start("Xvfb :77 -nolock -screen 0 1280x800x24")
        self.sh("sleep 2")
        self.start("env HOME=$PWD DISPLAY=:77 thunderbird --profile profile --marionette --remote-allow-system-access")
        self.until(lambda: listens(2828), 120)
        self.sh("sleep 2")
        self.marionette = self.enterContext(socket.create_connection(("127.0.0.1", 2828)))
        self.answers = self.enterContext(self.marionette.makefile("rb"))
        self.answer()
        self.call("WebDriver:NewSession")
        self.call("Marionette:SetContext", value="chrome")
        self.script('server.password = "secret"; server.performExpand(null); pane.displayFolder(folder("Inbox"))')
        self.until(lambda: self.script('return !!mail("plums") && !!folder("SentMail") && !!folder("Drafts")'))

        self.script('pane.selectMessage(mail("apples"))')
        self.until(lambda: self.count(search="SEEN") == 1)
        self.script("""
            const search = Cc["@mozilla.org/messenger/searchSession;1"].createInstance(Ci.nsIMsgSearchSession);
            const term = search.createTerm(), value = term.value;
            term.attrib = value.attrib = Ci.nsMsgSearchAttrib.Body;
            [value.str, term.op, term.value, term.booleanAnd] = ["ears", Ci.nsMsgSearchOp.Contains, value, true];
            search.appendTerm(term);
            search.addScopeTerm(Ci.nsMsgSearchScope.onlineMail, folder("Inbox"));
            search.registerListener({ onSearchHit: it => pane.hit = it.subject, onSearchDone() {}, onNewSearch() {} });
            (pane.kept = search).search(null);
        """)
        self.until(lambda: self.script("return pane.hit") == "pears")
        move = 'MailServices.copy.copyMessages(folder("Inbox"), [mail("pears")], folder("SentMail"), true, null, null, false)'
        self.script(move)
        self.until(lambda: self.count("Sent") == 1)
        self.script('folder("Inbox").deleteMessages([mail("plums")], null, false, false, null, false)')
        self.until(lambda: self.count("Trash") == 1)

        self.fail_over()
        self.append("cherries")
        self.until(lambda: self.script('return !!mail("cherries")'))
        (self.folder / "thunderbird.png").write_bytes(base64.b64decode(self.call("WebDriver:TakeScreenshot")))
        self.script('goDoCommand("cmd_newMessage")')
        composer = 'Services.wm.getMostRecentWindow("msgcompose")'
        self.until(lambda: self.script(f"return {composer}?.composeEditorReady"))
        self.script(f"{composer}.SaveAsDraft()")
        self.until(lambda: self.count("Drafts") == 1)
