"""A front end in miniature, in Python, without anything generated beforehand.

    pip install grpcio grpcio-tools
    PYTHONPATH=proto python3 crates/dag-client/examples/front_end.py \\
        127.1.0.1:7402,127.1.0.2:7402 ann@example.org

The addresses are those of the column CLIENTS of `dagctl status`; name several, so that one may be lost. With TLS,
HOLDFAST_TLS_AUTHORITY, _CERTIFICATE and _KEY name the files; the role `mail` will do, and `creator` for a new mailbox.

It does by hand what a client has to do: ask any node where the mailbox is, repeat with the same id for as long
as it takes, follow the reasons of refusals, begin a watch anew when its stream is silent. Every step is checked.
A third argument is a number of mails, four a second, that are delivered and watched at the end: kill or freeze
nodes meanwhile, and each mail is stored and told once all the same.
"""

import os
import sys
import threading
import time
import types
import uuid
from pathlib import Path

import grpc
from google.protobuf import descriptor_pb2  # noqa: F401  (grpcio-tools needs it loaded)

FOLDER = "holdfast/mailbox/v1/"
services = grpc.services(FOLDER + "mailbox_service.proto")
# The messages lie in several files; here they have one name.
v1 = types.SimpleNamespace()
for file in ("common", "mailbox_service", "changes", "search"):
    vars(v1).update(vars(grpc.protos(f"{FOLDER}{file}.proto")))

MAIL = (
    b"From: Ben <ben@example.org>\r\nTo: Ann <ann@example.org>\r\nSubject: Minutes\r\n"
    b"\r\nNothing was decided.\r\n"
)
# One attempt is short, because a node vouches for itself no longer; patience is the caller's.
ATTEMPT, PATIENCE = 1.5, 60.0
# Between two signs of life of a watch; three missed ones are a broken stream.
HEARTBEAT = 1.0


class Refused(Exception):
    """An answer that a repetition would not change."""

    def __init__(self, reason, text):
        super().__init__(f"{reason}: {text}")
        self.reason = reason


def reason_of(error):
    """The stable reason and its facts, out of google.rpc.ErrorInfo; None where there is none.

    The details are read without the package of google.rpc: two messages of strings.
    """
    for key, value in error.trailing_metadata() or ():
        if key == "grpc-status-details-bin":
            for number, detail in fields(value):
                if number == 3:
                    parts = dict(fields(detail))
                    if parts.get(1, b"").endswith(b"google.rpc.ErrorInfo"):
                        return read_info(parts.get(2, b""))
    return None, {}


def read_info(data):
    reason, facts = None, {}
    for number, value in fields(data):
        if number == 1:
            reason = value.decode()
        elif number == 3:
            pair = dict(fields(value))
            facts[pair.get(1, b"").decode()] = pair.get(2, b"").decode()
    return reason, facts


def fields(data):
    """Fields of a protobuf message whose values have a length."""
    at = 0
    while at < len(data):
        key, at = varint(data, at)
        if key & 7 == 0:
            _, at = varint(data, at)
        else:
            length, at = varint(data, at)
            yield key >> 3, data[at : at + length]
            at += length


def varint(data, at):
    value = shift = 0
    while True:
        byte = data[at]
        value |= (byte & 127) << shift
        at, shift = at + 1, shift + 7
        if byte < 128:
            return value, at


# What a repetition with the same id may change: docs/reference/errors.md.
AGAIN = {
    "NOT_ACTIVE_COPY", "NO_QUORUM", "GATE_CLOSED", "COPY_FAILED", "SHUTTING_DOWN", "OVERLOADED",
    "DISK_LOW", "DEADLINE_EXCEEDED", "OUTCOME_UNKNOWN", "RECORD_CORRUPT", "STALE_LINEAGE",
    "MAILBOX_MOVED", "MAILBOX_RESTORING",
}


def connect(address: str) -> grpc.Channel:
    """With the certificates that the environment names."""
    files = [os.environ.get(f"HOLDFAST_TLS_{name}") for name in ("AUTHORITY", "KEY", "CERTIFICATE")]
    if not files[0]:
        return grpc.insecure_channel(address)
    texts = [Path(file).read_bytes() if file else None for file in files]
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(*texts))


