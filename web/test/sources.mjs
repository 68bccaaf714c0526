// The house rules that neither the compiler nor the linter checks.
import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { catalogOf, LANGUAGES } from "../catalogs.mjs";
import { readManual } from "../manual.mjs";

const FILE_LINES_MAX = 500;
const read = (path) => readFileSync(path, "utf8");
const filesIn = (directory) => globSync(`${directory}/**/*.*`);

const code = filesIn("src").filter((path) => !path.endsWith(".json") && !/i18n\/(\w\w|areas\/.*)\.ts$/.test(path));
const tooLong = [...code, ...filesIn("test")].filter((path) => read(path).split("\n").length > FILE_LINES_MAX);
assert.deepEqual(tooLong, [], `files have at most ${FILE_LINES_MAX} lines`);

const messages = Object.keys(await catalogOf("pt"));
const text = code.map(read).join("");
assert.deepEqual(
  messages.filter((message) => !text.includes(JSON.stringify(message))),
  [],
  "every message is used",
);

const placeholders = (message) => String(message.match(/\{\w+\}/g)?.sort());
for (const language of LANGUAGES) {
  const catalog = await catalogOf(language);
  const different = messages.filter((message) => placeholders(message) !== placeholders(catalog[message]));
  assert.deepEqual(different, [], `${language} has the placeholders of the English text`);
}

const { dependencies, devDependencies, reasons } = JSON.parse(read("package.json"));
assert.deepEqual(
  Object.keys(reasons).sort(),
  Object.keys({ ...dependencies, ...devDependencies }).sort(),
  "each dependency has its reason",
);

const sections = Object.entries(readManual()).flatMap(([page, all]) => [
  page,
  ...all.map((it) => `${page}/${it.anchor}`),
]);
const linked = [...text.matchAll(/"(operating\/[\w/#-]+)"/g)].map((it) => it[1].replace("#", "/"));
assert.deepEqual(
  linked.filter((it) => !sections.includes(it)),
  [],
  "every link to the manual has its section",
);
