// Sets up a new server in Chromium, with the URL and the code that `scpctl setup` prints. That URL has the port after the
// console's: 8444 by default. Both ports must be reachable.
//
//   node test/setup.mjs create  URL CODE --city NAME --country CC --password TEXT
//   node test/setup.mjs join    URL CODE --command 'JOIN COMMAND'
//   node test/setup.mjs restore URL CODE --folder PATH --recovery-code TEXT
//
//   --fingerprint HEX   fail unless URL presents this certificate
//   --name NAME         the server's name
//   --disk PATH         format this unused disk
//   --password TEXT     of the user admin; the script ends with a login to the console
//   --console URL       where the console is reachable, if a forwarded port hides its address
//   --timeout-s N       for each step (default 900)
//   --screenshots DIR
//
// Prints one line of JSON: { url, fingerprint, join_command, recovery_code, text }, as the last page shows them. `join` gets no
// join_command, and only `create` a recovery_code. A refusal is a failure; warnings are in the text.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:tls";
import { parseArgs } from "node:util";
import { chromium } from "playwright-core";

const OPTIONS =
  "city country password command folder recovery-code fingerprint name disk console timeout-s screenshots";
const { values: given, positionals } = parseArgs({
  allowPositionals: true,
  options: Object.fromEntries(OPTIONS.split(" ").map((name) => [name, { type: "string" }])),
});
const [action, url, code] = positionals;
assert.ok(["create", "join", "restore"].includes(action) && code, "the usage is at the top of test/setup.mjs");
const timeoutMs = 1000 * Number(given["timeout-s"] ?? 900);

async function fingerprintAt(address) {
  const { hostname, port } = new URL(address);
  const socket = connect({ host: hostname.replace(/[[\]]/g, ""), port, rejectUnauthorized: false });
  try {
    await once(socket, "secureConnect", { signal: AbortSignal.timeout(timeoutMs) });
    return socket.getPeerCertificate().fingerprint256.replaceAll(":", "").toLowerCase();
  } finally {
    socket.destroy();
  }
}

if (given.fingerprint) assert.equal(await fingerprintAt(url), given.fingerprint);
const browser = await chromium.launch({
  executablePath: "/usr/bin/chromium-headless-shell",
  args: ["--no-proxy-server", "--disable-gpu", "--ignore-certificate-errors"],
  timeout: timeoutMs,
});
const page = await browser.newPage({ locale: "en-GB" });
page.setDefaultTimeout(timeoutMs);
const field = (name) => page.locator(`[name="${name}"]`);
const submit = page.locator("button[type=submit]");
const shown = async (label) =>
  (await page.locator(".command", { hasText: label }).locator("code").allTextContents())[0];
const picture = (name) =>
  given.screenshots && page.screenshot({ path: `${given.screenshots}/${action}-${name}.png`, fullPage: true });

async function reach(selector) {
  await page.locator(`${selector}, [role=alert]`).first().waitFor();
  assert.deepEqual(await page.getByRole("alert").allInnerTexts(), []);
}

const fill = {
  async create() {
    await field("city").fill(given.city);
    await field("country").fill(given.country);
    await field("admin_password").fill(given.password);
    await field("repeated").fill(given.password);
    await field("recovery_code").fill(await shown("recovery code"));
  },
  join: () => field("command").fill(given.command),
  async restore() {
    await field("kind").selectOption("folder");
    await field("folder").fill(given.folder);
    await field("recovery_code").fill(given["recovery-code"]);
  },
};

try {
  await page.goto(url);
  await field("code").fill(code);
  await picture("code");
  await submit.click();
  await reach(".tabs");
  await page.locator(`.tabs [href="#/${action}"]`).click();
  await page.locator(`.tabs [href="#/${action}"][aria-current]`).waitFor();
  await fill[action]();
  if (given.name) await field("node_name").fill(given.name);
  if (given.disk) await page.getByLabel(`${given.disk} `).check();
  await picture("form");
  await submit.dblclick();
  await reach("a.primary");
  // The result must survive a reload, although the code is void by now.
  await page.reload();
  await reach("a.primary");
  await picture("done");
  const result = {
    url: await page.locator("a.primary").getAttribute("href"),
    fingerprint: await shown("Fingerprint"),
    join_command: await shown("next server"),
    recovery_code: await shown("recovery code"),
    text: await page.locator(".card").innerText(),
  };
  assert.equal(await fingerprintAt(given.console ?? result.url), result.fingerprint);
  if (given.password) {
    await page.goto(given.console ?? result.url);
    await field("user").fill("admin");
    await field("password").fill(given.password);
    await submit.click();
    // A slow login shows an alert too, but its button stays disabled and it may still succeed.
    const refusal = page.locator(".login form:not(:has([type=submit][aria-disabled=true])) [role=alert]");
    await page.locator(".sidebar").or(refusal).first().waitFor();
    const errors = await refusal.allInnerTexts();
    assert.deepEqual(errors, [], `the login failed: ${errors.join(" ")}`);
  }
  console.log(JSON.stringify(result));
} catch (error) {
  console.error(await page.locator("body").innerText());
  throw error;
} finally {
  await browser.close();
}
