// What a customer asks the status page, and what support does for a customer.

// Sends the form "Is my account affected?", and gives the answer.
export async function lookUp(user, { typed }) {
  await user.fill(user.field("Enter your domain"), typed);
  await user.follow(user.button("Check"));
  return user.page.getByRole("status").innerText();
}

// Opens the form for an evidence report, and sends it.
export async function report(user, { customer }) {
  await user.visit("/reports");
  await user.fill(user.field("Address or domain"), customer);
  await user.check(user.field("List each message"));
  await user.follow(user.button("Show"));
  return user.page.locator("main").innerText();
}

// Issues a link, and gives its address.
export async function issueLink(user, { customer }) {
  await user.visit("/links");
  await user.fill(user.field("Address or domain"), customer);
  await user.follow(user.button("Issue a link"));
  return user.page.getByRole("table").getByRole("link").first().getAttribute("href");
}

export async function visit(user, { path }) {
  await user.visit(path);
}
