// Keeps a page current. Every page works without this script.
//
// If <main> has `data-poll`, that address is fetched each second, and every element with an id and
// `data-live` is brought in line with its namesake in the response. Elements are patched in place, so
// focus, selection, scroll positions, open <details> and typed text all stay.
//
// If <main> has `data-working`, the page is reloaded as soon as the console has its result.
"use strict";
(async () => {
  if (!document.querySelector("main[data-working]")) return;
  const ask = () => fetch(location.href, { headers: { "Holdfast-Live": "0" }, redirect: "manual" });
  while (await ask().then((response) => response.status === 202, () => false)) {
    await new Promise((wake) => setTimeout(wake, 100));
  }
  location.reload();
})();
(() => {
  const main = document.querySelector("main[data-poll]");
  if (!main) return;
  const [contact, news, pause] = ["contact", "news", "pause"].map((id) => document.getElementById(id));
  const PATIENCE_MS = 4000;
  let { poll: address, turn } = main.dataset;
  let heard = new Date();
  let paused = false;
  let title = document.title;

  function patch(old, fresh) {
    if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
      return;
    }
    if (old.isEqualNode(fresh)) return;
    const isReaders = (name) => name === "open" && old.nodeName === "DETAILS";
    for (const name of old.getAttributeNames()) {
      if (!fresh.hasAttribute(name) && !isReaders(name)) old.removeAttribute(name);
    }
    for (const { name, value } of fresh.attributes) {
      if (old.getAttribute(name) !== value && !isReaders(name)) old.setAttribute(name, value);
    }
    // A link is never turned into another one under the reader's finger.
    const key = (node) => `${node.nodeName} ${node.id || ""} ${node.nodeName === "A" ? node.getAttribute("href") : ""}`;
    const wanted = [...fresh.childNodes];
    const ids = new Set(wanted.map((node) => node.id));
    for (const child of [...old.children]) if (child.id && !ids.has(child.id)) child.remove();
    wanted.forEach((child, at) => {
      const here = old.childNodes[at];
      const match = child.id ? [...old.children].find((it) => it.id === child.id) : here;
      if (match && key(match) === key(child)) {
        if (match !== here) old.insertBefore(match, here);
        patch(match, child);
      } else if (here && !here.id && !child.id) here.replaceWith(child);
      else old.insertBefore(child, here || null);
    });
    while (old.childNodes.length > wanted.length) old.lastChild.remove();
  }

  function show(page) {
    const focused = document.activeElement;
    const region = focused && focused.closest("[data-live]");
    for (const old of document.querySelectorAll("[data-live][id]")) {
      const fresh = page.getElementById(old.id);
      if (fresh) patch(old, fresh);
    }
    if (region && document.activeElement !== focused) {
      const twin = [...region.querySelectorAll("a[href]")].find((it) => it.href === focused.href);
      const byId = focused.id && document.getElementById(focused.id);
      (focused.isConnected ? focused : byId || twin || main).focus({ preventScroll: true });
    }
    if (page.title && page.title !== title) news.textContent = title = page.title;
    ({ poll: address, turn } = page.querySelector("main").dataset);
  }

  function warn(why, offersReload) {
    const text = why ? `${why} This page shows the state of ${heard.toISOString().slice(11, 19)} UTC. ` : "";
    document.body.classList.toggle("adrift", Boolean(why));
    document.title = why ? `Not current · ${title}` : title;
    if (contact.dataset.text === text) return;
    contact.textContent = contact.dataset.text = text;
    if (offersReload) contact.append(Object.assign(document.createElement("a"), { href: location.pathname + location.search, textContent: "Reload" }));
  }

  async function refresh() {
    try {
      const headers = { "Holdfast-Live": turn || "0" };
      const response = await fetch(address, { headers, redirect: "manual", signal: AbortSignal.timeout(PATIENCE_MS) });
      if (response.ok) {
        const page = new DOMParser().parseFromString(await response.text(), "text/html");
        if (paused) return;
        show(page);
        heard = new Date();
        warn("");
      } else if ([0, 401, 403].includes(response.status)) warn("You are no longer signed in or allowed to see this.", true);
      else warn(`The console responds with error ${response.status}.`, true);
    } catch {
      warn("No contact with this console. Try the console of another site.");
    }
  }

  async function run() {
    // A page with a turn is held by the console until something changes, so it may ask again sooner.
    while (address) {
      const wait = document.hidden ? 10000 : turn && !contact.textContent ? 200 : 1000;
      await new Promise((wake) => {
        setTimeout(wake, wait);
        document.onvisibilitychange = wake;
      });
      if (!paused) await refresh();
    }
    pause.hidden = true;
  }

  pause.hidden = false;
  pause.addEventListener("click", () => {
    paused = !paused;
    pause.textContent = paused ? "Resume" : "Pause";
    warn(paused ? "Updates are paused." : "");
  });
  run();
})();
