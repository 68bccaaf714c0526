// The servers' advice names a button or a field instead of each command and option that a form has, unless a reason is listed here.
import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { load, textOf } from "./bundle.mjs";

const ui = await load("api/coded", "i18n/index", "i18n/places", "ui/notices");
await ui.loadLanguage();
const said = (text) => textOf(ui.Said({ text }));

const read = (path) => readFileSync(path, "utf8");
const found = (text, pattern) => [...new Set([...text.matchAll(pattern)].map((it) => it.findLast(Boolean)))].sort();
const screens = globSync("src/{screens,forms,health}/**/*.{ts,tsx}").map(read).join("");
const templates = JSON.parse(read("src/i18n/coded/en.json"));

/** As a server sends the entry of a catalogue. */
function saidOf(code) {
  const parameters = Object.fromEntries(found(templates[code], /\{(\w+)\}/g).map((name) => [name, "x"]));
  const text = templates[code].replace(/\{\w+\}/g, "x");
  ui.parse(JSON.stringify({ coded: { [text]: { code, parameters } } }));
  return said(text);
}

/** What stays, by the reason. */
const COMMANDS = {
  "it needs a terminal or a local file": "app files get, app push, db connect, openstack config, restore files",
  "the advice has a command line of its own, which is easier to copy as a whole": "app run",
  "the form adds a database, and the advice changes one that is connected": "app bind",
  "the form needs a share, and the advice keeps a directory without one": "app mount",
  "only administrators have the form, and a project's members can run the command": "certificate set",
  "the page has no row for a partner's country": "node law",
  "the page does not show which join token has this id": "token delete",
};
const OPTIONS = {
  "it is an option of the server's own configuration": "--country",
  "the forms that revert or rebuild a VM lack its field": "--purge",
  "a form can only forget all options of a Compose file, and not one setting": "--reset",
  "the advice is for a push, and only the form that confirms a release has its field": "--accept",
};
const listed = (reasons) =>
  Object.values(reasons)
    .flatMap((it) => it.split(/,\s+/))
    .sort();

test("a command that a form runs is shown as its button", () => {
  const servers = globSync("../{api,control,drivers,formats,node}/**/src/**/*.rs", { exclude: ["../api/client"] });
  const literals = servers.map((path) =>
    read(path)
      .split("#[cfg(test)]")[0]
      .replace(/^ *\/\/.*/gm, ""),
  );
  const filled = literals.join("").replace(/\{\w*\}/g, "1");
  const advised = found(filled, /\bscpctl ([a-z][^"`)\n\\]*)/g);
  const adviceOf = (command) => advised.filter((it) => `${it} `.startsWith(`${command} `));
  const ofForms = found(screens, /\bon\("([a-z -]+)"|\[("[a-z-]+"(?:, "[a-z][a-z-]*")+)/g).map((it) =>
    it.replace(/[",]/g, ""),
  );
  const shared = ofForms.filter((command) => adviceOf(command).length > 0);
  assert.ok(shared.length > 30, `the patterns find too little: ${shared}`);

  const stays = (advice) => said(`scpctl ${advice}`).includes("scpctl");
  assert.deepEqual(shared.filter((command) => adviceOf(command).every(stays)).sort(), listed(COMMANDS));
});

test("a place shows every value of its command", () => {
  for (const command of Object.keys(ui.PLACES)) {
    // Multiples of 1024 stay whole numbers in GiB.
    const values = [];
    const fill = () => values[values.push(1024 * (71 + values.length)) - 1];
    const shown = said(`scpctl ${command.replace(/\|\S+/, "").replace(/%\??/g, fill)}`);

    assert.doesNotMatch(shown, /scpctl/);
    for (const value of values) assert.match(shown, new RegExp(`${value}|${value / 1024} GiB`), command);
  }
});

test("a value is shown with its field, in that field's unit", () => {
  for (const [command, shown] of [
    ["db resize orders --memory 2048MiB", "Databases › orders › Resize, with Memory set to 2 GiB"],
    ["project quota roads --disk 8224MiB", "Projects › roads › Change the quota, with Disk set to 8.03125 GiB"],
    ["app scale shop --memory 128MiB --service web", "Applications › shop › web › Resize, with Memory set to 128 MiB"],
    ["db set orders timezone=UTC", "Databases › orders › Settings › timezone › Edit, with Value set to UTC"],
    ["app rollback shop 3", "Applications › shop › Releases › 3 › Roll back"],
    ["token create", "Servers › Add a server"],
    ["token create NAME", "API tokens › Create an API token"],
    [
      "security-group allow default tcp:22 --from 2001:db8::7",
      "Security groups › default › Add a rule, with Protocol set to TCP, Ports set to 22, From set to 2001:db8::7",
    ],
  ])
    assert.equal(said(`scpctl ${command}`), shown);
});

test("an option that a form has is shown as its field", () => {
  const ofForms = found(screens, /["`](--[a-z-]+)/g);
  const shown = found(
    Object.keys(templates)
      .map(saidOf)
      .join("\n")
      .replace(/scpctl .*/g, ""),
    /(?<![\w-])--[a-z-]+/g,
  );
  assert.deepEqual(
    shown.filter((option) => ofForms.includes(option)),
    listed(OPTIONS),
  );
});

test("a place has the names of its objects, and a command stays if its button would do less", () => {
  for (const [text, shown = text] of [
    ["Start it: scpctl vm start web", "Start it: VMs › web › Start"],
    ["Do: scpctl vm stop a --wait && scpctl vm start a", "Do: VMs › a › Stop; VMs › a › Start"],
    [
      "Unbind it: scpctl app unbind shop orders",
      "Unbind it: Applications › shop › Settings › Data › orders › Disconnect",
    ],
    ["Add it: scpctl db user add orders USER", "Add it: Databases › orders › Users › Add a user"],
    ["Let it grow: scpctl share set files --grow", "Let it grow: Shares › files › Let it grow by itself"],
    ["Free space (scpctl storage list), or wait", "Free space (Servers), or wait"],
    ["Give it up: scpctl volume revert data base --purge"],
    ["Do: scpctl vm stop a; scpctl vm ssh a"],
    ["Do: scpctl vm stop a, then: scpctl vm start a"],
    ["Do: scpctl db resize orders --memory 2048MiB --vcpus 2"],
    ["Do: scpctl db resize orders --members 1 --project roads"],
    ["the build failed: unknown option --name of npm"],
  ])
    assert.equal(said(text), shown);
  assert.equal(
    saidOf("state_forgotten_migration"),
    "If this version needs a migration, push with Migration command COMMAND",
  );
});