class FrontEnd:
    def __init__(self, addresses):
        self.nodes = addresses
        self.active = addresses[0]

    def call(self, method, request):
        """Repeats a call with the same ids until an answer comes that counts."""
        end = time.monotonic() + PATIENCE
        while True:
            asked = self.active
            with connect(asked) as channel:
                stub = services.MailboxServiceStub(channel)
                try:
                    answer = getattr(stub, method)(request, timeout=ATTEMPT)
                    return list(answer) if hasattr(answer, "__next__") else answer
                except grpc.RpcError as error:
                    reason, facts = reason_of(error)
                    if reason is not None and reason not in AGAIN:
                        raise Refused(reason, error.details()) from error
                    if time.monotonic() > end:
                        raise
            self.go_on(asked, facts.get("active_endpoint", ""))
            time.sleep(0.05)

    def go_on(self, asked, hint=""):
        """To the node that a refusal names, else to the next one. A hint is a URI; Python wants host:port."""
        hint = hint.split("://")[-1]
        following = self.nodes[(self.nodes.index(asked) + 1) % len(self.nodes)] if asked in self.nodes else self.nodes[0]
        self.active = hint if hint and hint != asked else following

    def locate(self, address):
        answer = self.call("LocateMailbox", v1.LocateMailboxRequest(address=address))
        self.active = answer.active_endpoint.split("://")[-1] or self.active
        return answer.mailbox

    def watch(self, mailbox, known):
        """Tells each change after the MODSEQ `known` once, whichever node is active."""
        while True:
            watched = v1.WatchedMailbox(mailbox=mailbox, since_modseq=known)
            request = v1.WatchMailboxesRequest(
                mailboxes=[watched], heartbeat_ms=int(HEARTBEAT * 1000)
            )
            asked = self.active
            with connect(asked) as channel:
                stream = services.MailboxServiceStub(channel).WatchMailboxes(request)
                try:
                    while True:
                        # A node that is frozen closes no connection: only its silence tells.
                        silence = threading.Timer(3 * HEARTBEAT, stream.cancel)
                        silence.start()
                        try:
                            event = next(stream)
                        finally:
                            silence.cancel()
                        if event.HasField("overflow"):
                            raise RuntimeError("more than a watch tells: ask GetChanges since `known`")
                        if event.changed.modseq > known:
                            known = event.changed.modseq
                            yield from event.changed.changes
                except (grpc.RpcError, StopIteration) as ended:
                    reason, facts = reason_of(ended) if isinstance(ended, grpc.RpcError) else (None, {})
                    if reason is not None and reason not in AGAIN:
                        raise Refused(reason, ended.details()) from ended
            self.go_on(asked, facts.get("active_endpoint", ""))
            time.sleep(0.05)


def new_id():
    return str(uuid.uuid4())


def one(uid):
    return v1.UidSet(ranges=[v1.UidRange(first=uid, last=uid)])


def delivery_to(mailbox, address):
    """One message, under one id for all its attempts."""
    header = v1.DeliverHeader(
        delivery_id=new_id(),
        database_id=mailbox.database_id,
        envelope_from="ben@example.org",
        recipients=[v1.Recipient(mailbox_id=mailbox.mailbox_id, address=address)],
        size=len(MAIL),
    )
    return v1.DeliverMessageRequest(header=header, content=MAIL)


def main(nodes, address, mails):
    front_end = FrontEnd(nodes)
    try:
        front_end.locate(address)
    except Refused as refused:
        if refused.reason != "MAILBOX_NOT_FOUND":
            raise
        front_end.call("CreateMailbox", v1.CreateMailboxRequest(address=address, request_id=new_id()))
    mailbox = front_end.locate(address)
    folders = front_end.call("ListFolders", v1.ListFoldersRequest(mailbox=mailbox)).folders
    inbox = next(folder for folder in folders if folder.special_use == v1.SPECIAL_USE_INBOX)

    uid = deliver(front_end, mailbox, address)
    read(front_end, mailbox, inbox.folder_id, uid)
    flag_and_search(front_end, mailbox, inbox.folder_id, uid)
    expunge(front_end, mailbox, inbox.folder_id, uid)
    deliver_and_watch(front_end, mailbox, address, mails)
    print("everything as promised")


