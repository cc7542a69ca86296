// Finds the browser on PATH, and the packages where `tools/browser install` puts them.

import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { delimiter, join } from "node:path";

const { HOLDFAST_CACHE, XDG_CACHE_HOME, HOME } = process.env;
const cache = HOLDFAST_CACHE || `${XDG_CACHE_HOME || `${HOME}/.cache`}/holdfast`;
const require = createRequire(`${cache}/tools/browser/`);

export function load(name) {
  try {
    return require(name);
  } catch (cause) {
    throw new Error(`${name} is missing. Install it with: tools/browser install`, { cause });
  }
}

export function launch() {
  const folders = (process.env.PATH ?? "").split(delimiter);
  const paths = ["chromium", "chromium-browser"].flatMap((name) => folders.map((it) => join(it, name)));
  const executablePath = process.env.HOLDFAST_CHROMIUM ?? paths.find(existsSync);
  if (!executablePath) throw new Error("Chromium is not on PATH. Install it, or set HOLDFAST_CHROMIUM.");
  // The browser talks to the console under test and to nothing else.
  const args = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*, EXCLUDE localhost",
  ];
  return load("playwright-core").chromium.launch({ executablePath, args });
}
