// What the tasks for applications, databases and backups share.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { PASSWORD, scpctl, shell, until } from "./city.mjs";
import { openObject } from "./journey.mjs";

/** The address of n1, which no task switches off. */
export const HOST = "10.77.0.11";
export const repository = join(import.meta.dirname, "../../");
export const serve = (kind) => shell(`unshare -m bash '${repository}web/test/services.sh' ${kind} '${PASSWORD}'`);
export const file = (name, content) => ({ name, mimeType: "application/octet-stream", buffer: Buffer.from(content) });
export const shows = (words, check) => until(`${words}: ${check}`, async () => check(await scpctl(words)));
export const settled = (app) => shows(`app show ${app}`, (it) => it.phase === "running" && !it.next_release);
export const replicated = () =>
  until(
    "all data has its replicas",
    async () => !/_under_replicated/.test(await shell("scpctl --output json status || true")),
  );
export const closeResult = (admin) => admin.dialog.getByRole("button", { name: "Close", exact: true }).click();

export async function fetchPage(app, path = "", options = "") {
  const url = new URL(path, (await scpctl(`app show ${app}`)).url);
  return shell(`curl -sk -m 30 --noproxy '*' --connect-to ::${HOST}: ${options} '${url}'`);
}

export const serves = (app, path, text) =>
  until(`${app}/${path} has ${text}`, async () => (await fetchPage(app, path)).includes(text));

export async function openTab(admin, list, name, tab) {
  // A task's terminal is refused until its sandbox is ready.
  admin.expected = ["/terminal"];
  await openObject(admin, list, name);
  await admin.tab(tab);
}

export async function downloaded(admin, click) {
  const [download] = await Promise.all([admin.page.waitForEvent("download"), click()]);
  return readFileSync(await download.path());
}

/** For work that takes minutes. `until` ends sooner. */
export async function patiently(words, check) {
  for (const end = Date.now() + 1_800_000; Date.now() < end;) {
    const found = await scpctl(words);
    if (check(found)) return found;
    await setTimeout(2000);
  }
  throw new Error(`timed out: ${words}: ${check}`);
}

/** The run of the backup target `nas`. */
export async function awaitRun() {
  await shows("backup target show nas", (it) => !it.run.blocked);
  const { run } = await patiently("backup target show nas", (it) => it.run.requested === 0);
  assert.deepEqual(run.failures, []);
}
