// Delivers each line of the input, watches it arrive, and reads the INBOX: node front_end.js PROTO_DIR SOCKET ADDRESS
const grpc = require("@grpc/grpc-js");
const { loadSync } = require("@grpc/proto-loader");
const { promisify } = require("node:util");

const [proto, path, address] = process.argv.slice(2);
const options = { includeDirs: [proto], enums: String, longs: String, defaults: true };
const api = grpc.loadPackageDefinition(loadSync("holdfast/mailbox/v1/mailbox_service.proto", options)).holdfast.mailbox.v1;
const store = new api.MailboxService(`unix:${path}`, grpc.credentials.createInsecure(), { "grpc.default_authority": "localhost" });

// Follows the one rule: on UNAVAILABLE, repeat with the same ID. Every other status is final.
async function repeat(attempt) {
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (error.code !== grpc.status.UNAVAILABLE) throw error;
      await new Promise((resume) => setTimeout(resume, 500));
    }
  }
}
const call = (method, request) => repeat(() => promisify(store[method]).call(store, request));

async function watch(watched) {
  for await (const { changed, overflow } of store.WatchMailboxes({ mailboxes: [watched] })) {
    for (const { kind, uid } of changed?.changes ?? []) if (kind === "CHANGE_KIND_CREATED") console.log(`watched ${uid}`);
    if (overflow) console.log(`too many changes: call GetChanges since ${watched.sinceModseq}`);
    watched.sinceModseq = (changed ?? overflow)?.modseq ?? watched.sinceModseq;
  }
}

async function main() {
  const { mailbox } = await call("LocateMailbox", { address });
  const [{ folderId, highestModseq }] = (await call("ListFolders", { mailbox, path: "INBOX" })).folders;
  const watched = { mailbox, sinceModseq: highestModseq };
  repeat(() => watch(watched));
  for await (const line of require("node:readline").createInterface(process.stdin)) {
    const header = { deliveryId: crypto.randomUUID(), recipients: [{ address }] };
    const { delivered } = await call("DeliverMessage", { header, content: Buffer.from(`Subject: ${line}\r\n\r\n`) });
    console.log(`stored ${delivered.results[0].uid}`);
  }
  let page = {};
  do {
    page = await call("ListMessages", { mailbox, folderId, pageToken: page.nextPageToken });
    for (const { uid } of page.messages) {
      const frames = await repeat(() => store.FetchMessage({ mailbox, folderId, uid, content: true }).toArray());
      console.log(`fetched ${uid} ${Buffer.concat(frames.flatMap((it) => it.chunk?.data ?? [])).toString().split("\r\n")[0]}`);
    }
  } while (page.nextPageToken);
}
main().then(() => process.stdout.write("", () => process.exit()));
