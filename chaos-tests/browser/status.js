// The public status page: a static host for it, its readers, and the form for a note.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { extname, join } from "node:path";

import { load } from "./chromium.js";

const TYPES = {
  ".atom": "application/atom+xml",
  ".css": "text/css",
  ".html": "text/html; charset=utf-8",
  ".js": "text/javascript",
  ".json": "application/json",
  ".svg": "image/svg+xml",
};
// How far the host's clock is ahead.
let aheadMs = 0;

// Serves a directory on loopback as any static host does, and gives its address.
export async function host(_, { directory }) {
  const server = createServer(async (request, response) => {
    const { pathname } = new URL(request.url, "http://host");
    const file = join(directory, pathname === "/" ? "index.html" : pathname);
    const content = await readFile(file).catch(() => null);
    const date = new Date(Date.now() + aheadMs).toUTCString();
    response.writeHead(content ? 200 : 404, { "content-type": TYPES[extname(file)] ?? "text/plain", date });
    response.end(content);
  });
  server.on("connection", (socket) => socket.unref());
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

// Lets so many minutes pass on the clocks of the host and of the reader, and tells whether the page is then stale.
export async function isStale({ page }, { hostMinutes, readerMinutes }) {
  aheadMs = hostMinutes * 60_000;
  await page.clock.setSystemTime(Date.now() + readerMinutes * 60_000);
  await page.reload();
  await page.locator("body[data-stale]").waitFor();
  return page.getByText("This page is out of date.").isVisible();
}

// Reads the feed with the browser's XML parser and with a feed reader's library. Gives the entries, newest first.
export async function feed({ page, root }) {
  const text = await (await page.request.get(`${root}/feed.atom`)).text();
  const contents = await page.evaluate((text) => {
    const feed = new DOMParser().parseFromString(text, "application/xml");
    if (feed.querySelector("parsererror")) throw new Error(feed.documentElement.textContent);
    return [...feed.getElementsByTagNameNS("http://www.w3.org/2005/Atom", "content")].map((it) => it.textContent);
  }, text);
  const { items } = await new (load("rss-parser"))().parseString(text);
  assert.equal(new Set(items.map((it) => it.id)).size, contents.length);
  for (const item of items) {
    assert(item.title && Date.parse(item.isoDate), JSON.stringify(item));
    const { pathname, hash } = new URL(item.link);
    const linked = await page.request.get(root + pathname);
    assert((await linked.text()).includes(`id="${hash.slice(1)}"`), `${item.link} leads nowhere`);
  }
  return contents;
}

// Reads a JSON document, and checks that its times are times.
export async function document({ page, root }, { name }) {
  const text = await (await page.request.get(`${root}/api/v2/${name}.json`)).text();
  return JSON.parse(text, (key, value) => {
    assert(!key.endsWith("_at") || value === null || Date.parse(value) >= 0, `${key}: ${value}`);
    return value;
  });
}

// Sends the form of the console's page Notices.
export async function writeNote(user, { text, stage }) {
  await user.fill(user.field("Public text"), text);
  await user.field("Stage").selectOption(stage);
  await user.follow(user.button("Publish"));
  return user.page.locator("main").innerText();
}
