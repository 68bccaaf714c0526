// Automatic certificates: the CA, its account, DNS updates, and the projects' names.
import { projectLabel, projectName } from "../../api/access";
import type { Api } from "../../api/types";
import { option } from "../../forms/command";
import { editing, setting } from "../../forms/edit";
import { action, advanced, projectField, textFileField } from "../../forms/model";
import { authorityField, secretField, textField } from "../../forms/settings";
import { t } from "../../i18n";
import { ListPanel, Panel, removing } from "../../ui/Panel";
import { Facts } from "../../ui/parts";
import { APP_SETTINGS, type SettingsProps, settingsCall } from "./shared";

function fields({ now }: SettingsProps) {
  const [account, dns] = [
    { section: t("External account") },
    { section: t("DNS updates, for wildcards and intranet names") },
  ];
  const hint = "Let's Encrypt: https://acme-v02.api.letsencrypt.org/directory";
  return {
    acme_directory: setting("--acme-directory=%", {
      label: t("Directory URL"),
      initial: now.acme_directory ?? "",
      hint,
    }),
    acme_contact: setting("--acme-contact=%", textField(t("Mail address"), now.acme_contact)),
    acme_root: setting("--acme-root=ca.pem", advanced(authorityField())),
    acme_eab_id: setting("--acme-eab-id=%", { ...textField(t("Key ID"), now.acme_eab_id), ...account }),
    acme_eab_key: setting("--acme-eab-key=eab.key", {
      ...secretField(t("HMAC key"), t("Empty: unchanged.")),
      ...account,
    }),
    acme_dns_server: setting("--acme-dns-server=%", { ...textField(t("DNS server"), now.acme_dns_server), ...dns }),
    acme_dns_key: setting("--acme-dns-key=tsig.key", {
      ...textFileField(t("TSIG key")),
      optional: true,
      hint: t("Empty: unchanged."),
      ...dns,
    }),
  };
}

const setUp = () =>
  editing<Api["AppSettings"], Api["AppSettingsChange"]>(t("Set up ACME"), {
    title: t("Set up ACME"),
    manual: "operating/app-settings/acme",
    intro: t("By saving, you accept the CA's terms of service."),
    page: true,
    read: "/v1/app-settings",
    fields: (now) => fields({ now }),
    command: APP_SETTINGS,
    // A new key or CA needs the identifier again.
    requests: (changed, now) => settingsCall({ acme_eab_id: now.acme_eab_id, ...changed }),
  });

const assign = () =>
  action(t("Assign a name"), () => ({
    title: t("Assign a name"),
    manual: "operating/app-settings/assigned-names",
    fields: { acme_name: { label: t("Host name"), apiName: "acme_names" }, project: projectField() },
    command: (it) => [APP_SETTINGS, option("--acme-name", `${it.acme_name}=${projectName(it.project)}`)],
    requests: (it) => settingsCall({ acme_names: { [it.acme_name]: it.project } }),
  }));

export function AcmeSettings({ now }: SettingsProps) {
  const remove = removing("ACME", [APP_SETTINGS, "--acme-directory="], settingsCall({ acme_directory: "" }));
  return (
    <>
      <Panel
        title="ACME"
        about={t("With ACME, the city orders and renews certificates automatically.")}
        actions={[setUp(), !!now.acme_directory && remove]}
      >
        <Facts
          of={[
            [t("Directory URL"), now.acme_directory ?? t("None")],
            [t("Mail address"), now.acme_contact],
            [t("External account"), now.acme_eab_id],
            [t("DNS server"), now.acme_dns_server],
          ]}
        />
      </Panel>
      {now.acme_directory && (
        <ListPanel
          title={t("Assigned names")}
          about={t("With DNS updates or an external account, a project gets certificates only for its assigned names.")}
          actions={[assign()]}
          from={{ data: Object.entries(now.acme_names ?? {}) }}
          columns={[
            [t("Host name"), ([name]) => <code>{name}</code>],
            [t("Project"), ([, project]) => projectLabel(project)],
          ]}
          rowActions={([name]) => [
            removing(name, [APP_SETTINGS, `--acme-name=${name}=`], settingsCall({ acme_names: { [name]: "" } })),
          ]}
        />
      )}
    </>
  );
}
