// Where the warnings of the city, or of a project, are sent.
import { call, send, url } from "../../api/client";
import { city } from "../../api/live";
import type { Api } from "../../api/types";
import { inProject, on, option } from "../../forms/command";
import { action, nameField, thenShow } from "../../forms/model";
import { t } from "../../i18n";
import { href } from "../../route";
import { useStore } from "../../store";
import { Said } from "../../ui/notices";
import { ListPanel, removing, TestResult, useMatching } from "../../ui/Panel";
import { Codes } from "../../ui/parts";
import type { SettingsProps } from "./shared";

type Alert = Api["AlertResource"];
const addressOf = (text: string) => (text.includes(":") ? text : `mailto:${text}`);

const add = (project?: string) =>
  action(t("Add an alert address"), () => ({
    title: t("Add an alert address"),
    manual: "operating/alerts",
    fields: { name: nameField(), address: { label: t("Mail address or webhook URL"), placeholder: "it@town.example" } },
    command: (it) => ["alert", "add", addressOf(it.address), option("--name", it.name), inProject(project)],
    requests: ({ name, address }) =>
      call("POST", "/v1/alerts", { name, project, address: addressOf(address) } satisfies Api["AlertCreate"]),
  }));

const rowActions = (alert: Alert) => [
  action(t("Send a test message"), () => ({
    title: `${t("Send a test message")}: ${alert.name}`,
    command: () => on("alert test", alert),
    async run() {
      const { failure } = await send<Api["AlertTest"]>("POST", `/v1/alerts/${alert.id}/test`);
      return thenShow(<TestResult failure={failure} success={t("The message was accepted. Check that it arrives.")} />);
    },
  })),
  removing(alert.name, on("alert delete", alert), call("DELETE", `/v1/alerts/${alert.id}`)),
];

/** The addresses of a project, or of the city. */
function AlertList({ project, hasRelay }: { project?: string; hasRelay: boolean }) {
  const alerts = useMatching<Alert>(url("/v1/alerts", { project }), (it) => it.project?.id === project);
  const warnings = useStore(city)?.status.warnings ?? [];
  const faults = warnings.filter((it) => it.code.startsWith("alert_") && (it.project ?? undefined) === project);
  return (
    <>
      {faults.map((it) => (
        <p key={it.id} class="notice bad">
          <Said text={it.message} />
        </p>
      ))}
      {!hasRelay && alerts.data?.some((it) => it.address.startsWith("mailto:") && !it.relay) && (
        <p class="notice warn">
          {t("Without a mail relay, every server needs a working sendmail.")}{" "}
          <a href={href("settings", "mail")}>{t("Set the mail relay")}</a>
        </p>
      )}
      <ListPanel
        title={t("Alerts")}
        about={t("Each warning is sent when it starts and when it ends.")}
        actions={[add(project)]}
        from={alerts}
        empty={project ? t("Nobody in this project is notified of failures.") : t("Nobody is notified of failures.")}
        columns={[
          [t("Name"), (it) => it.name],
          [t("Address"), (it) => <Codes of={[it.address.replace(/^mailto:/, "")]} />],
          [t("Open warnings"), (it) => it.told.length],
        ]}
        rowActions={rowActions}
      />
    </>
  );
}

export const AlertSettings = ({ now }: SettingsProps) => <AlertList hasRelay={!!now.mail_relay} />;

/** A member cannot set the relay, so nothing is said about it. */
export const ProjectAlerts = ({ item }: { item: Api["Project"] }) => <AlertList project={item.id} hasRelay />;
