// Cron jobs, and tasks with their output.
import { useState } from "preact/hooks";
import { may } from "../../api/access";
import { call, url } from "../../api/client";
import { isActive } from "../../api/task";
import type { Api, App } from "../../api/types";
import { on, option } from "../../forms/command";
import { pathOf } from "../../forms/common";
import { editing } from "../../forms/edit";
import { action, destructive, type Field, nameField, orNone, selectField } from "../../forms/model";
import { t } from "../../i18n";
import { timeZone } from "../../i18n/format";
import { ActionButton, Actions } from "../../ui/Actions";
import { Log } from "../../ui/Log";
import { Said } from "../../ui/notices";
import { Ago, Codes, Phase, Section } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { APPS, changeApp, choicesOf, zoneField } from "../app-forms";

type Task = Api["AppTask"];
type Job = ReturnType<typeof jobsOf>[number];

const jobsOf = (app: App) =>
  Object.entries(app.cron).map(([name, { schedule: text, command }]) => {
    const [, zone = "UTC", schedule = text] = /^\s*(?:CRON_)?TZ=(\S+)\s+(.*)$/.exec(text) ?? [];
    return { name, zone, schedule, command, last: app.tasks.findLast((it) => it.cron === name) };
  });

const commandField = (initial?: string): Field => ({ label: t("Command"), initial, placeholder: "php cron.php" });

type Entry = Pick<Job, "command" | "schedule" | "zone">;

const jobFields = (job?: Entry) => ({
  command: commandField(job?.command),
  schedule: {
    label: t("Schedule"),
    initial: job?.schedule ?? "30 2 * * *",
    hint: t("Minute, hour, day, month and weekday. 30 2 * * * is daily at 02:30; */5 * * * * is every five minutes."),
  },
  zone: zoneField(job?.zone ?? timeZone()),
});

const jobCommand = (app: App, name: string, { command, schedule, zone }: Entry) => [
  on("app cron add", app, name, option("--schedule", schedule), "--time-zone", zone),
  "--",
  command,
];

/** UTC is stated too: without a zone, the server would choose one. */
const saveJob = (app: App, name: string, { command, schedule, zone }: Entry) =>
  changeApp(app, { cron: { [name]: { command, schedule: `CRON_TZ=${zone} ${schedule}` } } });

const addJob = (app: App) =>
  action(t("Add a cron job"), () => ({
    title: `${t("Add a cron job")}: ${app.name}`,
    verb: t("Save"),
    fields: {
      name: {
        ...nameField(),
        apiName: "cron",
        check: (name) => Object.hasOwn(app.cron, name) && t("{name} exists already.", { name }),
      },
      ...jobFields(),
    },
    command: (it) => jobCommand(app, it.name, it),
    requests: (it) => saveJob(app, it.name, it),
  }));

function editJob(app: App, job: Job) {
  const jobIn = (now: App) => jobsOf(now).find((it) => it.name === job.name);
  return editing<App, Entry>(t("Edit"), {
    title: `${t("Edit")}: ${job.name}`,
    read: pathOf(APPS, app),
    fields: (now) => jobFields(jobIn(now)),
    command: (changed, now) => jobCommand(app, job.name, { ...job, ...jobIn(now), ...changed }),
    requests: (_changed, _now, all) => saveJob(app, job.name, all),
  });
}

