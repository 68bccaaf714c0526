// Cron jobs, and tasks with their output.
import { useState } from "preact/hooks";
import { may } from "../../api/access";
import { send, url } from "../../api/client";
import { isActive } from "../../api/task";
import type { Api, App } from "../../api/types";
import { on, option } from "../../forms/command";
import { action, destructive, type Field, nameField, orNone, selectField } from "../../forms/model";
import { t } from "../../i18n";
import { timeZone } from "../../i18n/format";
import { ActionButton, Actions } from "../../ui/Actions";
import { Log } from "../../ui/Log";
import { Said } from "../../ui/notices";
import { Ago, Codes, Phase, Section } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { changeApp } from "../app-forms";

type Task = Api["AppTask"];
type Job = ReturnType<typeof jobsOf>[number];

const jobsOf = (app: App) =>
  Object.entries(app.cron).map(([name, { schedule: text, command }]) => {
    const [, zone = "UTC", schedule = text] = /^\s*(?:CRON_)?TZ=(\S+)\s+(.*)$/.exec(text) ?? [];
    return { name, zone, schedule, command, last: app.tasks.findLast((it) => it.cron === name) };
  });

const choicesOf = (names: string[]) => [...new Set(names)].map((value) => ({ value, text: value }));
const commandField = (initial?: string): Field => ({ label: t("Command"), initial, placeholder: "php cron.php" });

const editJob = (app: App, label: string, job?: Job) =>
  action(label, () => ({
    title: `${label}: ${job?.name ?? app.name}`,
    verb: t("Save"),
    fields: {
      name: !job && nameField(),
      command: commandField(job?.command),
      schedule: {
        label: t("Schedule"),
        initial: job?.schedule ?? "30 2 * * *",
        hint: t(
          "Minute, hour, day, month and weekday. 30 2 * * * is daily at 02:30; */5 * * * * is every five minutes.",
        ),
      },
      zone: selectField(
        t("Time zone"),
        choicesOf([job?.zone ?? timeZone(), "UTC", ...Intl.supportedValuesOf("timeZone")]),
      ),
    },
    command: (it) => [
      on("app cron add", app, job?.name ?? it.name, option("--schedule", it.schedule), "--time-zone", it.zone),
      "--",
      it.command,
    ],
    async run({ name, command, schedule, zone }) {
      if (Object.hasOwn(app.cron, name)) throw new Error(t("{name} exists already.", { name }));
      const inZone = zone === "UTC" ? schedule : `CRON_TZ=${zone} ${schedule}`;
      await changeApp(app, { cron: { [job?.name ?? name]: { command, schedule: inZone } } });
    },
  }));

const removeJob = (app: App, { name }: Job) =>
  destructive(t("Remove"), () => ({
    title: `${t("Remove")}: ${name}`,
    loses: () => t("This job no longer runs."),
    command: () => on("app cron remove", app, name),
    run: () => changeApp(app, { remove_cron: [name] }),
  }));

function runTask(app: App, label: string, onStart: (task: Task) => void, job?: Job) {
  const services = choicesOf(Object.keys(app.program.services ?? {}));
  return action(label, () => ({
    title: `${label}: ${job?.name ?? app.name}`,
    fields: {
      command: commandField(job?.command),
      service: services.length > 0 && orNone(selectField(t("Service"), services), t("Default")),
    },
    command: (it) => [on("app run", app, option("--service", it.service)), "--", it.command],
    run: ({ command, service }) =>
      send<Task>("POST", `/v1/apps/${app.id}/tasks`, { command, service: service || undefined }).then(onStart),
  }));
}

const cancel = (app: App, { number }: Task) =>
  destructive(t("Stop"), () => ({
    title: `${t("Stop")}: ${t("Task {number}", { number })}`,
    loses: () => t("The command ends without finishing its work."),
    command: () => on("app cancel", app, String(number)),
    run: () => send("DELETE", `/v1/apps/${app.id}/tasks/${number}`),
  }));

function CronJobs({ app, onStart }: { app: App; onStart(task: Task): void }) {
  const actions = (it: Job) => [
    runTask(app, t("Run now"), onStart, it),
    editJob(app, t("Edit"), it),
    removeJob(app, it),
  ];
  return (
    <Section
      title={t("Cron jobs")}
      aside={<ActionButton action={may.change(app) && editJob(app, t("Add a cron job"))} />}
    >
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
      <Section
        title={t("Tasks")}
        aside={<ActionButton action={may.change(item) && runTask(item, t("Run a command"), choose)} />}
      >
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
