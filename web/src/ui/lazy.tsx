// Components whose code is loaded when they are first shown.
import type { ComponentChildren, ComponentType } from "preact";
import { useLoad } from "../api/hooks";
import { t } from "../i18n";

/** Call it outside components: `const Mail = lazy(async () => (await import("./mail")).Mail)`. */
export function lazy<P extends object>(load: () => Promise<ComponentType<P>>): (props: P) => ComponentChildren {
  let Known: ComponentType<P> | undefined;
  const remember = async () => {
    Known = await load();
  };
  return function Lazy(props) {
    const { error } = useLoad(!Known && "code", remember, "once");
    if (Known) return <Known {...props} />;
    if (!error)
      return (
        <p class="loading" aria-busy="true">
          {t("Loading…")}
        </p>
      );
    return (
      <p class="notice bad row" role="alert">
        {t("This page cannot be loaded. The server is unreachable, or was upgraded.")}
        <button type="button" onClick={() => location.reload()}>
          {t("Reload")}
        </button>
      </p>
    );
  };
}
