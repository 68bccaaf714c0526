// `cargo xtask demo diagnosis`: a project's member finds six causes, each from the overview. Then it saves the screens that show them.
// tools/acceptance/src/demo/diagnosis has planted the causes.
import assert from "node:assert/strict";
import { readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { develop } from "../dev.mjs";
import { checkAppTabs, checkMenu } from "./calm.mjs";
import { log, PASSWORD, SOON_MS, scpctl, settings, shell } from "./city.mjs";
import { DESKTOP, findings, launch, PHONE, Visitor } from "./visitor.mjs";

const CLICKS_MAX = 4;
/** The evidence of all causes gathers at the same time, so they share one long wait. After it, each step gets this long. */
const STEP_MS = 30_000;
const STEPS = join(import.meta.dirname, "../../tools/acceptance/src/demo/diagnosis/steps.sh");
const lostServer = readFileSync(join(settings.share, "lost-server"), "utf8").trim();

const link = (within, name) => within.getByRole("link", { name, exact: true });
const table = ({ main }, name) => main.getByRole("table", { name, exact: true });
const logLines = ({ main }) => main.locator(".log > div");

/** `route` tells apart an application and a database of the same name. */
const openService = ({ main }, name, route = "apps") =>
  link(main.locator(".services"), name)
    .and(main.locator(`[href^="#/${route}/"]`))
    .click();

async function namesCause({ main }, sentence) {
  // The console capitalises a sentence, and may keep a number and its unit together.
  const cause = main.locator(".cause", { hasText: new RegExp(sentence.source.replaceAll(" ", "\\s"), "i") });
  await cause.waitFor();
  assert.doesNotMatch(await cause.innerText(), /scpctl/, "the remedy names a button");
}

const overviewNames = ({ main }, cause) => main.locator(".services .why", { hasText: cause }).waitFor();

async function slowQuery(member) {
  await openService(member, "reports");
  await namesCause(member, /wait for a query .* in database reports: SELECT SLEEP\(\?\), \?/);
  await link(member.main, "See the evidence").click();
  await table(member, "Slowest pages").getByText("GET /report.php").waitFor();
  await table(member, "Slowest queries of reports").getByText("SELECT SLEEP(?), ?").waitFor();
  assert.doesNotMatch(await member.main.innerText(), /old mill/, "a query has no values");
}

async function failingPage(member) {
  await overviewNames(member, "/permit.php");
  await openService(member, "permits");
  await namesCause(member, /GET \/permit\.php\?plots=\* has failed \d+ times in five minutes, with status 500/);
  await link(member.main, "See the evidence").click();
  await link(table(member, "Failing pages"), "GET /permit.php?plots=*").click();

  await logLines(member).first().waitFor();
  for (const line of await logLines(member).allInnerTexts()) assert.match(line, / \/permit\.php\?plots=\* 500 /);
}

async function memoryLimit(member) {
  await overviewNames(member, "exports has reached its memory limit");
  await openService(member, "exports");
  await namesCause(member, /exports has reached its memory limit of 128 MiB/);
}

async function usedUpConnections(member) {
  await openService(member, "bookings");
  await namesCause(member, /database bookings has run out of connections, at its limit of \d+/);
}

async function errorOnLostServer(member) {
  assert.equal((await scpctl(`node show ${lostServer}`)).phase, "down");
  await openService(member, "payments");
  await link(member.main.getByRole("navigation"), "Log").click();
  const error = logLines(member).filter({ hasText: "the bank has refused the terminal" }).first();
  await logLines(member).first().waitFor();
  assert.equal(await error.count(), 0, "later lines hide the error, so that only the servers' search finds it");

  await member.main.getByLabel("Text in the log").click();
  await member.page.keyboard.type("exception");
  await member.main.getByRole("button", { name: "Search", exact: true }).click();
  assert.match(await error.locator(".prefix").innerText(), new RegExp(` ${lostServer}\\s*$`));
  assert.match(await error.innerText(), /\n\s*#0 .*charge\(/, "the stack trace has its lines");
}

async function fillingShare(member) {
  await openService(member, "scans");
  await namesCause(member, /share scans-files uses [89]\d % of its space/);
  await link(member.page.locator(".sidebar"), "Overview").click();
  await openService(member, "scans-files", "shares");

  const date = await table(member, "Used space").locator("time").getAttribute("datetime");
  const minutes = (Date.parse(date) - Date.now()) / 60_000;
  assert.ok(minutes > 0 && minutes < 20, `the share is full in ${minutes} minutes, and not in ten at most`);
}

/** The share is last, because its date needs 75 s of growth. */
const CAUSES = {
  failing_page: failingPage,
  slow_query: slowQuery,
  memory_limit: memoryLimit,
  lost_server: errorOnLostServer,
  connections: usedUpConnections,
  filling_share: fillingShare,
};

/** Runs a step, and returns whether it has passed. A failure leaves its page's picture and text. */
async function attempt(visitor, what, run) {
  try {
    await run(visitor);
    log(what);
    return true;
  } catch (error) {
    await visitor.screenshot(`FAILED-${what}`).catch(() => undefined);
    const text = await visitor.main.innerText({ timeout: 1000 }).catch(() => "");
    findings.failures.push(new Error(`${what}, at ${visitor.page.url()}:\n${text.slice(0, 1500)}`, { cause: error }));
    log(`FAILED: ${what}`);
    return false;
  }
}

/** Returns the clicks to each cause that was found. The page counts them, so no step can leave one out. */
async function findCauses(member) {
  await member.page.evaluate(() => {
    window.clicks = 0;
    addEventListener("pointerdown", () => window.clicks++, true);
  });
  const deadline = Date.now() + SOON_MS;
  const found = {};
  for (const [name, find] of Object.entries(CAUSES)) {
    member.page.setDefaultTimeout(Math.max(STEP_MS, deadline - Date.now()));
    await attempt(member, name, async ({ page }) => {
      await member.go("#/");
      const before = await page.evaluate(() => window.clicks);
      await find(member);
      const clicks = (await page.evaluate(() => window.clicks)) - before;
      assert.ok(clicks > 0 && clicks <= CLICKS_MAX, `the cause is ${clicks} clicks from the overview`);
      found[name] = clicks;
    });
  }
  return found;
}

/** Opens a page of an object. `words` is the command that shows it. */
async function open(visitor, route, words, ...tab) {
  await visitor.go(["#", route, (await scpctl(words)).id, ...tab].join("/"));
}
const openApp = (visitor, name, ...tab) => open(visitor, "apps", `app show ${name}`, ...tab);

/** A screen's name, the way to it, and the label of a table that it has or of the button that opens its form. */
const MEMBER_SCREENS = [
  ["overview", (member) => member.go("#/").then(() => checkMenu(member))],
  ["applications", (member) => member.go("#/apps")],
  ["summary", (member) => openApp(member, "exports").then(() => checkAppTabs(member))],
  ["activity", (member) => openApp(member, "reports", "activity"), { rows: "Slowest queries of reports" }],
  ["log", (member) => openApp(member, "payments", "log?grep=exception&since=24h")],
  ["space", (member) => open(member, "shares", "share show scans-files"), { rows: "Used space" }],
  ["shares", (member) => member.go("#/shares")],
  ["database", (member) => open(member, "databases", "db show bookings")],
  [
    "database-load",
    (member) => open(member, "databases", "db show reports", "load"),
    { rows: "Slowest queries of reports" },
  ],
  ["project-use", (member) => open(member, "projects", "project show default"), { rows: "Use by month" }],
  ["deploy", (member) => member.go("#/apps/deploy")],
  ["git-form", (member) => member.go("#/apps/deploy"), { form: "Use a git repository" }],
  ["source", (member) => openApp(member, "notices", "source")],
  ["source-form", (member) => openApp(member, "notices", "source"), { form: "Change the source" }],
  ["addresses", (member) => openApp(member, "notices", "routes")],
  ["port-form", (member) => openApp(member, "notices", "routes"), { form: "Publish a port" }],
  ["rename-form", (member) => openApp(member, "permits"), { form: "Rename" }],
];
const ADMIN_SCREENS = [
  ["administrator-overview", (admin) => admin.go("#/")],
  ["capacity", (admin) => admin.go("#/capacity")],
  ["server-contents", (admin) => open(admin, "servers", "node show n1", "disks"), { rows: "What fills this server" }],
  ["departments-use", (admin) => admin.go("#/departments"), { rows: "Use by month" }],
];

/** Returns the number of screens that have failed. */
async function saveScreens(visitor, screens) {
  const { page, dialog } = visitor;
  page.setDefaultTimeout(STEP_MS);
  let failed = 0;
  for (const [name, reach, { rows, form } = {}] of screens) {
    const isSaved = await attempt(visitor, name, async () => {
      await page.setViewportSize(DESKTOP);
      await reach(visitor);
      if (rows) await table(visitor, rows).waitFor();
      if (form) await visitor.press(form).then(() => dialog.waitFor());

      await visitor.inspect(name);
      await page.setViewportSize(PHONE);
      await visitor.inspect(`${name}-phone`);
      if (form) await visitor.closeForm();
    });
    if (isSaved) continue;
    failed++;
    // An open form would hide the next screen.
    await page.reload();
  }
  return failed;
}

async function run(browser, figures) {
  await shell(`bash '${STEPS}' start_visitors
    scpctl user show clerk >/dev/null 2>&1 || printf %s '${PASSWORD}' | scpctl user create clerk --grant default=member --password-file -`);
  const member = await Visitor.open(browser, "diagnosis");
  await member.logIn("clerk", PASSWORD);

  const found = await findCauses(member);
  for (const [name, clicks] of Object.entries(found)) figures[`clicks_${name}`] = clicks;
  figures.causes_found = Object.keys(found).length;
  figures.clicks_max = Math.max(0, ...Object.values(found));

  const failed = await saveScreens(member, MEMBER_SCREENS);
  await member.close();
  const admin = await Visitor.open(browser, "diagnosis");
  figures.screens_failed = failed + (await saveScreens(await admin.logIn(), ADMIN_SCREENS));
}

if (settings.kept) settings.url = await develop(settings.url, "once");
rmSync(join(settings.screenshots, "diagnosis"), { recursive: true, force: true });
const browser = await launch();
const figures = {};
await run(browser, figures).catch((error) => findings.failures.push(error));
await browser.close();
await shell(`bash '${STEPS}' stop_visitors`);

figures.console_axe_violations = findings.violations.length;
figures.console_browser_errors = findings.errors.length;
console.log(JSON.stringify({ figures }));
log(JSON.stringify(figures));
const problems = new Set([...findings.violations, ...findings.errors, ...findings.failures]);
for (const problem of problems) console.error(problem);
process.exit(problems.size === 0 ? 0 : 1);
