// `cargo xtask test console`, and with the mode `demo`, `cargo xtask demo console`.
import { rmSync } from "node:fs";
import { chromium } from "playwright-core";
import { log, settings, shell } from "./city.mjs";
import { crawl } from "./crawl.mjs";
import { addAndRemoveDisk, drain, everyday, longerPlots, repeatAfterLostAnswer, secondFactor } from "./everyday.mjs";
import * as journey from "./journey.mjs";
import { importVm } from "./ova.mjs";
import { asNeighbour, asReader } from "./roles.mjs";
import { useScreen } from "./screen.mjs";
import * as sweep from "./sweep.mjs";
import { findings, Visitor } from "./visitor.mjs";

const isDemo = settings.mode === "demo";

async function work(admin) {
  await admin.step("logged in", journey.logIn);
  if (isDemo) await admin.step("an empty city", () => admin.inspect("overview-empty"));
  const password = await admin.step("ordered a database", journey.createDatabase);
  await admin.step("created a VM", journey.createVm);
  if (isDemo) await admin.step("drained a server", drain);
  await admin.step("deployed an application, opened it and read its log", journey.deploy);
  if (isDemo) await admin.step("deployed a second release and rolled back", journey.releaseAndRollBack);
  await admin.step("backed the database up", () => journey.startRestore(admin, password));
  await admin.step("typed in the VM's console", journey.typeInConsole);
  const awaitBoot = await admin.step("operated the VM's screen", useScreen);
  await admin.step("added a project and two users", journey.addPeople);
  await admin.step("imported a VM, after a damaged disk was refused", importVm);
  await admin.step("restored the database with its row", () => journey.finishRestore(admin, password));
  await admin.step("saw the VM boot after Ctrl+Alt+Del", awaitBoot);
  if (isDemo) await admin.step("created one of every other kind", sweep.furnish);
  if (isDemo) await admin.step("did the everyday actions", everyday);
  if (isDemo) await admin.step("added a disk and removed it", addAndRemoveDisk);
  if (isDemo) await admin.step("saw the plots of a day and a week", longerPlots);
  if (isDemo) await admin.step("repeated a change whose answer was lost", repeatAfterLostAnswer);
  if (isDemo) await admin.step("signed a treaty", sweep.signTreaty);
  // An idle page keeps reloading its data, and would slow the others down.
  await admin.go("#/account");
}

async function visit(browser, name, what, run) {
  const visitor = await Visitor.open(browser, name);
  await visitor.step(what, run);
  await visitor.close();
}

/** A real shell splits each command, and scpctl parses all that comes before --help. */
async function checkCommands() {
  const examples = { RANGE: "192.0.2.0/24", ALLOW: "tcp:22", ROUTE: "www.example.org", LIMIT: "5" };
  const filled = (command) => command.replace(/\b[A-Z]+\b/g, (word) => examples[word] ?? word);
  await shell([...findings.commands].map((command) => `${filled(command)} --help >/dev/null`).join("\n"));
  log(`scpctl accepts the ${findings.commands.size} commands that forms showed`);
}

async function run(browser) {
  const admin = await Visitor.open(browser, "administrator");
  const figures = {};
  await work(admin);
  if (isDemo) await sweep.sweep(browser);
  else await admin.step("every page as an administrator", crawl);
  if (isDemo) await visit(browser, "reader", "every page as a reader", asReader);
  await visit(browser, "neighbour", "every page as a member of another project", asNeighbour);
  if (isDemo) await visit(browser, "reader", "logged in with a second factor", secondFactor);
  await checkCommands();
  if (isDemo) {
    figures.console_first_load_kib = await sweep.firstLoadKib(browser);
    const times = await admin.step("timed a list of 10,000", sweep.longListMs);
    Object.assign(figures, { console_list_10000_ms: times[2], console_list_10000_slowest_ms: times[4] });
  }
  const lost = await admin.step("watched a server die, and its VM start elsewhere", journey.watchServerDie);
  await admin.step("saw the last known state without a quorum", () => journey.loseQuorum(admin, lost));
  admin.expected = ["401", "503"];
  await admin.step("logged out", async ({ page }) => {
    await page.getByRole("button", { name: "Log out" }).click();
    await page.getByRole("heading", { name: "Log in" }).waitFor();
  });
  return figures;
}

rmSync(settings.screenshots, { recursive: true, force: true });
const args = ["--no-proxy-server", "--disable-gpu"];
const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args });
try {
  const figures = await run(browser);
  const counts = {
    console_screens: findings.screens.size,
    console_axe_violations: findings.violations.length,
    console_browser_errors: findings.errors.length,
  };
  console.log(JSON.stringify({ figures: { ...counts, ...figures } }));
  log(
    `${counts.console_screens} screens, ${counts.console_axe_violations} axe violations, ${counts.console_browser_errors} errors`,
  );
} catch (error) {
  findings.errors.push(error);
}
await browser.close();
const problems = new Set([...findings.violations, ...findings.errors]);
for (const problem of problems) console.error(problem);
process.exit(problems.size === 0 ? 0 : 1);
