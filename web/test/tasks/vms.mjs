// The everyday tasks of a VM, on the VM `kiosk`.
import assert from "node:assert/strict";
import { PASSWORD, scpctl, shell, until } from "../city.mjs";
import { openObject } from "../journey.mjs";

/** The guest has no cloud-init, so it prints the hash that cloud-init would set. */
const USER_DATA = `#!/bin/sh
echo "olá $((6 * 7))" >/dev/console
cat /seed/vendor-data >/dev/console
`;
const kiosk = () => scpctl("vm show kiosk");
const logHas = (vm, text) => until(`${vm} prints ${text}`, async () => text.test(await shell(`scpctl vm log ${vm}`)));

async function isAllowed(target) {
  return JSON.parse(await shell(`scpctl --output json network trace 198.51.100.7 ${target} || true`)).is_allowed;
}

async function open(admin, tab) {
  await openObject(admin, "vms", "kiosk");
  await admin.tab(tab);
  await admin.settle();
}

async function create(admin) {
  // On a small disk, what earlier tasks have deleted holds the space.
  await shell("scpctl trash purge --all --yes");
  await admin.go("#/vms");
  const command = await admin.submit("Create a VM", {
    Name: "kiosk",
    Image: "guest",
    Size: "tiny",
    "Password of root": PASSWORD,
    "User data": USER_DATA,
  });
  assert.ok(!command.includes(PASSWORD));
  await admin.badge("Running");
  await logHas("kiosk", /olá 42.*user data ended/s);
  const [hash, salt] = /\$6\$(\S+)\$[\w./]+/.exec(await shell("scpctl vm log kiosk"));
  assert.equal((await shell(`openssl passwd -6 -salt '${salt}' '${PASSWORD}'`)).trim(), hash);
}

async function forwardPort(admin) {
  await admin.go("#/floating-ips");
  await admin.submit("Create a floating IP", { Name: "hall" });
  await openObject(admin, "floating-ips", "hall");
  await admin.submit("Forward a port", { "External port": "2222", VM: "kiosk", "Port of the VM": "22" });
  assert.deepEqual(
    (await kiosk()).forwards.map((it) => [it.port, it.to]),
    [["tcp:2222", 22]],
  );
  await admin.go("#/floating-ips");
  await admin.row("hall").getByText("tcp:2222 → kiosk:22").waitFor();
}

async function openPort(admin) {
  const target = `${(await scpctl("floating-ip show hall")).address}:2222`;
  const shared = await scpctl("security-group show default");
  assert.equal(await isAllowed(target), false);
  await open(admin, "Network");
  await admin.submit("Add a rule", { Ports: "22", From: "198.51.100.0/24" });
  assert.equal(await isAllowed(target), true);
  assert.deepEqual((await scpctl("security-group show default")).rules, shared.rules);
  await admin.submit("Remove", {}, admin.row("198.51.100.0/24"));
  assert.equal(await isAllowed(target), false);
}

async function addDisk(admin) {
  await open(admin, "Disks");
  await admin.submit("Add a disk", { "Size (GiB)": "0.125" });
  await admin.submit("Resize", { "Size (GiB)": "0.25" }, admin.row("kiosk-disk2"));
  const { vm, size_mib } = await scpctl("volume show kiosk-disk2");
  assert.deepEqual([vm.name, size_mib], ["kiosk", 256]);
}

async function addCard(admin) {
  await open(admin, "Network");
  await admin.submit("Add a network card", { Network: "default", Name: "second" });
  const { vm, mac } = await scpctl("port show second");
  assert.equal(vm.name, "kiosk");
  await admin.submit("Edit", { "Shared addresses": "10.99.0.50" }, admin.row(mac));
  await admin.press("Edit", admin.row(mac));
  assert.equal(await admin.dialog.getByLabel("Shared addresses").inputValue(), "10.99.0.50/32");
  await admin.closeForm();
  await admin.submit("Remove", {}, admin.row(mac));
  await assert.rejects(scpctl("port show second"));
}

async function deleteSnapshot(admin) {
  await open(admin, "Snapshots");
  await admin.submit("Take a snapshot", { Name: "friday" });
  await admin.submit("Delete", { "Type friday to confirm": "friday" }, admin.row("friday"));
  assert.doesNotMatch(await shell("scpctl vm snapshots kiosk; scpctl image list"), /friday/);
}

async function clone(admin) {
  await open(admin, "Summary");
  await admin.press("Clone");
  const started = admin.page.waitForResponse((it) => it.url().endsWith("/v1/vm-imports"));
  await admin.confirm();
  assert.equal((await started).status(), 202);
  // The operation outlives the page that has started it.
  await admin.page.reload();
  await openObject(admin, "vms", "kiosk-clone");
  assert.equal((await scpctl("volume show kiosk-clone-disk2")).size_mib, 256);
  await admin.submit("Start");
  await admin.badge("Running");
  await logHas("kiosk-clone", /login:/);
  await admin.submit("Delete");
}

async function powerOff(admin) {
  await open(admin, "Summary");
  await admin.submit("Lock");
  await admin.main.getByText("This VM is locked.").waitFor();
  await admin.submit("Unlock");
  // The disk of `small` might not fit beside that of `ledger`.
  await shell("scpctl flavor create roomy --vcpus 1 --memory 512MiB --disk 1GiB");
  await admin.submit("Resize", { Size: "roomy" });
  await admin.main.getByText("from its next start: roomy").waitFor();
  await admin.submit("Power off");
  await until("kiosk is off", async () => (await kiosk()).phase === "stopped");
}

const needs = ["vm-password-and-user-data"];

export const tasks = [
  { name: needs[0], run: create },
  { name: "forward-port", needs, run: forwardPort },
  { name: "vm-open-port", needs: ["forward-port"], run: openPort },
  { name: "vm-add-disk", needs, run: addDisk },
  { name: "vm-add-card", needs, run: addCard },
  { name: "vm-delete-snapshot", needs, run: deleteSnapshot },
  { name: "vm-clone", needs: ["vm-add-disk"], run: clone },
  { name: "vm-power-off", needs, run: powerOff },
];
