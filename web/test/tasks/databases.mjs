// Dumps, settings and a major upgrade.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { memory, scpctl, settings, shell, until } from "../city.mjs";
import { closeResult, downloaded, file, openTab, patiently } from "../workloads.mjs";

const sql = async (statement) =>
  (await shell(`PGPASSWORD=${memory.records} scpctl db connect records -- -Atc '${statement}'`)).trim();

async function importDump(admin) {
  const { users } = await scpctl("db show records");
  await openTab(admin, "databases", "records", "Import and export");
  const dump = file("streets.sql", "CREATE TABLE streets (name text);\nINSERT INTO streets VALUES ('Rua Direita');\n");
  await admin.submit("Import a dump", { "Database dump": dump });
  assert.equal(await sql("select name from streets"), "Rua Direita");
  assert.deepEqual((await scpctl("db show records")).users, users);
}

async function exportDump(admin) {
  await openTab(admin, "databases", "records", "Import and export");
  await admin.submit("Export a dump");
  await closeResult(admin);
  await admin.page.reload();
  const link = admin.main.getByRole("link", { name: "Download records.dump" }).first();
  writeFileSync(`${settings.share}/records.dump`, await downloaded(admin, () => link.click()));
  assert.match(await shell("pg_restore -f - records.dump"), /Rua Direita/);
}

async function changeSetting(admin) {
  await openTab(admin, "databases", "records", "Settings");
  await admin.submit("Edit", { Value: "Europe/Lisbon" }, admin.row("timezone"));
  await until("the engine has the setting", async () => (await sql("show timezone")) === "Europe/Lisbon");
}

/** The city builds one of the two versions first. */
async function upgrade(admin) {
  await shell(
    "scpctl db create permits --engine postgres --engine-version 15 --members 1 --memory 256MiB --storage 1GiB",
  );
  await patiently("db show permits", (it) => (it.ready && it.backup) || it.build_failure);
  await openTab(admin, "databases", "permits", "Settings");
  await admin.submit("Upgrade the engine");
  const after = await patiently("db show permits", (it) => ["done", "failed"].includes(it.upgrade?.phase));
  assert.equal(after.version, "17", after.upgrade.message);
  await admin.main.getByRole("button", { name: "Revert the upgrade" }).waitFor();
}

export const tasks = [
  { name: "import-dump", needs: ["create-database"], run: importDump },
  { name: "export-dump", needs: ["import-dump"], run: exportDump },
  { name: "change-database-setting", needs: ["create-database"], run: changeSetting },
  { name: "upgrade-database", run: upgrade },
];
