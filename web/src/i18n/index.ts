// Translation. A message's key is its English text, and en.ts and areas/ list them. The compiler rejects a text that is not
// listed, a catalog that lacks one, and a call without a value for each {placeholder}.
import { preference, store } from "../store";
import type { AreaMessage } from "./areas";
import type { messages } from "./en";

type CommonMessage = (typeof messages)[number];
export type Message = CommonMessage | AreaMessage;
export type Catalog = Record<CommonMessage, string>;

type Placeholder<M> = M extends `${string}{${infer Name}}${infer Rest}` ? Name | Placeholder<Rest> : never;
type Values<M> = [Placeholder<M>] extends [never] ? [] : [Record<Placeholder<M>, string | number>];
/** A message without placeholders. */
export type Label = Exclude<Message, `${string}{${string}`>;

export const LANGUAGES = {
  en: { name: "English", locale: "en-GB", load: async () => ({ catalog: undefined }) },
  pt: { name: "Português", locale: "pt-PT", load: () => import("./pt") },
  es: { name: "Español", locale: "es-ES", load: () => import("./es") },
  el: { name: "Ελληνικά", locale: "el-GR", load: () => import("./el") },
};
/** The servers' sentences, by code. */
const CODED = {
  en: () => import("./coded/en.json"),
  pt: () => import("./coded/pt.json"),
  es: () => import("./coded/es.json"),
  el: () => import("./coded/el.json"),
};
type Language = keyof typeof LANGUAGES;

/** Empty: the browser's language. */
export const chosenLanguage = preference("language");
export const language = store<{
  code: Language;
  locale: string;
  catalog?: Record<string, string>;
  coded?: Record<string, string>;
}>({
  code: "en",
  locale: "en-GB",
});

export async function loadLanguage(): Promise<void> {
  const base = (tag: string) => tag.split("-")[0] ?? "";
  const isKnown = (code: string): code is Language => Object.hasOwn(LANGUAGES, code);
  const code = [chosenLanguage.get(), ...navigator.languages].map(base).find(isKnown) ?? "en";
  const locale = navigator.languages.find((tag) => base(tag) === code && isLocale(tag)) ?? LANGUAGES[code].locale;
  const [{ catalog }, coded] = await Promise.all([LANGUAGES[code].load(), CODED[code]()]);
  document.documentElement.lang = code === "pt" ? "pt-PT" : code;
  language.set({ code, locale, catalog, coded: coded.default });
}

/** Browsers can report tags that Intl refuses, such as `en-US@posix`. */
function isLocale(tag: string): boolean {
  try {
    return Intl.getCanonicalLocales(tag).length > 0;
  } catch {
    return false;
  }
}

export function t<M extends Message>(message: M, ...[values]: Values<M>): string {
  const text = language.get().catalog?.[message] ?? message;
  const given: Record<string, string | number> = values ?? {};
  return text.replace(/\{(\w+)\}/g, (_, name: string) => given[name]?.toLocaleString(language.get().locale) ?? "");
}

export const isEnglish = () => language.get().code === "en";
