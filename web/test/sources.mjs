// The house rules that neither the compiler nor the linter checks.
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { transformSync } from "esbuild";

const FILE_LINES_MAX = 500;
const read = (path) => readFileSync(path, "utf8");
const filesIn = (directory) =>
  readdirSync(directory, { withFileTypes: true }).flatMap((it) =>
    it.isDirectory() ? filesIn(`${directory}/${it.name}`) : [`${directory}/${it.name}`],
  );
const load = (path) =>
  import(`data:text/javascript,${encodeURIComponent(transformSync(read(path), { loader: "ts" }).code)}`);

const code = filesIn("src").filter((path) => !/i18n\/\w\w\.ts$/.test(path));
const tooLong = [...code, ...filesIn("test")].filter((path) => read(path).split("\n").length > FILE_LINES_MAX);
assert.deepEqual(tooLong, [], `files have at most ${FILE_LINES_MAX} lines`);

const { messages } = await load("src/i18n/en.ts");
const text = code.map(read).join("");
assert.deepEqual(
  messages.filter((message) => !text.includes(JSON.stringify(message))),
  [],
  "every message is used",
);

const placeholders = (message) => String(message.match(/\{\w+\}/g)?.sort());
for (const language of ["pt", "es", "el"]) {
  const { catalog } = await load(`src/i18n/${language}.ts`);
  const different = messages.filter((message) => placeholders(message) !== placeholders(catalog[message]));
  assert.deepEqual(different, [], `${language} has the placeholders of the English text`);
}

const { dependencies, devDependencies, reasons } = JSON.parse(read("package.json"));
assert.deepEqual(
  Object.keys(reasons).sort(),
  Object.keys({ ...dependencies, ...devDependencies }).sort(),
  "each dependency has its reason",
);
