// The further CAs that all applications trust.
import { action, nameField, textFileField } from "../../forms/model";
import { t } from "../../i18n";
import { ListPanel, removing } from "../../ui/Panel";
import { Time } from "../../ui/parts";
import { APP_SETTINGS, type SettingsProps, settingsCall } from "./shared";

const trust = () =>
  action(t("Trust a CA"), () => ({
    title: t("Trust a CA"),
    manual: "operating/app-settings/trusted-cas",
    fields: {
      name: nameField(),
      pem: { ...textFileField(t("CA certificate")), apiName: "trusted_cas" },
    },
    command: (values) => [APP_SETTINGS, `--trust-ca=${values.name}=ca.pem`],
    requests: (values) => settingsCall({ trusted_cas: { [values.name]: values.pem } }),
  }));

const distrust = (name: string) =>
  removing(name, [APP_SETTINGS, `--trust-ca=${name}=`], settingsCall({ trusted_cas: { [name]: "" } }));

export const TrustedCas = ({ now }: SettingsProps) => (
  <ListPanel
    title={t("Trusted CAs")}
    about={t("All applications trust these, besides the public CAs and the city's own.")}
    actions={[trust()]}
    from={{ data: now.trusted_cas ?? [] }}
    empty={t("None")}
    columns={[
      [t("Name"), (ca) => ca.name],
      [t("CA certificate"), (ca) => ca.subject],
      [t("Expires"), (ca) => <Time time={ca.expires_at} />],
    ]}
    rowActions={(ca) => [distrust(ca.name)]}
  />
);
