// Checks pages against WCAG 2.2 AA, and takes pictures of them.

import { join } from "node:path";

import { load } from "./chromium.js";

const TAGS = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"];
// The last one is what the other steps expect.
const LOOKS = [
  ["dark", 360],
  ["light", 360],
  ["dark", 1440],
  ["light", 1440],
];

// Gives what is wrong with the open page. With `pictures`, a directory, it also saves each look as NAME-LOOK.png.
export async function inspect({ page }, { name, pictures, quick = false }) {
  const faults = new Set();
  await page.evaluate(load("axe-core").source);
  for (const [colorScheme, width] of quick ? LOOKS.slice(-1) : LOOKS) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    const look = `${name}-${colorScheme}-${width}`;
    for (const fault of await page.evaluate(examine, TAGS)) faults.add(`${look}: ${fault}`);
    if (pictures) await page.screenshot({ path: join(pictures, `${look}.png`), fullPage: true });
  }
  return [...faults];
}

// Follows links from the overview, and inspects one page of each kind. Gives the kinds and the faults.
export async function inspectAll(user, { name, pictures }) {
  const kinds = new Map([["overview", `${user.root}/`]]);
  const faults = [];
  for (const [kind, url] of kinds) {
    const response = await user.page.goto(url);
    await user.awaitResult();
    if ([404, 500].includes(response.status())) faults.push(`a link leads to ${url}: ${response.status()}`);
    for (const link of await user.page.locator("a[href]").evaluateAll((all) => all.map((it) => it.href))) {
      const found = link.startsWith(`${user.root}/`) && kindOf(link.slice(user.root.length));
      if (found && !kinds.has(found)) kinds.set(found, link);
    }
    faults.push(...(await inspect(user, { name: `${name}-${kind}`, pictures })));
  }
  return { kinds: [...kinds.keys()], faults };
}

// Saves the top of the open page.
export async function picture({ page }, { path, height }) {
  await page.setViewportSize({ width: 1440, height });
  await page.screenshot({ path });
  await page.setViewportSize({ width: 1440, height: 900 });
}

// `/databases/DB1` and `/databases/DB2` are of one kind, but two plans are not.
function kindOf(path) {
  const [first, second] = path.split(/[?#]/)[0].split("/").slice(1);
  if (!second) return first || "overview";
  return first === "plan" ? `plan-${second}` : `${first}-one`;
}

// Runs in the page.
async function examine(tags) {
  const { violations } = await axe.run({ runOnly: tags, resultTypes: ["violations"], preload: false });
  const faults = violations.map(({ id, nodes }) => `${id} (${nodes.length}): ${nodes[0].html} ${nodes[0].failureSummary}`);
  const { scrollWidth, clientWidth } = document.documentElement;
  if (scrollWidth > clientWidth) faults.push(`the page is ${scrollWidth} pixels wide`);
  if (document.body.innerText.includes(' class="')) faults.push("a part of the page is escaped, and shows as markup");
  for (const state of document.querySelectorAll(".state")) {
    const hasBoth = state.querySelector("svg") && state.textContent.trim();
    if (!hasBoth) faults.push(`a state without a shape or a word: ${state.outerHTML}`);
  }
  for (const use of document.querySelectorAll("use")) {
    if (!document.querySelector(use.href.baseVal)) faults.push(`there is no shape ${use.href.baseVal}`);
  }
  return faults;
}
