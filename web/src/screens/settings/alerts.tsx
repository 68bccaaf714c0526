// Where the city sends its warnings.
import { send } from "../../api/client";
import { useItems } from "../../api/hooks";
import { city } from "../../api/live";
import type { Api } from "../../api/types";
import { on, option } from "../../forms/command";
import { action, nameField, thenShow } from "../../forms/model";
import { t } from "../../i18n";
import { href } from "../../route";
import { useStore } from "../../store";
import { Said } from "../../ui/notices";
import { ListPanel, removal, TestResult } from "../../ui/Panel";
import { Codes } from "../../ui/parts";
import type { SettingsProps } from "./shared";

type Alert = Api["AlertResource"];
const addressOf = (text: string) => (text.includes(":") ? text.trim() : `mailto:${text.trim()}`);

const add = () =>
  action(t("Add an alert address"), () => ({
    title: t("Add an alert address"),
    manual: "operating/alerts",
    fields: { name: nameField(), address: { label: t("Mail address or webhook URL"), placeholder: "it@town.example" } },
    command: (it) => ["alert", "add", addressOf(it.address), option("--name", it.name)],
    run: ({ name, address }) =>
      send("POST", "/v1/alerts", { name, address: addressOf(address) } satisfies Api["AlertCreate"]),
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
  removal(alert.name, t("This address receives no more warnings."), on("alert delete", alert), () =>
    send("DELETE", `/v1/alerts/${alert.id}`),
  ),
];

export function AlertSettings({ now }: SettingsProps) {
  const alerts = useItems<Alert>("/v1/alerts");
  const undelivered = useStore(city)?.status.warnings.filter((it) => it.code === "alert_undelivered");
  return (
    <>
      {undelivered?.map((it) => (
        <p key={it.id} class="notice bad">
          <Said text={it.message} />
        </p>
      ))}
      {!now.mail_relay && alerts.data?.some((it) => it.address.startsWith("mailto:") && !it.relay) && (
        <p class="notice warn">
          {t("Without a mail relay, every server needs a working sendmail.")}{" "}
          <a href={href("settings", "mail")}>{t("Set the mail relay")}</a>
        </p>
      )}
      <ListPanel
        title={t("Alerts")}
        about={t("Each warning is sent when it starts and when it ends.")}
        actions={[add()]}
        from={alerts}
        empty={t("Nobody is notified of failures.")}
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
