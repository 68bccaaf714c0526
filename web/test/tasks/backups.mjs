// Backup targets and restores. The target `nas` stays.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { PASSWORD, scpctl, settings, shell, until } from "../city.mjs";
import { openObject } from "../journey.mjs";
import { awaitRun, closeResult, downloaded, fetchPage, HOST, openTab, serve, shows } from "../workloads.mjs";

async function addTarget(admin, name, values) {
  await admin.go("#/backups");
  await admin.submit("Add a backup target", { Name: name, ...values });
  assert.equal(await admin.result(), (await scpctl(`backup target password ${name}`)).password);
}

async function addNas(admin) {
  await serve("sftp");
  await addTarget(admin, "nas", { "Host name": HOST, Path: "/city", "User name": "backup", Password: PASSWORD });
  await awaitRun();
  assert.match(await shell("find services/sftp/n1/nas -name snapshots"), /snapshots/);
}

/** These targets take no project, so that their runs are short. */
async function addAndRemove(admin, name, protection, values) {
  await addTarget(admin, name, { ...values, Internal: false, Personal: false, "Special category": false });
  await shows(`backup target show ${name}`, (it) => protection.includes(it.protection));
  await assert.rejects(addTarget(admin, name, { ...values, "Daily backups": "1" }), /exists already/);
  await admin.dialog.getByRole("button", { name: "Cancel" }).click();
  assert.equal((await scpctl(`backup target show ${name}`)).keep, "30d");
  await openObject(admin, "backups", name);
  await admin.submit("Remove", { [`Type ${name} to confirm`]: name });
  await assert.rejects(scpctl(`backup target show ${name}`));
}

async function addBucket(admin) {
  await serve("s3");
  const place = { Kind: "s3", Address: `http://${HOST}:9000`, "Bucket and prefix": "backups/city" };
  await addAndRemove(admin, "bucket", ["locked"], { ...place, "Access key": "agueda", "Secret key": PASSWORD });
}

async function addFolder(admin) {
  const folder = (await shell("mkdir -p usb; realpath usb")).trim();
  await addAndRemove(admin, "usb", ["own_disk", "deletable"], { Kind: "folder", Path: folder });
}

async function changeAndRun(admin) {
  await admin.go("#/volumes");
  await admin.submit("Create a volume", { Name: "deeds", "Size (GiB)": "0.125" });
  await admin.badge("Ready");
  await openObject(admin, "backups", "nas");
  await admin.submit("Edit", { "Weekly backups": "8", "Time of day": "22:30" });
  const { keep, next_run_at } = await scpctl("backup target show nas");
  assert.equal(keep, "30d,8w");
  assert.equal(new Date(next_run_at).toLocaleTimeString("en-GB", { timeZone: "Europe/Lisbon" }), "22:30:00");
  await admin.submit("Back up now");
  await awaitRun();
  await admin.go("#/backups");
  await admin.row("deeds").locator("time").first().waitFor();
}

async function restoreFile(admin) {
  const read = (name) => readFileSync(`${settings.share}/${name}`);
  await shell("scpctl app run shop -- rm -f uploads/plan.bin");
  await openTab(admin, "apps", "shop", "Backups");
  await admin.press("Browse the files");
  await admin.press("uploads/");
  assert.ok(
    read("plan.bin").equals(await downloaded(admin, () => admin.submit("Download", {}, admin.row("plan.bin")))),
  );
  await admin.inspect("apps-backup-files");
  await admin.submit("Restore the file", {}, admin.row("plan.bin"));
  await until("the shop serves the file again", async () => {
    await fetchPage("shop", "uploads/plan.bin", "-o restored.bin");
    return read("plan.bin").equals(read("restored.bin"));
  });
}

async function restoreVm(admin) {
  await openTab(admin, "vms", "counter", "Backups");
  await admin.submit("Restore");
  await closeResult(admin);
  await admin.main.getByRole("heading", { name: "counter-restored", exact: true }).waitFor();
  await admin.submit("Start");
  await shows("vm show counter-restored", (it) => it.phase === "running");
  await admin.submit("Delete");
}

async function proveBackup(admin) {
  await openTab(admin, "volumes", "deeds", "Backups");
  await admin.submit("Test the restore");
  await shows("backup list deeds", (it) => /"proven_at":"/.test(JSON.stringify(it)));
}

async function restoreDeleted(admin) {
  const { id } = await scpctl("volume show deeds");
  await shell("scpctl volume delete deeds --yes");
  await admin.go("#/backups");
  await admin.row("deeds").getByText("Deleted").waitFor();
  assert.match(await admin.submit("Restore", {}, admin.row("deeds")), /^scpctl trash restore /);
  // The volume's page would get a 404 when the test deletes the volume.
  await admin.go("#/account");
  await shell("scpctl volume delete deeds --purge --yes");
  await admin.go("#/backups");
  await admin.submit("Restore", {}, admin.row("deeds"));
  assert.equal((await scpctl("volume show deeds")).id, id);
}

export const tasks = [
  { name: "add-sftp-target", run: addNas },
  { name: "change-and-run-target", needs: ["add-sftp-target", "transfer-files", "create-vm"], run: changeAndRun },
  { name: "restore-one-file", needs: ["change-and-run-target"], run: restoreFile },
  { name: "restore-vm", needs: ["change-and-run-target"], run: restoreVm },
  { name: "prove-backup", needs: ["change-and-run-target"], run: proveBackup },
  { name: "restore-deleted-volume", needs: ["change-and-run-target"], run: restoreDeleted },
  { name: "add-and-remove-s3-target", run: addBucket },
  { name: "add-and-remove-folder-target", run: addFolder },
];
