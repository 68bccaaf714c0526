// Converts ../docs into the module `scp:manual`, which src/manual/pages.d.ts describes.
import { hash } from "node:crypto";
import { existsSync, globSync, readFileSync, writeFileSync } from "node:fs";
import { join, posix } from "node:path";
import { Marked } from "marked";

const docs = new URL("../docs/", import.meta.url);
const escaped = (text) => text.replace(/[&<>"]/g, (it) => `&#${it.charCodeAt(0)};`);
const plain = (token) => token.tokens?.map(plain).join("") ?? token.text;
/** As on GitHub. */
const anchorOf = (title) =>
  title
    .toLowerCase()
    .replace(/[^\p{L}\p{N} _-]/gu, "")
    .replaceAll(" ", "-");

/** The bytes of the pages' pictures, by their names below /assets/. A browser loads one only when it shows it. */
const pictures = new Map();

/** Only a PNG file of docs/ is shown. Its size is stated, so that the text below it does not move while it loads. */
function picture(page, { href, text }) {
  const path = posix.join(posix.dirname(page), href);
  const file = new URL(path, docs);
  if (!/^\w[\w/-]*\.png$/.test(path) || !existsSync(file)) return escaped(text);
  const bytes = readFileSync(file);
  const name = `${posix.basename(path, ".png")}-${hash("sha256", bytes).slice(0, 8)}.png`;
  pictures.set(name, bytes);
  const size = `width="${bytes.readUInt32BE(16)}" height="${bytes.readUInt32BE(20)}"`;
  return `<img src="/assets/${name}" alt="${escaped(text)}" ${size} loading="lazy">`;
}

/** Raw HTML becomes text. A link to a file that is not served, such as source code, keeps only its text. */
const rendererFor = (page, pages) => ({
  html: ({ text }) => (text.startsWith("<!--") ? "" : escaped(text)),
  image: (token) => picture(page, token),
  code: ({ text }) => `<pre tabindex="0"><code>${escaped(text)}</code></pre>\n`,
  link({ href, tokens }) {
    const text = this.parser.parseInline(tokens);
    if (/^https?:/.test(href)) return `<a href="${escaped(href)}" target="_blank" rel="noreferrer">${text}</a>`;
    const [file, anchor] = href.split("#");
    const path = file ? posix.join(posix.dirname(page), file).replace(/\.md$|\/$/, "") : page;
    const target = [path, `${path}/README`].find((it) => pages.includes(it));
    return target ? `<a href="#/manual/${target}${anchor ? `/${escaped(anchor)}` : ""}">${text}</a>` : text;
  },
});

function sectionsOf(page, pages) {
  const marked = new Marked({ renderer: rendererFor(page, pages) });
  const sections = [];
  const repeats = new Map();
  for (const token of marked.lexer(readFileSync(new URL(`${page}.md`, docs), "utf8"))) {
    if (token.type === "heading") {
      const title = plain(token);
      const base = anchorOf(title);
      const count = repeats.get(base) ?? 0;
      repeats.set(base, count + 1);
      sections.push({ title, anchor: count ? `${base}-${count}` : base, depth: token.depth, html: "" });
    } else if (sections.length > 0) {
      sections.at(-1).html += marked
        .parser([token])
        .replaceAll("<table>", '<table tabindex="0">')
        .replaceAll("<th></th>", "<td></td>");
    }
  }
  return sections;
}

export function readManual() {
  const pages = globSync("**/*.md", { cwd: docs })
    .map((path) => path.slice(0, -".md".length))
    .sort();
  return Object.fromEntries(pages.map((page) => [page, sectionsOf(page, pages)]));
}

export const manual = {
  name: "manual",
  setup(build) {
    build.onResolve({ filter: /^scp:manual$/ }, () => ({ path: "manual", namespace: "manual" }));
    build.onLoad({ filter: /./, namespace: "manual" }, () => ({
      contents: `export const pages = new Map(${JSON.stringify(Object.entries(readManual()))});`,
    }));
    build.onEnd(({ errors }) => {
      if (errors.length > 0) return;
      for (const [name, bytes] of pictures) writeFileSync(join(build.initialOptions.outdir, name), bytes);
    });
  },
};
