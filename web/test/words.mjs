// What pages say about the API's answers, without a browser.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { load, textOf } from "./bundle.mjs";

const modules = ["forms/model", "forms/remarks", "health/Checklist", "screens/balancers", "screens/vm-forms"];
modules.push("health/ServiceList", "screens/app/file-forms", "screens/app/traffic", "shell/addresses", "ui/tab-groups");
const ui = await load(
  ...modules,
  "screens/app/conflicts",
  "i18n/said",
  "i18n/words",
  "ui/folded",
  "ui/notices",
  "ui/Plot",
  "ui/Verdict",
);

test("a badge shows the verdict in the words of scpctl, whatever part the service lacks", () => {
  for (const [verdict, own, text] of [
    [{ state: "working" }, "lacks_replica", "Running"],
    [{ state: "working" }, "degraded", "Running"],
    [{ state: "degraded" }, "running", "Partly down"],
    [{ state: "down" }, "lacks_replica", "Down"],
    [{ state: "stopped", cause: "idle" }, undefined, "Nothing to serve"],
  ])
    assert.equal(ui.phase(ui.shownPhase({ id: "a", verdict }, own)).text, text);
});

test("a group takes the place of its first tab, and a lone tab keeps its title", () => {
  const tabs = ["log", "files", "source", "events"].map((route) => ({ route, title: route }));
  const upper = ui.grouped(tabs, [
    ["Releases", ["releases", "source"]],
    ["Tools", ["events", "shell", "files"]],
  ]);
  const shown = upper.map(({ title, tabs }) => `${title}: ${tabs.map((it) => it.route)}`);
  assert.deepEqual(shown, ["log: log", "Tools: events,files", "source: source"]);
});

test("the overview has one line for each service, and the failing ones first", () => {
  const replicas = [1, 2].map(() => ({ up: true, in_sync: true, format: 1 }));
  const volume = (name, share) => ({ id: name, name, share, replicas, wanted_replicas: 2 });
  const apps = [{ id: "shop", name: "shop", phase: "running" }];
  const objects = { apps, databases: [], vms: [], volumes: [volume("disk"), volume("files", {})] };
  const lines = ui.servicesOf(objects, [{ id: "front", name: "front", verdict: { state: "down" } }]);
  assert.equal(String(lines.map((it) => `${it.item.name} ${it.text}`)), "front Down,shop Running,files Ready");
});

test("an application with a likely cause is not green, and a worse verdict stays", () => {
  const app = (name, state) => ({ id: name, name, phase: "running", verdict: { state } });
  const apps = [app("calm", "working"), app("dead", "down"), app("permits", "working")];
  const troubles = ["dead", "permits"].map((id) => ({ app: { id }, cause: { message: "killed" } }));
  const lines = ui.servicesOf({ apps, databases: [], vms: [], volumes: [] }, [], [], troubles);
  assert.deepEqual(
    lines.map(({ item, tone, text, cause }) => [item.name, tone, text, cause]),
    [
      ["dead", "bad", "Down", "killed"],
      ["permits", "warn", "Has problems", "killed"],
      ["calm", "good", "Running", undefined],
    ],
  );
});

test("a forecast has no seconds, and other times keep theirs", () => {
  assert.doesNotMatch(ui.say("it will be full at 2027-01-10T09:13Z if it grows"), /:\d\d:|Z/);
  assert.match(ui.say("it expired at 2027-01-10T09:13:00.000Z"), /:\d\d:00/);
});

test("plots start with the earliest record, and keep a least width", () => {
  const history = (first) => {
    const values = Array.from({ length: 241 }, (_, step) => (step < first ? null : 1));
    return { start: 1500, step_s: 15, series: [{ values }] };
  };
  const steps = (...all) => ui.since(all[0], ui.plotStart(...all)).series[0].values.length;
  assert.equal(steps(history(0)), 241);
  assert.equal(steps(history(200), history(141)), 100);
  assert.equal(steps(history(239)), 21);
  assert.equal(steps(history(241)), 241);
});

test("an hour's requests are the sum of their rates, and unknown without a record", () => {
  const history = (...values) => ({ step_s: 15, series: [{ name: "requests", values }] });
  assert.equal(ui.totalOf(history(2, null, 0.2), "requests"), 33);
  assert.equal(ui.totalOf(history(null), "requests"), undefined);
});

test("the search takes a host name from a URL, and a plain name for no address", () => {
  const typed = ["https://Shop.example:8443/cart", "10.0.0.", "fd00::7", "shop", "see a.b"];
  assert.deepEqual(typed.map(ui.addressIn), ["shop.example", "10.0.0.", "fd00::7", undefined, undefined]);
  assert.equal(ui.matchOf("apps", { routes: ["www.shop.example/cart"] }, "shop.example"), "www.shop.example/cart");
});

test("a file is edited only if saving it changes no other byte", () => {
  const original = "\ufeffΑ\r\nb\r\n";
  const { text, lineEnd } = ui.decodeText(Buffer.from(original));
  assert.equal(text.replaceAll("\n", lineEnd), original);
  assert.doesNotMatch(text, /\r/);
  for (const bytes of [[0xe9], [0x61, 0], "a\r\nb\n"]) assert.throws(() => ui.decodeText(Buffer.from(bytes)), /UTF-8/);
});

