// The overview's logic, without a browser: incidents, links to the manual, and the format of recovery codes.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { incidentsOf } from "../src/health/incidents.ts";
import { parseCode } from "../src/health/recovery-code.ts";
import { TOPICS } from "../src/health/topics.ts";

for (const [, , section] of TOPICS) {
  const [page, anchor] = section.split("/");
  const headings = readFileSync(`../docs/operating/${page}.md`, "utf8").match(/(?<=^#+ ).*/gm);
  const anchors = headings.map((it) =>
    it
      .toLowerCase()
      .replace(/[^\w -]/g, "")
      .replaceAll(" ", "-"),
  );
  assert.ok(!anchor || anchors.includes(anchor), `src/health/topics.ts: the manual has no ${section}`);
}

const text = "AAAQE-AYEAU-DAOCA-JBIFQ-YDIOB-4IBCE-QT6XQ-SRAFM";
const key = "f5e12880ac7cf7b07298d4ab6e42220578365bae220d7129d1d05362d1e72ce5";
assert.deepEqual(await parseCode(text.toLowerCase().replaceAll("o", "0")), { text, key });
assert.equal(await parseCode(`C${text.slice(1)}`), undefined);

const time = "2030-01-01T12:00:00Z";
const named = (name) => ({ id: name, name });
const warning = (id, message) => ({ id, code: id.split(":")[0], message, since: time });
const status = {
  time,
  nodes: ["n1", "n2", "n20"].map(named),
  services: { problems: ["db", "shop"].map((id) => ({ id, reason: "" })) },
  warnings: [
    warning("app_unavailable:shop", "GET / returned 500"),
    warning("node_down:n2", "node n2 is down"),
    warning("database_unavailable:db", "it has no primary"),
    warning("volume_under_replicated", "1 volume on fewer servers than wanted"),
    warning("keeps_failing:n20", "n20 failed"),
  ],
};
const runs = (kind, name, node) => ({ kind, item: named(name), node: named(node), phase: "running" });
const left = (name, time) => ({ kind: "vm_evacuated", time, subject: named(name), details: { node: named("n2") } });
const [lost, ...others] = incidentsOf(
  status,
  [runs("vm", "now", "n1"), runs("vm", "earlier", "n1"), runs("database", "db", "n2"), runs("app", "shop", "n1")],
  [left("earlier", "2030-01-01T09:00:00Z"), left("now", time)],
);
assert.deepEqual(lost.warnings, status.warnings.slice(1, 4));
assert.deepEqual([lost.moved.map((it) => it.item.id), lost.problems.map((it) => it.id)], [["now"], ["db"]]);
assert.equal(others.length, 2, "unrelated failures are incidents of their own");

const [database, share, ...rest] = incidentsOf(
  {
    ...status,
    services: { problems: ["shop", "db"].map((id) => ({ id, reason: "", origin: "db" })) },
    warnings: ["app_unavailable:shop", "share_fills_up:files", "database_unavailable:db", "share_runs_out:files"].map(
      (id) => ({ ...warning(id, ""), severity: id.includes("unavailable") ? "critical" : "warning" }),
    ),
  },
  [],
  [],
);
const codes = ({ warnings }) => warnings.map((it) => it.code);
assert.deepEqual(
  codes(database),
  ["database_unavailable", "app_unavailable"],
  "a database takes its application along",
);
assert.deepEqual([codes(share), rest], [["share_fills_up", "share_runs_out"], []], "a filling share is one incident");
