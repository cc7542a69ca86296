// What people do with the console. Elements are found by the words that people read.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

const PLANS_MAX = 120;

export async function signIn(user) {
  await user.follow(user.button("Sign in"));
  await user.see(user.link("Databases"));
}

export async function visit(user, { path }) {
  await user.visit(path);
}

// Waits until the open page has this text. Gives the text of its content.
export async function see(user, { text, within = "main" }) {
  await user.see(user.page.locator(within).filter({ hasText: text }));
  return user.page.locator("main").innerText();
}

export async function move(user, { database, to, reason }) {
  await openDatabase(user, database);
  await user.follow(user.link(new RegExp(`^Plan switchover to ${to}`)));
  await user.see(user.page.getByText(`dagctl db move ${database} --to ${to}`));
  await user.fill(user.field("Reason"), reason);
  await user.follow(user.button("Move database"));
  await done(user);
}

// Opens a plan that must be refused. Gives the names of its failing checks.
export async function refused(user, { path }) {
  await user.visit(path);
  assert.equal(await user.page.locator("#apply").count(), 0, "a refused plan can be applied");
  return user.page.locator("#failing b code").allInnerTexts();
}

// Starts a throttled reseed, and watches its progress grow without a reload.
export async function reseed(user, { path, reason }) {
  await user.visit(path);
  await user.fill(user.field("Reason"), reason);
  await user.follow(user.button("Reseed copy"));
  const progress = user.page.locator("progress[value]").first();
  await user.see(progress);
  const first = await progress.evaluate((it) => it.position);
  await user.page.waitForFunction((it) => document.querySelector("progress")?.position > it, first, {
    polling: 100,
  });
  await done(user);
}

// Goes from the overview to a plan that can be applied. Gives its loss statement: for each database, the time
// after which mail may be missing.
export async function planActivation(user, { site }) {
  const plan = user.link(`Plan activation of ${site}…`);
  await user.see(plan);
  await user.follow(plan);
  for (let plans = 1; !(await user.page.locator("#apply").count()); plans++) {
    assert(plans < PLANS_MAX, "the plan is still refused");
    await sleep(500);
    await user.follow(user.link("Plan again"));
  }
  return lossStatement(user);
}

// Confirms the open plan, and each plan that replaces it. Gives the loss statement of the one that was applied.
export async function activate(user, { site, reason }) {
  for (let plans = 1; plans < PLANS_MAX; plans++) {
    const statement = await lossStatement(user);
    await user.fill(user.field("Reason"), reason);
    await user.fill(user.field(`Type ${site} to confirm`), site);
    for (const box of await user.field(/I confirm that/).all()) await user.check(box);
    await user.follow(user.button("Activate site"));
    if (await user.page.locator("#changed").count()) continue;
    await done(user);
    return statement;
  }
  assert.fail("the plan keeps changing");
}

// Gives the text of the result.
export async function search(user, { term }) {
  await user.follow(user.link("Mailboxes"));
  await user.fill(user.field("Address, domain, Message-ID or queue ID"), term);
  await user.follow(user.button("Search"));
  assert.match(user.page.url().slice(user.root.length), /^\/mailboxes\?search=[0-9a-f-]{36}$/);
  return user.page.locator("main").innerText();
}

// Asks for the plan of a new user.
export async function planUser(user, { address, password }) {
  await user.follow(user.link("Mailboxes"));
  await user.fill(user.page.getByLabel("Address", { exact: true }), address);
  await user.fill(user.field("Password"), password);
  await user.follow(user.button("Add the user…"));
}

// Asks for the plan that recovers the only deleted message on the open page.
export async function planRecovery(user) {
  await user.follow(user.button("Recover…"));
}

// Applies the open plan of a change to a mailbox. Gives the text of the result.
export async function applyChange(user, { reason }) {
  await user.fill(user.field("Reason or ticket"), reason);
  await user.follow(user.button("Apply"));
  return user.page.locator("main").innerText();
}

// Leaves the open page and returns with the browser's Back button. Gives the text of its content.
export async function comeBack(user) {
  await user.follow(user.link("Databases"));
  await user.page.goBack();
  await user.awaitResult();
  return user.page.locator("main").innerText();
}

// Opens a page that has to say that it is working, and does not wait for its result.
export async function begin(user, { path }) {
  assert.equal((await user.page.goto(user.root + path)).status(), 202);
}

export async function result(user) {
  await user.awaitResult();
  return user.page.locator("main").innerText();
}

// Puts the focus on a link, where `keptFocus` expects it after the page has changed.
export async function focus(user, { link }) {
  await user.link(link).focus();
}

export async function keptFocus(user, { link }) {
  assert.equal(await user.link(link).and(user.page.locator(":focus")).count(), 1, "the focus is lost");
}

async function openDatabase(user, database) {
  await user.follow(user.link("Databases"));
  await user.follow(user.link(database));
}

function done(user) {
  return user.see(user.page.locator("#state").filter({ hasText: "Done" }));
}

async function lossStatement(user) {
  const rows = user.page.locator("#consequences tr[data-database]");
  const read = (all) => all.map((row) => [row.dataset.database, row.querySelector("time")?.dateTime ?? null]);
  return Object.fromEntries(await rows.evaluateAll(read));
}
