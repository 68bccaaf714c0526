// Full-text search in the manual.
import { pages } from "scp:manual";
import { manualHref } from "../route";

const FOR_CONTRIBUTORS = /^(decisions|guides|mutations|machine-notes)/;
const EXCERPT_LENGTH = 180;

function buildIndex() {
  const parser = new DOMParser();
  return [...pages]
    .filter(([path]) => !FOR_CONTRIBUTORS.test(path))
    .flatMap(([path, sections]) =>
      sections.map(({ title, anchor, html }) => {
        const text = (parser.parseFromString(html, "text/html").body.textContent ?? "").replace(/\s+/g, " ");
        const page = sections[0]?.title ?? path;
        const weight = path.startsWith("operating/") ? 3 : 1;
        return { title, page, text, weight, lower: text.toLowerCase(), href: manualHref(`${path}/${anchor}`) };
      }),
    );
}

let index: ReturnType<typeof buildIndex> | undefined;

/** The sections that have every word, the best first. A word counts most in a heading. */
export function findSections(query: string, count: number) {
  index ??= buildIndex();
  const words = query.toLowerCase().split(/\s+/).filter(Boolean);
  const found = index.flatMap((it) => {
    const scores = words.map(
      (word) =>
        (it.title.toLowerCase().includes(word) ? 10 : 0) +
        (it.page.toLowerCase().includes(word) ? 4 : 0) +
        it.lower.split(word, 5).length -
        1,
    );
    return scores.includes(0) ? [] : { ...it, score: it.weight * scores.reduce((a, b) => a + b, 0) };
  });
  return found
    .sort((a, b) => b.score - a.score)
    .slice(0, count)
    .map(({ title, page, href, text, lower }) => {
      const from = text.lastIndexOf(" ", lower.indexOf(words[0] ?? "") - 40) + 1;
      return { title, page, href, excerpt: `${from > 1 ? "…" : ""}${text.slice(from, from + EXCERPT_LENGTH)}…` };
    });
}
