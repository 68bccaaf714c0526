// Prepares a bundle for build.rs: `node embed.mjs OUTDIR` writes OUTDIR/gzip/ and OUTDIR/licenses.txt.
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";

const bundle = process.argv[2];

mkdirSync(join(bundle, "gzip"), { recursive: true });
for (const name of readdirSync(join(bundle, "assets"))) {
  writeFileSync(join(bundle, "gzip", name), gzipSync(readFileSync(join(bundle, "assets", name)), { level: 9 }));
}

// A package's licence file, or else the comment at the top of its code.
function notice(directory) {
  const file = readdirSync(directory).find((name) => /^(licen[cs]e|copying)/i.test(name));
  if (file) return readFileSync(join(directory, file), "utf8");
  const { main } = JSON.parse(readFileSync(join(directory, "package.json"), "utf8"));
  const header = readFileSync(join(directory, main), "utf8").match(/^(\/\/.*\r?\n)+/)?.[0];
  if (!header?.includes("Copyright")) throw new Error(`${directory} has no licence notice to ship`);
  return header;
}

// noVNC's licence file only names the notices of the code that it includes.
function included(directory) {
  if (!directory.endsWith("/@novnc/novnc")) return "";
  const read = (path) => readFileSync(join(directory, path), "utf8");
  return `\n${read("vendor/pako/LICENSE")}\n${read("core/crypto/des.js").split("*/")[0]}*/\n`;
}

// esbuild and marked only build the bundle.
const { packages } = JSON.parse(readFileSync("package-lock.json", "utf8"));
const notices = Object.entries(packages)
  .filter(([directory, it]) => directory && !it.dev && !it.optional && !/\/(esbuild|marked)$/.test(directory))
  .map(([directory, it]) => {
    const name = directory.split("node_modules/").at(-1);
    return `\n==== ${name} ${it.version} (${it.license})\n\n${notice(directory).trim()}\n${included(directory)}`;
  });
writeFileSync(join(bundle, "licenses.txt"), `The web console contains these packages.\n${notices.join("")}`);
