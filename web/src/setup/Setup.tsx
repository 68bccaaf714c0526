// The page of a server that is in no city: the one-time code, a form, and the result.
import { useState } from "preact/hooks";
import { ApiError } from "../api/client";
import { commandLine } from "../forms/command";
import { Fields } from "../forms/Dialog";
import { Input } from "../forms/Input";
import { effectiveValues, type Field, initialValues, type Values, visibleFields } from "../forms/model";
import { Refusal } from "../forms/remarks";
import { t } from "../i18n";
import { dateTime } from "../i18n/format";
import { href, route } from "../route";
import { Brand, Preferences } from "../shell/Preferences";
import { useStore } from "../store";
import { Command, FieldFault, Problem, Said } from "../ui/notices";
import { ManualLink, Tabs } from "../ui/parts";
import { type Done, type Offer, offer, resume, start, status, unlock } from "./api";
import { FORMS, serverFields } from "./forms";

resume();

function Editor({ fields, verb, run }: { fields: Record<string, Field>; verb: string; run(values: Values): void }) {
  const [typed, setTyped] = useState(() => initialValues(fields));
  const { busy, offline, step, error } = useStore(status);
  // The local API reports an invalid value as "FIELD: WHY".
  const [, faulty, why = ""] = (error?.problem.code === "invalid" && /^(\w+): (.*)/s.exec(error.message)) || [];
  const refusal = error && faulty ? new ApiError({ ...error.problem, invalid: [{ field: faulty, why }] }) : error;
  const visible = visibleFields(fields, typed);
  const input = ([name, field]: [string, Field]) => (
    <Input
      key={name}
      name={name}
      field={field}
      values={typed}
      error={name === faulty && <FieldFault field={name} why={why} />}
      onValue={(value) => setTyped((old) => ({ ...old, [name]: value }))}
    />
  );
  const submit = (event: Event) => {
    event.preventDefault();
    run(effectiveValues(fields, typed));
  };
  return (
    <form class="stack" onSubmit={submit} onInput={() => error && status.set({})}>
      <Fields of={visible} error={refusal} input={input} />
      <button type="submit" class="primary" aria-disabled={busy}>
        {verb}
      </button>
      {refusal && <Refusal fields={visible} error={refusal} />}
      {busy && (
        <p class={`notice row ${offline ? "warn" : "busy"}`} role="status" ref={reveal}>
          {offline
            ? t("This server does not answer. If its screen has changed, open the URL that it shows.")
            : t("Working…")}
          <Said text={step} />
          <progress aria-label={t("Working…")} />
        </p>
      )}
    </form>
  );
}

const reveal = (element: HTMLElement | null) => element?.scrollIntoView({ block: "nearest" });

function Choice({ server }: { server: Offer }) {
  const [page] = useStore(route);
  const chosen = page === "join" || page === "restore" ? page : "create";
  const form = FORMS[chosen]();
  const tabs = Object.entries(FORMS).map(([name, it]) => ({
    title: it().title,
    href: href(name),
    isCurrent: name === chosen,
  }));
  const run = (values: Values) =>
    start(() => ({
      action: form.action(values),
      disks: server.disks.filter((it) => values[it.path]).map((it) => it.name),
    }));
  return (
    <>
      <Tabs label={t("Set up this server")} tabs={tabs} />
      <p>{form.intro}</p>
      {chosen === "create" && <Command label={t("The city's recovery code")} line={server.recovery_code} />}
      <Editor key={chosen} fields={{ ...form.fields, ...serverFields(server) }} verb={form.title} run={run} />
    </>
  );
}

function Result({
  done: { console: site, node_name, join, recovery_code, backup_of, recovery, warnings },
}: {
  done: Done;
}) {
  return (
    <>
      {site && (
        <p class="notice good" role="status">
          {t("{name} is now a server of {city}.", { name: node_name, city: site.city })}
        </p>
      )}
      {warnings.map((it) => (
        <p key={it} class="notice warn">
          <Said text={it} />
        </p>
      ))}
      {backup_of && <p>{t("Users, passwords and settings are those of {time}.", { time: dateTime(backup_of) })}</p>}
      {recovery?.operation && <p>{t("The recovery of the data has started. Follow it in the console.")}</p>}
      {!!recovery?.servers_awaited && (
        <>
          <p class="notice warn">
            {t("Servers that must still join before the data is recovered: {count}.", {
              count: recovery.servers_awaited,
            })}
          </p>
          <Command label={t("To start without them, as root")} line={commandLine(["restore", "city"])} />
        </>
      )}
      {recovery_code && <Command label={t("The city's recovery code")} line={recovery_code} />}
      {join && <Command label={t("Join command for the next server")} line={commandLine(["join", ...join])} />}
      {site && (
        <>
          <p>{t("The console has another certificate. If the browser warns, compare this fingerprint.")}</p>
          <Command label={`${t("Fingerprint")} (SHA-256)`} line={site.fingerprint} />
          <a class="button primary" href={site.url} target="_blank" rel="noreferrer">
            {t("Log in")}
          </a>
        </>
      )}
    </>
  );
}

function Step() {
  const server = useStore(offer);
  const { done, has_city, error } = useStore(status);
  if (done) return <Result done={done} />;
  if (has_city)
    return (
      <>
        {error && <Problem error={error} />}
        <p class="notice warn" role="alert">
          {t("This server is in a city already. Its screen shows the URL of the console.")}
        </p>
      </>
    );
  if (server) return <Choice server={server} />;
  const code = { label: t("Code on the server's screen"), placeholder: "XXXX-XXXX-XXXX-XXXX" };
  return <Editor fields={{ code }} verb={t("Continue")} run={(it) => unlock(it.code ?? "")} />;
}

/** A new `language` renders the texts again, and keeps the typed values. */
export const Setup = ({ language }: { language: string }) => (
  <main class="login setup" lang={language}>
    <Brand name="Storm Cloud Platform" />
    <div class="card stack">
      <div class="section-header">
        <h1>{t("Set up this server")}</h1>
        <ManualLink page="operating/first-city/in-a-browser" />
      </div>
      <Step />
    </div>
    <Preferences />
  </main>
);
