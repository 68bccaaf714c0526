// Checks the servers' catalogues against their translations. With REWRITE=1, it generates en.json first.
import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";

const read = (path) => readFileSync(`../${path}`, "utf8");
const unquote = (text) => text.replace(/\\\n\s*/g, "").replaceAll('\\"', '"');
const rustIn = (directory) =>
  readdirSync(`../${directory}`, { withFileTypes: true }).flatMap((it) => {
    const path = `${directory}/${it.name}`;
    if (it.isDirectory()) return it.name === "tests" ? [] : rustIn(path);
    return path.endsWith(".rs") ? [read(path).split(/#\[cfg\(test\)\]\s*mod \w+ \{/)[0]] : [];
  });

const sources = ["api", "control", "drivers", "formats", "mesh", "node", "raft"].flatMap(rustIn);
const catalogues = sources.filter((source) => /^\w+::catalogue! \{$/m.test(source)).join("");
const entries = [...catalogues.matchAll(/^ {4}(\w+)\(([\w, ]*)\) =\s*"((?:\\.|[^"\\])*)";/gms)];

const sorted = (names) => String([...new Set(names)].sort());
const placeholders = (text) => text && sorted(text.match(/(?<=\{)\w+/g));
const faults = [];
const templates = {};
for (const [, code, parameters, text] of entries) {
  if (Object.hasOwn(templates, code)) faults.push(`${code} is defined twice`);
  if (placeholders(text) !== sorted(parameters.match(/\w+/g))) faults.push(`${code} must use exactly its parameters`);
  templates[code] = unquote(text);
}

const pathOf = (language) => `web/src/i18n/coded/${language}.json`;
const english = Object.entries({ ...templates, ...JSON.parse(read(pathOf("en.console"))) });
english.sort(([a], [b]) => (a < b ? -1 : 1));
const generated = `${JSON.stringify(Object.fromEntries(english), null, 2)}\n`;
if (process.env.REWRITE) writeFileSync(`../${pathOf("en")}`, generated);
if (read(pathOf("en")) !== generated) faults.push(`${pathOf("en")} is outdated: REWRITE=1 node test/coded.mjs`);

for (const language of ["en", "pt", "es", "el"]) {
  const path = pathOf(language);
  const translated = JSON.parse(read(path));
  for (const code of Object.keys({ ...templates, ...translated }))
    if (placeholders(templates[code]) !== placeholders(translated[code]))
      faults.push(`${path}: ${code} ${templates[code] ? `must translate: ${templates[code]}` : "has no template"}`);
}

assert.ok(faults.length === 0, `see docs/guides/change-the-console.md:\n${faults.join("\n")}`);
