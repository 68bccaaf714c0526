// Bundles the console: `node build.mjs OUTDIR` writes OUTDIR/index.html and OUTDIR/assets/NAME-HASH.EXT.
import { mkdir, readFile, rm, writeFile } from "node:fs/promises";
import { basename, join, resolve } from "node:path";
import { build } from "esbuild";
import { catalogs } from "./catalogs.mjs";
import { manual } from "./manual.mjs";

const here = import.meta.dirname;

export async function bundle(directory) {
  await rm(join(directory, "assets"), { recursive: true, force: true });
  await mkdir(directory, { recursive: true });
  const { metafile } = await build({
    absWorkingDir: here,
    entryPoints: { console: "src/main.tsx", style: "src/style/index.css", icon: "src/icon.svg" },
    outdir: join(directory, "assets"),
    entryNames: "[name]-[hash]",
    chunkNames: "[name]-[hash]",
    loader: { ".svg": "copy" },
    plugins: [catalogs, manual],
    bundle: true,
    splitting: true,
    minify: true,
    charset: "utf8",
    format: "esm",
    target: ["es2022", "chrome111", "firefox115", "safari16.4"],
    jsx: "automatic",
    jsxImportSource: "preact",
    metafile: true,
    logLevel: "warning",
  });
  const files = Object.keys(metafile.outputs).map((path) => basename(path));
  const asset = (_, name, extension) =>
    `/assets/${files.find((file) => file.startsWith(`${name}-`) && file.endsWith(extension))}`;
  const page = await readFile(join(here, "src/index.html"), "utf8");
  await writeFile(join(directory, "index.html"), page.replace(/\{\{(\w+)(\.\w+)\}\}/g, asset));
}

if (import.meta.main) {
  await bundle(resolve(process.argv[2] ?? join(here, "dist")));
}
