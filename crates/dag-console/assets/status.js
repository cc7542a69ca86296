// Keeps a public page current, and says so when it is not.
"use strict";
(() => {
  const STALE_MS = 180000;
  const RELOAD_MS = 20000;
  const dateOf = (page) => Number(page.querySelector("[data-updated]")?.dataset.updated);
  // The server's clock minus the reader's, which may be wrong.
  let offset = 0;

  function judge() {
    const isStale = Math.abs(Date.now() + offset - dateOf(document)) > STALE_MS;
    document.getElementById("stale").hidden = !isStale;
    document.body.dataset.stale = isStale;
  }

  async function reload() {
    const options = { cache: "no-cache", signal: AbortSignal.timeout(5000) };
    const response = await fetch(location.pathname, options);
    const served = Date.parse(response.headers.get("date"));
    if (served) offset = served + 1000 * Number(response.headers.get("age")) - Date.now() || 0;
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok || !dateOf(page)) return;
    const parts = [...document.querySelectorAll("[data-live]")];
    // A page with another layout cannot be brought up to date, so it keeps its date.
    if (!document.querySelector("main>[data-live]") || parts.some((it) => !page.getElementById(it.id))) return;
    for (const part of parts) {
      const fresh = page.getElementById(part.id);
      if (!part.isEqualNode(fresh)) part.replaceWith(fresh);
    }
    document.title = page.title;
  }

  const refresh = () => reload().catch(() => {}).then(judge);
  refresh();
  setInterval(refresh, RELOAD_MS);
  document.addEventListener("visibilitychange", () => document.hidden || refresh());
})();
