// The choice of language and theme, and the logo.
import { chosenLanguage, isEnglish, LANGUAGES, language, t } from "../i18n";
import { preference, useStore } from "../store";
import { Labelled } from "../ui/parts";

/** `light`, `dark`, or empty for the system's. */
export const theme = preference("theme");

export function Preferences() {
  const current = useStore(theme);
  return (
    <div class="preferences">
      <Labelled label={t("Language")}>
        {(id) => (
          <select id={id} value={language.get().code} onChange={(it) => chosenLanguage.set(it.currentTarget.value)}>
            {Object.entries(LANGUAGES).map(([code, { name }]) => (
              <option key={code} value={code} lang={code}>
                {name}
              </option>
            ))}
          </select>
        )}
      </Labelled>
      <Labelled label={t("Theme")}>
        {(id) => (
          <select id={id} value={current} onChange={(it) => theme.set(it.currentTarget.value)}>
            <option value="">{t("System")}</option>
            <option value="light">{t("Light")}</option>
            <option value="dark">{t("Dark")}</option>
          </select>
        )}
      </Labelled>
      {!isEnglish() && <p class="hint">{t("A language model wrote this translation.")}</p>}
    </div>
  );
}

export const Brand = ({ name }: { name: string }) => (
  <span class="brand">
    <svg viewBox="0 0 32 32" aria-hidden="true">
      <rect width="32" height="32" rx="7" />
      <path d="M18 5 9 18h6l-1 9 9-13h-6z" />
    </svg>
    {name}
  </span>
);
