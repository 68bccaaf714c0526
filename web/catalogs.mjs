// Reads the translations, for the bundle and for the checks.
import { readdirSync, readFileSync, statSync } from "node:fs";

/** The columns of an area's messages. */
export const LANGUAGES = ["pt", "es", "el"];
const directory = new URL("src/i18n/", import.meta.url);

function load(path) {
  const file = new URL(path, directory);
  // Node.js imports each URL once, and dev.mjs has to see edits.
  return import(`${file}?${statSync(file).mtimeMs}`);
}

/** The common messages of a language, and those of all areas. */
export async function catalogOf(language) {
  const catalog = { ...(await load(`${language}.ts`)).catalog };
  for (const name of readdirSync(new URL("areas", directory)).sort()) {
    const { texts = {} } = await load(`areas/${name}`);
    for (const [message, row] of Object.entries(texts)) {
      if (Object.hasOwn(catalog, message)) throw new Error(`areas/${name}: "${message}" is defined twice`);
      catalog[message] = row[LANGUAGES.indexOf(language)];
    }
  }
  return catalog;
}

export const catalogs = {
  name: "catalogs",
  setup(build) {
    // The JSON loader would also export each code by name.
    build.onLoad({ filter: /\/i18n\/coded\// }, ({ path }) => ({ contents: `export default ${readFileSync(path)}` }));
    for (const language of LANGUAGES) {
      build.onLoad({ filter: new RegExp(`/i18n/${language}\\.ts$`) }, async () => ({
        contents: `export const catalog = ${JSON.stringify(await catalogOf(language))};`,
      }));
    }
  },
};
