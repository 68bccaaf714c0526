// The import of a VM in VMware's layout: from damaged files first, and then from intact ones.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempDisposableSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { scpctl, shell } from "./city.mjs";

const FILES = ["vmware.ovf", "vmware.mf", "boot.vmdk", "data disk.vmdk"];
const EXPORT = `
  cp "$1" . && head -c 1M /dev/urandom > noise
  for disk in boot.vmdk 'data disk.vmdk'; do qemu-img convert -O vmdk -o subformat=streamOptimized noise "$disk"; done
  sha256sum --tag vmware.ovf *.vmdk > vmware.mf
  tar --format=pax -cf payroll.ova vmware.* *.vmdk && head -c 2M payroll.ova > cut.ova
  truncate -s 1M hole && tar --sparse --format=pax -cf holes.ova vmware.ovf hole
  cp 'data disk.vmdk' intact && printf XXXX | dd of='data disk.vmdk' bs=1 seek=500000 conv=notrunc status=none`;

export const chooseFiles = (visitor, paths) => visitor.main.locator("[type=file]").setInputFiles(paths);

/** The city creates the VM, and the page does not learn of it. */
const loseLastAnswer = (page) =>
  page.route("**/v1/vm-imports", async (route) => {
    if (route.request().postDataJSON().dry_run) return route.continue();
    await route.fetch();
    await route.abort();
    await page.unroute("**/v1/vm-imports");
  });

async function importFrom(admin, run, choose) {
  await admin.go("#/vms");
  await admin.main.getByRole("link", { name: "Import a VM" }).click();
  await choose("cut.ova");
  await admin.main.getByRole("alert").getByText("cut.ova is truncated").waitFor();
  await choose("holes.ova");
  await admin.main.getByRole("alert").getByText("contains sparse files").waitFor();
  await choose("vmware.ovf");
  await admin.main.getByRole("alert").getByText("boot.vmdk is missing").waitFor();
  await choose("payroll.ova");
  await admin.main.getByText("data disk.vmdk (").waitFor();
  await admin.inspect("vms-import-export");

  const values = { Name: "payroll", "Do not start it yet": true };
  await choose(...FILES);
  await admin.expecting(["400", "422"], () =>
    assert.rejects(admin.submit("Import", values), /data disk.vmdk: the file does not match its checksum/),
  );
  await admin.inspect("vms-import-form");
  await admin.dialog.getByRole("button", { name: "Cancel" }).click();
  const uploads = [];
  admin.page.on("request", (it) => it.method() === "PUT" && uploads.push(new URL(it.url()).searchParams.get("name")));
  run("mv intact 'data disk.vmdk' && touch boot.vmdk");
  await choose(...FILES);
  await loseLastAnswer(admin.page);
  await admin.expecting(["ERR_FAILED"], () => assert.rejects(admin.submit("Import", values), /does not answer/));
  await admin.confirm();
  await admin.dialog.getByRole("button", { name: "Close" }).and(admin.dialog.locator(".primary")).click();
  await admin.badge("Stopped");
  assert.deepEqual(uploads, ["payroll-disk2"], "the first disk is not uploaded again");
  // The VM's page would get a 404 when the test deletes the VM.
  await admin.go("#/account");
}

export async function importVm(admin) {
  using directory = mkdtempDisposableSync(join(tmpdir(), "scp-console-"));
  const cwd = directory.path;
  const run = (script) =>
    execFileSync("bash", ["-ec", script, "export", resolve("../formats/tests/packages/ovf/vmware.ovf")], { cwd });
  const choose = (...names) =>
    chooseFiles(
      admin,
      names.map((name) => join(cwd, name)),
    );
  run(EXPORT);
  await importFrom(admin, run, choose);
  const [sum] = String(run("sha256sum noise")).split(" ");
  assert.match(
    await shell("scpctl volume export payroll-disk2 d.raw && head -c 1M d.raw | sha256sum; rm d.raw"),
    RegExp(sum),
  );
  const { hardware, resources, volumes } = await scpctl("vm show payroll");
  assert.deepEqual(
    [hardware.disk_bus, hardware.clock, resources.memory_mib, volumes.length],
    ["sata", "local", 200, 3],
  );
  assert.match(await shell("scpctl port list --output json"), /00:50:56:ab:00:01[\s\S]*00:50:56:ab:00:02/);
  await shell("scpctl vm delete payroll --yes --purge");
}