def deliver(front_end, mailbox, address):
    get = v1.GetMailboxRequest(mailbox=mailbox)
    since = front_end.call("GetMailbox", get).mailbox.highest_modseq
    delivery = delivery_to(mailbox, address)
    first = front_end.call("DeliverMessage", delivery).delivered.results[0]
    # The answer was lost, and it is sent again: nothing is stored twice.
    again = front_end.call("DeliverMessage", delivery).delivered.results[0]
    assert first.code == v1.DELIVER_CODE_STORED, first
    assert (again.code, again.uid) == (v1.DELIVER_CODE_DUPLICATE, first.uid), again
    since_then = v1.GetChangesRequest(mailbox=mailbox, since_modseq=since)
    changes = front_end.call("GetChanges", since_then).changes
    assert [change.uid for change in changes] == [first.uid], changes
    return first.uid


def fetch_of(mailbox, folder_id, uid):
    return v1.FetchMessageRequest(
        mailbox=mailbox, folder_id=folder_id, uid=uid, content=True, view=v1.MESSAGE_VIEW_FULL
    )


def read(front_end, mailbox, folder_id, uid):
    frames = front_end.call("FetchMessage", fetch_of(mailbox, folder_id, uid))
    assert b"".join(frame.chunk.data for frame in frames) == MAIL
    envelope = frames[0].message.envelope
    # `from` is a word of Python: such a field is read by its name.
    sender = getattr(envelope, "from")[0]
    assert (envelope.subject, sender.address) == ("Minutes", "ben@example.org"), envelope


def flag_and_search(front_end, mailbox, folder_id, uid):
    flags = v1.StoreFlagsRequest(
        mailbox=mailbox, folder_id=folder_id, request_id=new_id(), uids=one(uid),
        operation=v1.FLAG_OPERATION_ADD, system_flags=v1.SYSTEM_FLAG_SEEN, keywords=["$Work"],
    )
    assert front_end.call("StoreFlags", flags).changed == one(uid)
    # Whole words, in one folder a call.
    criteria = v1.SearchCriteria(
        with_keywords=["$Work"], header=[v1.HeaderWords(field="subject", text="minutes")]
    )
    search = v1.SearchMessagesRequest(mailbox=mailbox, folder_id=folder_id, criteria=criteria)
    found = front_end.call("SearchMessages", search).messages
    assert [message.uid for message in found] == [uid], found


def expunge(front_end, mailbox, folder_id, uid):
    request = v1.ExpungeMessagesRequest(
        mailbox=mailbox, folder_id=folder_id, request_id=new_id(), uids=one(uid)
    )
    assert front_end.call("ExpungeMessages", request).vanished == one(uid)
    try:
        front_end.call("FetchMessage", fetch_of(mailbox, folder_id, uid))
    except Refused as refused:
        assert refused.reason == "MESSAGE_NOT_FOUND", refused
    else:
        raise AssertionError("it was expunged")


def deliver_and_watch(front_end, mailbox, address, mails):
    get = v1.GetMailboxRequest(mailbox=mailbox)
    since = front_end.call("GetMailbox", get).mailbox.highest_modseq
    told = []

    def look():
        # A connection of its own, as another session has one.
        for change in FrontEnd(front_end.nodes).watch(mailbox, since):
            told.append(change.uid)
            if len(told) == mails:
                return

    watching = threading.Thread(target=look, daemon=True)
    watching.start()
    stored = []
    for _ in range(mails):
        answer = front_end.call("DeliverMessage", delivery_to(mailbox, address))
        stored.append(answer.delivered.results[0].uid)
        time.sleep(0.25)
    watching.join(PATIENCE)
    assert told == stored, (told, stored)
    print(f"{mails} mails stored, and each told once")


if __name__ == "__main__":
    if len(sys.argv) not in (3, 4):
        sys.exit(f"usage: {sys.argv[0]} ADDRESS:PORT[,ADDRESS:PORT...] MAILBOX [MAILS]")
    main(sys.argv[1].split(","), sys.argv[2], int(sys.argv[3]) if len(sys.argv) == 4 else 3)
