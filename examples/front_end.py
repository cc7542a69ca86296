"""Delivers each line of the input, watches it arrive, and reads the INBOX: front_end.py SOCKET ADDRESS"""

import sys
import threading
import time
import uuid

import grpc

from holdfast.mailbox.v1 import changes_pb2, mailbox_service_pb2, mailbox_service_pb2_grpc

path, address = sys.argv[1:]
channel = grpc.insecure_channel(f"unix:{path}", [("grpc.default_authority", "localhost")])
store, api = mailbox_service_pb2_grpc.MailboxServiceStub(channel), mailbox_service_pb2


def repeat(call, request):
    """Follows the one rule: on UNAVAILABLE, repeat with the same ID. Every other status is final."""
    while True:
        try:
            return call(request)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.UNAVAILABLE:
                raise
            time.sleep(0.5)


def watch(request):
    watched = request.mailboxes[0]
    for event in store.WatchMailboxes(request):
        for change in event.changed.changes:
            if change.kind == changes_pb2.CHANGE_KIND_CREATED:
                print(f"watched {change.uid}\n", end="", flush=True)
        if event.HasField("overflow"):
            print("too many changes: call GetChanges since", watched.since_modseq, flush=True)
        watched.since_modseq = max(watched.since_modseq, event.changed.modseq, event.overflow.modseq)


mailbox = repeat(store.LocateMailbox, api.LocateMailboxRequest(address=address)).mailbox
inbox = repeat(store.ListFolders, api.ListFoldersRequest(mailbox=mailbox, path="INBOX")).folders[0]
since = changes_pb2.WatchMailboxesRequest(mailboxes=[{"mailbox": mailbox, "since_modseq": inbox.highest_modseq}])
threading.Thread(target=repeat, args=(watch, since), daemon=True).start()

for line in sys.stdin:
    header = {"delivery_id": str(uuid.uuid4()), "recipients": [{"address": address}]}
    delivery = api.DeliverMessageRequest(header=header, content=f"Subject: {line.strip()}\r\n\r\n".encode())
    print(f"stored {repeat(store.DeliverMessage, delivery).delivered.results[0].uid}\n", end="", flush=True)

listing = api.ListMessagesRequest(mailbox=mailbox, folder_id=inbox.folder_id)
while True:
    page = repeat(store.ListMessages, listing)
    for message in page.messages:
        fetch = api.FetchMessageRequest(mailbox=mailbox, folder_id=inbox.folder_id, uid=message.uid, content=True)
        content = repeat(lambda it: b"".join(frame.chunk.data for frame in store.FetchMessage(it)), fetch)
        print("fetched", message.uid, content.decode(errors="replace").partition("\r\n")[0])
    listing.page_token = page.next_page_token
    if not listing.page_token:
        break
