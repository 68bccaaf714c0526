// Compares the API's routes with the console: each is used, or is in unused-routes.txt below its reason.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { requests } from "./requests.mjs";

const { paths } = JSON.parse(readFileSync(process.argv[2] ?? "../docs/reference/openapi.json", "utf8"));
const routes = Object.entries(paths).flatMap(([path, methods]) =>
  Object.keys(methods).map((method) => `${method.toUpperCase()} ${path.replace(/\{\w+\}/g, "*")}`),
);

function isUsed(route) {
  const pattern = new RegExp(`^${route.replaceAll("*", "[^/]+")}$`);
  return requests.some((it) => it === route || (pattern.test(it) && !routes.includes(it)));
}

/** As a shell expands `{a,b}`. */
function expand(line) {
  const [braces, choices] = /\{(.*?)\}/.exec(line) ?? [];
  return braces ? choices.split(",").flatMap((it) => expand(line.replace(braces, it))) : [line];
}

const groups = readFileSync("test/unused-routes.txt", "utf8").trim().split("\n\n");
assert.ok(
  groups.every((it) => it.startsWith("# ")),
  "each group of unused routes starts with its reason",
);
const listed = groups.flatMap((it) => it.split("\n").slice(1)).flatMap(expand);
const unused = routes.filter((it) => !isUsed(it));
const faults = [
  ...unused.filter((it) => !listed.includes(it)).map((it) => `${it}: use it in the console, or list it with a reason`),
  ...listed.filter((it) => !unused.includes(it)).map((it) => `${it}: it is used or does not exist; remove it`),
];
assert.ok(faults.length === 0, `web/test/unused-routes.txt is outdated:\n${faults.join("\n")}`);
console.log(`The console uses ${routes.length - unused.length} of ${routes.length} routes.`);