const removeJob = (app: App, { name }: Job) =>
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${name}`,
    command: () => on("app cron remove", app, name),
    requests: () => changeApp(app, { remove_cron: [name] }),
  }));

const taskCall = (app: App, body: Api["AppTaskCreate"]) => call("POST", `/v1/apps/${app.id}/tasks`, body);

const runJob = (app: App, { name }: Job, onStart: (task: Task) => void) =>
  action(t("Run now"), () => ({
    title: `${t("Run now")}: ${name}`,
    command: () => on("app cron run", app, name),
    requests: () => taskCall(app, { cron: name }),
    done: (task: Task) => void onStart(task),
  }));

function runTask(app: App, onStart: (task: Task) => void) {
  const services = choicesOf(Object.keys(app.program.services ?? {}));
  return action(t("Run a command"), () => ({
    title: `${t("Run a command")}: ${app.name}`,
    fields: {
      command: commandField(),
      service: services.length > 0 && orNone(selectField(t("Service"), services), t("Default")),
    },
    command: (it) => [on("app run", app, option("--service", it.service)), "--", it.command],
    requests: ({ command, service }) => taskCall(app, { command, service: service || undefined }),
    done: (task: Task) => void onStart(task),
  }));
}

const cancel = (app: App, { number }: Task) =>
  destructive(t("Stop"), () => ({
    title: `${t("Stop")}: ${t("Task {number}", { number })}`,
    command: () => on("app cancel", app, String(number)),
    requests: () => call("DELETE", `/v1/apps/${app.id}/tasks/${number}`),
  }));

function CronJobs({ app, onStart }: { app: App; onStart(task: Task): void }) {
  const actions = (it: Job) => [runJob(app, it, onStart), editJob(app, it), removeJob(app, it)];
  return (
    <Section title={t("Cron jobs")} aside={<ActionButton action={may.change(app) && addJob(app)} />}>
      <Table
        label={t("Cron jobs")}
        rows={jobsOf(app)}
        empty={t("A cron job runs a command of the application on a schedule.")}
        columns={[
          [t("Name"), (it) => it.name],
          [t("Command"), (it) => <code class="breaks">{it.command}</code>],
          [t("Schedule"), (it) => <code class="unbroken">{it.schedule}</code>],
          [t("Time zone"), (it) => it.zone],
          [
            t("Last run"),
            ({ last }) =>
              last && (
                <>
                  <Phase of={last.phase} /> <Ago time={last.created_at} />
                </>
              ),
          ],
          may.change(app) && ["", (it) => <Actions of={actions(it)} look="small" />],
        ]}
      />
    </Section>
  );
}

export function Jobs({ item }: { item: App }) {
  const [chosen, choose] = useState<Task>();
  const shown = item.tasks.find((it) => it.number === chosen?.number);
  const buttons = (it: Task) => (
    <div class="actions">
      {!it.terminal && it.epoch != null && (
        <button
          type="button"
          class="small"
          aria-pressed={it === shown}
          onClick={() => choose(it === shown ? undefined : it)}
        >
          {t("Log")}
        </button>
      )}
      <ActionButton action={isActive(it) && cancel(item, it)} look="small" />
    </div>
  );
  return (
    <>
      <CronJobs app={item} onStart={choose} />
      {shown?.epoch != null && (
        <Section title={t("Task {number}", { number: shown.number })} aside={<Phase of={shown.phase} />}>
          <Log
            key={shown.phase}
            path={url(`/v1/apps/${item.id}/log`, { lines: 2000, epoch: shown.epoch })}
            format="lines"
          />
        </Section>
      )}
      <Section title={t("Tasks")} aside={<ActionButton action={may.change(item) && runTask(item, choose)} />}>
        <Table
          label={t("Tasks")}
          rows={item.tasks.filter((it) => !it.terminal || isActive(it)).reverse()}
          empty={t("No command has run recently.")}
          columns={[
            [t("Name"), (it) => it.cron ?? t("Task {number}", { number: it.number })],
            [t("Command"), (it) => (it.terminal ? t("Shell or file transfer") : <Codes of={[it.command]} />)],
            [
              t("Status"),
              (it) => (
                <>
                  <Phase of={it.phase} /> <Said text={it.message} />
                </>
              ),
            ],
            [t("Created"), (it) => <Ago time={it.created_at} />],
            may.change(item) && ["", buttons],
          ]}
        />
      </Section>
    </>
  );
}
