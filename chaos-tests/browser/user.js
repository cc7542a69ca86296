// A person in front of the console: with a mouse or only a keyboard, and with or without JavaScript.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

const PATIENCE_MS = 90_000;
const TABS_MAX = 300;

export class User {
  // Opens a sign-in link in a new browser profile, and stops before its button.
  static async open(browser, { link, root, keyboard = false, script = true }) {
    const context = await browser.newContext({
      javaScriptEnabled: script,
      viewport: { width: 1440, height: 900 },
      // The service's certificate is from the CA of the test's own cluster.
      ignoreHTTPSErrors: true,
    });
    context.setDefaultTimeout(PATIENCE_MS);
    const user = Object.assign(new User(), { context, root, keyboard, script, faults: [] });
    user.page = await context.newPage();
    user.page.on("pageerror", (error) => user.faults.push(`script: ${error.message}`));
    user.page.on("console", (message) => {
      if (/Content.Security.Policy/i.test(message.text())) user.faults.push(message.text());
    });
    user.page.on("request", (request) => {
      const isOwn = request.url().startsWith(`${new URL(root).origin}/`);
      if (!isOwn) user.faults.push(`loaded from elsewhere: ${request.url()}`);
    });
    await user.page.goto(link);
    return user;
  }

  close() {
    return this.context.close();
  }

  expectNoFaults() {
    assert.deepEqual(this.faults.splice(0), []);
  }

  async describe() {
    const text = await this.page.locator("body").innerText({ timeout: 2000 }).catch(String);
    return `The page ${this.page.url()} reads:\n${text.slice(0, 4000)}`;
  }

  async visit(path) {
    await this.page.goto(this.root + path);
    await this.awaitResult();
  }

  // A plan or a search may first say that it is working, and then replaces itself.
  async awaitResult() {
    await this.page.locator("main:not([data-working])").waitFor();
    await this.page.waitForLoadState("load");
  }

  link(name) {
    return this.page.getByRole("link", { name, exact: true }).first();
  }

  button(name) {
    return this.page.getByRole("button", { name, exact: true });
  }

  field(label) {
    return this.page.getByRole("main").getByLabel(label);
  }

  // Follows a link or sends a form, and waits for the next page.
  async follow(target) {
    await target.waitFor();
    if (this.keyboard) await this.#reach(target);
    await Promise.all([
      this.page.waitForEvent("load"),
      this.keyboard ? this.page.keyboard.press("Enter") : target.click(),
    ]);
    await this.awaitResult();
  }

  async fill(target, text) {
    if (!this.keyboard) return target.fill(text);
    // Reaching a field with Tab selects its text, so typing replaces it.
    await this.#reach(target);
    await this.page.keyboard.type(text);
  }

  async check(target) {
    if (!this.keyboard) return target.check();
    await this.#reach(target);
    await this.page.keyboard.press("Space");
  }

  // Waits for an element. Only somebody without JavaScript reloads the page.
  async see(target) {
    for (const end = Date.now() + PATIENCE_MS; !this.script && !(await target.count()); ) {
      assert(Date.now() < end, `${target} never appeared`);
      await sleep(300);
      await this.page.reload();
    }
    await target.first().waitFor();
  }

  async #reach(target) {
    const focused = target.and(this.page.locator(":focus-visible"));
    for (let tabs = 0; !(await focused.count()); tabs++) {
      assert(tabs < TABS_MAX, `the Tab key does not reach ${target}`);
      await this.page.keyboard.press("Tab");
    }
    const outline = await target.evaluate((it) => getComputedStyle(it).outlineStyle);
    assert.notEqual(outline, "none", `the focus on ${target} is invisible`);
  }
}