test("a load balancer keeps its automatic host name", () => {
  const automatic = { url: "https://front.apps.example:8443", routes: ["front.apps.example"] };
  const named = { url: "https://www.example.org:8443/pay", routes: ["www.example.org/pay", "front.apps.example"] };
  assert.deepEqual([automatic, named].map(ui.ownRoutes), [[], ["www.example.org/pay"]]);
  assert.deepEqual([automatic, named].map(ui.urlsOf), [[automatic.url], [automatic.url, named.url]]);
});

test("a range is refused in the field's unit", () => {
  const invalid = { field: "disk_mib", why: "0 is not within 512 to 10240", min: 512, max: 10_240 };
  assert.equal(textOf(ui.Fault({ field: ui.sizeField("Disk", 1024), invalid })), "Enter a number from 0.5 to 10 GiB.");
});

test("a refusal has the API's name of a field only on request", () => {
  const error = { problem: { detail: "", invalid: [{ field: "without_user", why: "shop logs in as it" }] } };
  assert.match(textOf(ui.Problem({ error })), /^shop logs in as it/i);
  assert.match(textOf(ui.Problem({ error, namesFields: true })), /^without_user: /);
  assert.match(textOf(ui.Problem({ error, labels: { without_user: "User" } })), /^User: shop/);
  assert.match(textOf(ui.ExpectedRefusal({ error: { problem: error.problem }, fields: [] })), /^shop logs in as it/i);
});

test("a list never folds a single item", () => {
  assert.deepEqual(ui.folded([1, 2, 3], 2), { shown: [1, 2, 3], more: 0 });
  assert.deepEqual(ui.folded([1, 2, 3, 4], 2), { shown: [1, 2], more: 2 });
});

test("the checklist ends with an address that fails over, and a certificate without defects", () => {
  const issued = { expires_at: "2999-01-01T00:00:00Z", warnings: [] };
  const ticked = (settings, ...certificates) =>
    ui
      .stepsOf({ warnings: [] }, { encryption: {}, targets: [], ...ui.publicFacts(settings, certificates) })
      .slice(-3)
      .map(([isDone]) => isDone);
  const floating = { address: "192.0.2.1", console_networks: ["192.0.2.0/24"] };

  assert.deepEqual(ticked({}), [false, false, false]);
  assert.deepEqual(ticked({ ...floating, wildcard: issued }, { acme: false }), [true, true, true]);
  assert.deepEqual(ticked(floating, { acme: true }, { project: {}, issued, serves: [] }), [true, false, false]);
  for (const defect of [{ warnings: ["self-signed"] }, { expires_at: "2001-01-01T00:00:00Z" }])
    assert.deepEqual(ticked({ wildcard: { ...issued, ...defect } }), [false, false, false]);
});

test("the checklist unticks the alert address when its mail has no relay", () => {
  const facts = { encryption: {}, targets: [] };
  const isTicked = (...warnings) =>
    ui.stepsOf({ has_alert_address: true, warnings }, facts).find(([, title]) => title === "Alert address")[0];
  const undelivered = { code: "alert_undelivered" };
  assert.deepEqual(
    [isTicked(), isTicked(undelivered), isTicked({ ...undelivered, project: "a" })],
    [true, false, true],
  );
});

test("a snapshot is never a new VM's default image", () => {
  const choice = (image) => ui.imageField("disks", "a").source.choice({ project: { id: "a" }, ...image }, {});
  const [snapshot, image] = [choice({ name: "before-kiosk", is_snapshot: true }), choice({ name: "debian" })];
  assert.equal(ui.chosen([snapshot, image], [""]), "debian");
  assert.equal(ui.chosen([snapshot], [""]), "");
  assert.equal(ui.chosen([snapshot, image], ["before-kiosk"]), "before-kiosk");
});

test("the files of a refused merge are read from the log, and decided one by one", () => {
  const conflictsIn = (notes) => ui.conflictsIn(notes.map((note) => `[scp] ${note}`));
  const conflict = (path) => `conflict: the package changes ${path}, which the application has written`;
  const found = conflictsIn(["2 files are staged", ...["a b.php", "logo.png", "logo.png"].map(conflict)]);
  assert.deepEqual(found, { paths: ["a b.php", "logo.png"], isSelfUpdate: false });
  assert.equal(ui.choiceList(found, { all: "", file0: "package", file1: "keep" }), "package:a b.php,keep:logo.png");
  assert.equal(ui.choiceList(found, { all: "keep" }), "keep");

  const replaced = conflictsIn(["core.php", "own.php"].map((path) => `the application has replaced ${path}`));
  assert.equal(ui.choiceList(replaced, { all: "", file0: "package", file1: "keep" }), "package,keep:own.php");
  assert.deepEqual(conflictsIn(["the application has replaced 2 files of its package, as an updater does"]).paths, []);

  const source = readFileSync("../drivers/app/src/job/merge/resolve.rs", "utf8");
  for (const note of [conflict("{path}"), "the application has replaced {path}"])
    assert.ok(source.includes(`"${note}"`), note);
});
