// `cargo xtask demo import`: a guest is imported in the console and operated through noVNC, before and after the loss of its server.
import assert from "node:assert/strict";
import { join } from "node:path";
import { power, scpctl, settings, shell, until } from "./city.mjs";
import { chooseFiles } from "./ova.mjs";
import { clickAt, openScreen, operate } from "./screen.mjs";
import { findings, launch, Visitor } from "./visitor.mjs";

const VM = "registry";
const logShows = (pattern) =>
  until(`the guest prints ${pattern}`, async () => (await shell(`scpctl vm log ${VM} || true`)).match(pattern));

async function importOva(admin) {
  // The browser talks to n1, so the VM has to be elsewhere when its server dies.
  await shell("scpctl node cordon n1");
  await admin.go("#/vms/import");
  await chooseFiles(admin, join(settings.share, "registry.ova"));
  await admin.submit("Import");
  await admin.dialog.getByRole("button", { name: "Close" }).click();
  await admin.badge("Running");
  await shell("scpctl node uncordon n1");
  await logShows(/scp-guest: ready/);
  const [, address] = await logShows(/scp-guest: address (\S+) 00:50:56:12:34:56/);
  assert.ok((await scpctl(`vm show ${VM}`)).addresses.includes(address));
}

async function writeNote(admin) {
  await openScreen(admin, VM);
  await operate(admin, VM, 'echo saved >/disk/note; sync; cat /proc/modules; echo "written" >/dev/ttyS0');
  await logShows(/written/);
  // The tablet's range is 0 to 32,767.
  await clickAt(admin, 0.25);
  await logShows(/ 3 +8[12]\d\d\s/);
  await admin.screenshot("imported");
}

/** The page stays open, and reconnects by itself. */
async function loseServer(admin) {
  const lost = (await scpctl(`vm show ${VM}`)).node.name;
  await power(lost, "off");
  await logShows(/scp-guest: note: saved[\s\S]*scp-guest: ready/);
  assert.notEqual((await scpctl(`vm show ${VM}`)).node.name, lost);
  await admin.main.getByText("Connected", { exact: true }).waitFor();
  await operate(admin, VM, "cat /disk/note");
  await admin.screenshot("after-failover");
}

const browser = await launch();
try {
  const admin = await Visitor.open(browser, "import");
  await admin.expecting(["401"], () => admin.logIn());
  await admin.step("imported an OVA; its guest has its MAC address and a lease", importOva);
  await admin.step("wrote a file through the screen, and moved the pointer", writeNote);
  admin.expected = ["503", "WebSocket", "Failed when connecting"];
  await admin.step("lost the server, and found the file on another one", loseServer);
} catch (error) {
  findings.errors.push(error);
}
await browser.close();
for (const problem of findings.errors) console.error(problem);
process.exit(findings.errors.length === 0 ? 0 : 1);
