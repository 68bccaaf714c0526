// Finds English on a Portuguese page, without relying on what the console marks as English.
import { readFileSync } from "node:fs";
import { catalogOf } from "../catalogs.mjs";

const coded = (language) =>
  Object.values(JSON.parse(readFileSync(new URL(`../src/i18n/coded/${language}.json`, import.meta.url))));
const wordsOf = (text) => text.toLowerCase().match(/[\p{L}\d]+([-_./@][\p{L}\d]+)*/gu) ?? [];
const vocabulary = (texts) =>
  new Set(texts.flatMap((it) => wordsOf(it.replace(/\{\w+\}|`.*?`|scpctl .*|: apt .*/g, " "))));
const catalog = await catalogOf("pt");
const english = vocabulary([...Object.keys(catalog), ...coded("en")]);
const portuguese = vocabulary([...Object.values(catalog), ...coded("pt")]);

/** All texts but commands, also those of closed details, tooltips and labels for screen readers. */
function textsOfPage() {
  const elements = [...document.querySelectorAll("body *")].filter(
    (it) => !it.closest("code, noscript, option[lang], .brand"),
  );
  return elements.flatMap((element) => {
    const own = [...element.childNodes].filter((it) => it.nodeType === Node.TEXT_NODE).map((it) => it.data);
    const texts = [own.join(""), ...["title", "aria-label", "placeholder"].map((it) => element.getAttribute(it))];
    return texts.filter((it) => it?.trim()).map((text) => ({ text, isMarked: !!element.closest("[lang=en]") }));
  });
}

/** The texts that are marked as English, or have a word that only the English catalogs have. `names` are those of objects. */
export async function untranslated(page, names) {
  const own = new Set(names.flatMap(wordsOf));
  const isEnglish = (word) => /^[a-z]{2,}$/.test(word) && english.has(word) && !portuguese.has(word) && !own.has(word);
  const texts = await page.evaluate(textsOfPage);
  return texts.filter((it) => it.isMarked || wordsOf(it.text).some(isEnglish)).map((it) => it.text);
}
