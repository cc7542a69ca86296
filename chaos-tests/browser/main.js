// Runs the steps that a process test asks for (chaos-tests/cluster/src/chromium.rs).
//
// Each line of the input is {"step": NAME, "with": ARGUMENTS}, and each line of the output {"ok": VALUE} or
// {"error": TEXT}. The browser closes when the input ends.

import { createInterface } from "node:readline";

import * as audit from "./audit.js";
import { launch } from "./chromium.js";
import * as customers from "./customers.js";
import * as status from "./status.js";
import * as tasks from "./tasks.js";
import { User } from "./user.js";

const steps = { ...audit, ...customers, ...status, ...tasks };
const browser = await launch();
let user;

async function run(step, args) {
  if (step === "open") {
    await user?.close();
    user = await User.open(browser, args);
    return null;
  }
  const value = await steps[step](user, args);
  user.expectNoFaults();
  return value ?? null;
}

try {
  for await (const line of createInterface({ input: process.stdin })) {
    const request = JSON.parse(line);
    try {
      console.log(JSON.stringify({ ok: await run(request.step, request.with) }));
    } catch (error) {
      console.log(JSON.stringify({ error: `${error.stack}\n${await user?.describe()}` }));
    }
  }
} finally {
  await browser.close();
}
