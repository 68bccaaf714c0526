// Dumps, settings and a major upgrade.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync, renameSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { promisify } from "node:util";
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
  await admin.submit("Delete the dump");
  await admin.page.reload();
  await admin.main.getByRole("cell", { name: "Export a dump" }).first().waitFor();
  assert.equal(await link.count(), 0);
}

async function addReader(admin) {
  const readers = async () => (await scpctl("db show records")).read_only_users ?? [];
  await openTab(admin, "databases", "records", "Users");
  await admin.submit("Add a user", { Name: "reports", "Read-only": true });
  await closeResult(admin);
  assert.deepEqual(await readers(), ["reports"]);
  await admin.row("reports").getByRole("cell", { name: "Read-only", exact: true }).waitFor();
  await admin.submit("Allow writes", {}, admin.row("reports"));
  assert.deepEqual(await readers(), []);
  await admin.submit("Remove", {}, admin.row("reports"));
}

async function changeSetting(admin) {
  await openTab(admin, "databases", "records", "Settings");
  await admin.submit("Edit", { Value: "Europe/Athens" }, admin.row("timezone"));
  await until("the engine has the setting", async () => (await sql("show timezone")) === "Europe/Athens");
}

/** The servers have one of the two versions, and reach no mirror. The other is built once, into the target directory. */
async function addOtherVersion() {
  const name = (await shell("mariadb --version")).includes("11.8.") ? "mariadb10.11" : "mariadb11.8";
  const root = resolve(settings.screenshots, `../${name}.tar.zst`);
  if (!existsSync(root)) {
    const program = (await shell("command -v scpctl")).trim();
    await promisify(execFile)(program, ["app", "runtime", "build", name, `${root}.part`]);
    renameSync(`${root}.part`, root);
  }
  await shell(`scpctl app runtime add ${name} --file '${root}'`);
}

async function upgrade(admin) {
  await addOtherVersion();
  await shell(
    "scpctl db create permits --engine mysql --engine-version 10.11 --members 1 --memory 256MiB --storage 1GiB",
  );
  await patiently("db show permits", (it) => (it.ready && it.backup) || it.build_failure);
  await openTab(admin, "databases", "permits", "Settings");
  await admin.submit("Upgrade the engine");
  const after = await patiently("db show permits", (it) => ["done", "failed"].includes(it.upgrade?.phase));
  assert.equal(after.version, "11.8", after.upgrade.message);
  await admin.main.getByRole("button", { name: "Revert the upgrade" }).waitFor();
  await admin.submit("Delete");
}

/** The page is made to see one server, where a database with the default durability would never commit. */
async function createOnOneServer(admin) {
  await admin.page.route("**/v1/status", async (route) => {
    const json = JSON.parse(await shell("scpctl --output json status || true"));
    await route.fulfill({ json: { ...json, nodes_total: 1 } });
  });
  await admin.page.reload();
  await admin.go("#/databases");
  await admin.submit("Create a database", { Name: "alone", "Memory (GiB)": "0.25", "Disk (GiB)": "1" });
  await closeResult(admin);
  await admin.page.unrouteAll({ behavior: "wait" });
  assert.equal((await scpctl("db show alone")).durability, "degrading");
  await admin.submit("Delete");
}

export const tasks = [
  { name: "database-on-one-server", isCheck: true, run: createOnOneServer },
  { name: "import-dump", needs: ["create-database"], run: importDump },
  { name: "export-dump", needs: ["import-dump"], run: exportDump },
  { name: "read-only-user", needs: ["create-database"], run: addReader },
  { name: "change-database-setting", needs: ["create-database"], run: changeSetting },
  { name: "upgrade-database", run: upgrade },
];
