// Checks the servers' templates against their translations, and against the Rust code that writes the sentences.
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";

const read = (path) => readFileSync(`../${path}`, "utf8");
const unquote = (text) => text.replace(/\\\n\s*/g, "").replaceAll('\\"', '"');
const rustIn = (directory) =>
  readdirSync(`../${directory}`, { withFileTypes: true }).flatMap((it) => {
    const path = `${directory}/${it.name}`;
    if (it.isDirectory()) return it.name === "tests" ? [] : rustIn(path);
    return path.endsWith(".rs") ? [read(path).split(/#\[cfg\(test\)\]\s*mod \w+ \{/)[0]] : [];
  });

const TEMPLATES = "api/server/src/coded/templates";
const entries = (text, pattern) => [...text.matchAll(pattern)].map(([, code, template]) => [code, unquote(template)]);
const files = readdirSync(`../${TEMPLATES}`).map((name) => read(`${TEMPLATES}/${name}`));
const all = [
  ...entries(read("control/model/src/message/catalogue.rs"), /^ {4}(\w+)\([\w, ]*\) =\s*"((?:\\.|[^"\\])*)";/gms),
  ...entries(files.join(""), /^(\w+) = (.*)$/gm),
];
const templates = Object.fromEntries(all);
const faults = all.filter(([code, text]) => templates[code] !== text).map(([code]) => `${code} is defined twice`);

const parameters = (text) => text && String([...new Set(text.match(/(?<=\{)\w+/g))].sort());
for (const language of ["en", "pt", "es", "el"]) {
  const path = `web/src/i18n/coded/${language}.json`;
  const translated = JSON.parse(read(path));
  for (const code of Object.keys({ ...templates, ...translated }))
    if (parameters(templates[code]) !== parameters(translated[code]))
      faults.push(`${path}: ${code} ${templates[code] ? `must translate: ${templates[code]}` : "has no template"}`);
}

/** The runs of at least four words between parameters and punctuation. Shorter ones are often assembled by the code. */
const runs = (text) =>
  text
    .split(/\{[^}]*\}|[.:;,] |[()]|\.$/)
    .map((it) => it.trim())
    .filter((it) => it.split(" ").length >= 4 && !/^(scpctl|echo|apt)|(^| )-/.test(it));
const sources = unquote(["api", "control", "drivers", "formats", "mesh", "node", "raft"].flatMap(rustIn).join(""));
/** The code chooses their first or last words. */
const ASSEMBLED =
  /^(ahead of|behind) the city's|^% of its|^is to be|^1 damaged|^it looks like|^in an LDAP|^the file is not|^the \w+ exited with/;
for (const [code, text] of all)
  for (const run of runs(text))
    if (!ASSEMBLED.test(run) && !sources.includes(run)) faults.push(`${TEMPLATES}: ${code}: no code writes "${run}"`);

/** Strings that the advisor searches for, or uses as keys. */
const NOT_SHOWN = ["rows of a table", "put your unique phrase here"];
const known = [...Object.values(templates), ...NOT_SHOWN].join("\n");
const functions = ["api/server/src/view", "formats/src/advisor"].flatMap(rustIn).flatMap((it) => it.split(/^\}/m));
for (const body of functions.filter((it) => /&mut Warnings|fn \w*clause\(|Observation::/.test(it))) {
  const code = body.replace(/^\s*\/\/.*|(expect|failure)\(.*|\br(#*)".*?"\2|'"'/gm, "");
  for (const [, text] of code.matchAll(/"((?:\\.|[^"\\])*)"/gs))
    for (const run of runs(unquote(text))) if (!known.includes(run)) faults.push(`${TEMPLATES} lacks "${run}"`);
}

// Without templates of their own, these match `{name*} does not answer`, and their subject stays English.
for (const [, text] of sources.matchAll(/"((?:the|its) [\w' ]+ does not answer)"/g))
  if (!known.includes(text)) faults.push(`${TEMPLATES} lacks "${text}"`);

assert.ok(faults.length === 0, `see docs/guides/change-the-console.md:\n${faults.join("\n")}`);
