// A clerk opens the staff-only register in Chromium, and is then disabled in the directory. Prints the observations as JSON.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout } from "node:timers/promises";

const { chromium } = createRequire(new URL("../../../../../web/", import.meta.url))("playwright-core");
const [site, front, desk, steps] = process.argv.slice(2);
const PASSWORD = readFileSync("samba/password.txt", "utf8").trim();
const ROUTERS = 3;
const PATIENCE_S = 330;
// For each page: whether the application saw the right address; whether it was served without a valid login.
const seen = { addresses: [], anonymous: [] };

const noteAnonymous = async (page) => seen.anonymous.push((await page.content()).includes("PERMITS"));

async function open() {
  // nginx has a self-signed certificate, and verifies the routers' wildcard itself.
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  await page.goto(site);
  await noteAnonymous(page);
  return page;
}

async function logIn(page, user, password, status) {
  await page.getByLabel("User name").fill(user);
  await page.getByLabel("Password").fill(password);
  const [response] = await Promise.all([page.waitForNavigation(), page.getByRole("button", { name: "Log in" }).click()]);
  assert.equal(response.status(), status, `${user}: ${await page.innerText("body")}`);
  if (status !== 200) await noteAnonymous(page);
}

async function checkRegister(page, user) {
  const shown = JSON.parse(await page.innerText("pre"));
  assert.deepEqual([shown.user, shown.cookies], [user, []]);
  seen.addresses.push(shown.client === `https ${desk}`);
}

// The status with which each router answers the page's session. nginx uses them in turn.
async function statuses(page) {
  const byRouter = new Map();
  for (let tries = 0; byRouter.size < ROUTERS; tries++) {
    assert(tries < 30, `only these routers answer: ${[...byRouter.keys()]}`);
    byRouter.set(...(await page.evaluate(() => fetch("/").then((it) => [it.headers.get("x-router"), it.status]))));
  }
  return [...byRouter.values()];
}

const browser = await chromium.launch({
  executablePath: "/usr/bin/chromium",
  args: ["--no-proxy-server", "--disable-gpu", `--host-resolver-rules=MAP *.town.example ${front}, MAP * ~NOTFOUND`],
});
try {
  const maria = await open();
  await logIn(maria, "rui", PASSWORD, 403);
  await logIn(maria, "maria", "mistyped", 403);
  await logIn(maria, "maria", PASSWORD, 200);
  await checkRegister(maria, "maria");
  assert.deepEqual(await statuses(maria), [200, 200, 200]);

  const disabledAt = performance.now();
  const elapsedS = () => Math.ceil((performance.now() - disabledAt) / 1000);
  execFileSync("bash", [steps, "directory", "disable", "maria"]);
  const joao = await open();
  await logIn(joao, "joão.simões@town.example", PASSWORD, 200);
  await checkRegister(joao, "joao");
  while ((await statuses(maria)).some((it) => it !== 401)) {
    assert(elapsedS() < PATIENCE_S, `maria is not refused after ${PATIENCE_S} s`);
    await setTimeout(1000);
  }
  seen.leaver_access_s = elapsedS();

  await maria.reload();
  await noteAnonymous(maria);
  await logIn(maria, "maria", PASSWORD, 403);
  assert.deepEqual(await statuses(joao), [200, 200, 200]);
  console.log(JSON.stringify(seen));
} finally {
  await browser.close();
}
