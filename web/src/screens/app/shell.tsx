// A shell in a new instance of an application, or of one of its services.
import { useEffect, useRef, useState } from "preact/hooks";
import { type ApiError, asApiError } from "../../api/client";
import { openTerminal } from "../../api/task";
import type { App } from "../../api/types";
import { t } from "../../i18n";
import { Empty, Problem } from "../../ui/notices";
import { ConnectionBadge } from "../vm-screen";
import { ServiceChoice, useService } from "./services";

const SHELL = "export TERM=xterm; if command -v bash >/dev/null; then exec bash; else exec sh; fi";

function Session({
  app,
  service,
  screenReaderMode,
  onEnd,
}: {
  app: App;
  service?: string;
  screenReaderMode: boolean;
  onEnd(): void;
}) {
  const screen = useRef<HTMLDivElement>(null);
  const button = useRef<HTMLButtonElement>(null);
  const [state, setState] = useState<"connecting" | "open" | "closed">("connecting");
  const [error, setError] = useState<ApiError>();
  // biome-ignore lint/correctness/useExhaustiveDependencies: a session outlasts changes of its application.
  useEffect(() => {
    const element = screen.current;
    if (!element) return undefined;
    const path = (rows: number, columns: number) => {
      const opened = openTerminal(app, `stty rows ${rows} cols ${columns} 2>/dev/null; ${SHELL}`, service);
      opened.catch((thrown) => setError(asApiError(thrown)));
      return opened.then((it) => it.socket);
    };
    const options = {
      path,
      screenReaderMode,
      label: t("Shell"),
      onState: setState,
      onLeave: () => button.current?.focus(),
    };
    const attached = import("../../ui/terminal").then(({ attach }) => attach(element, options));
    attached.catch(() => setState("closed"));
    return () => void attached.then((detach) => detach());
  }, []);
  return (
    <div class="stack">
      <div class="toolbar">
        <ConnectionBadge state={state} />
        {service && <strong>{service}</strong>}
        <span class="muted grow">
          {state === "open" && t("Press Enter for a prompt. Shift+Tab leaves the terminal.")}
        </span>
        <button type="button" ref={button} onClick={onEnd}>
          {t("Close")}
        </button>
      </div>
      {error && <Problem error={error} />}
      <div class="terminal-frame">
        <div ref={screen} />
      </div>
    </div>
  );
}

export function Shell({ item }: { item: App }) {
  const [isOpen, setOpen] = useState(false);
  const [screenReaderMode, setScreenReaderMode] = useState(false);
  // The application's own process is listed as a service, but is the default of a task.
  const name = useService(item)?.name ?? "";
  const service = item.program.services?.[name] && name;
  if (isOpen)
    return <Session app={item} service={service} screenReaderMode={screenReaderMode} onEnd={() => setOpen(false)} />;
  return (
    <Empty
      title={t("Shell")}
      text={t(
        "The shell runs in a new instance, with the application's files, variables and databases. It ends when you leave this tab.",
      )}
    >
      <div class="toolbar">
        <ServiceChoice app={item} tab="shell" none={t("Default")} />
        <label class="check">
          <input
            type="checkbox"
            checked={screenReaderMode}
            onChange={(it) => setScreenReaderMode(it.currentTarget.checked)}
          />
          {t("Screen reader mode")}
        </label>
        <button type="button" class="primary" onClick={() => setOpen(true)}>
          {t("Open a shell")}
        </button>
      </div>
    </Empty>
  );
}
