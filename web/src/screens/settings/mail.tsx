// The mail relay, and the mail that waits for it.
import { useGet } from "../../api/hooks";
import type { Api } from "../../api/types";
import { option } from "../../forms/command";
import { action, advanced, section, selectField, type Values } from "../../forms/model";
import { authorityField, secretField, switchField, textField, yesOrNo } from "../../forms/settings";
import { t } from "../../i18n";
import { bytes } from "../../i18n/format";
import { Said } from "../../ui/notices";
import { ListPanel, Panel, removal } from "../../ui/Panel";
import { Ago, Facts } from "../../ui/parts";
import { APP_SETTINGS, type SettingsProps, saveSettings } from "./shared";

type Now = Api["AppSettings"];
type Relay = Values<"server" | "security" | "user">;

/** `server` includes the port and the name for the greeting. */
function readRelay(address: string | null | undefined): Relay {
  if (!address) return { server: "", security: "starttls", user: "" };
  const [, scheme, user = "", server = "", query] = /^(\w+):\/\/(?:([^:@]*)[^@]*@)?([^?]*)(.*)/.exec(address) ?? [];
  const security = scheme === "smtps" ? "tls" : user || query?.includes("tls=") ? "starttls" : "none";
  return {
    server,
    security,
    user: new URLSearchParams(`user=${user.replace(/[+&]/g, encodeURIComponent)}`).get("user") ?? "",
  };
}

function relayUrl({ server, security, user }: Relay, password = ""): string {
  const login = user && `${encodeURIComponent(user)}:${encodeURIComponent(password)}@`;
  return `${security === "tls" ? "smtps" : "smtp"}://${login}${server.trim()}${security === "starttls" ? "?tls=required" : ""}`;
}

function relayFields(now: Now) {
  const { server, security, user } = readRelay(now.mail_relay);
  const when = (it: Values) => it.security !== "none";
  const choices = [
    { value: "starttls", text: "STARTTLS" },
    { value: "tls", text: "TLS" },
    { value: "none", text: t("None") },
  ];
  return {
    ...section(t("Mail relay"), {
      server: {
        label: t("Server and port"),
        initial: server,
        placeholder: "mail.town.example:587",
        apiName: "mail_relay",
      },
      security: selectField(t("Encryption"), choices, security),
      user: { ...textField(t("User name"), user), when },
      password: { ...secretField(t("Password"), user && t("Empty: unchanged.")), when: (it) => when(it) && !!it.user },
      mail_ca: advanced({ ...authorityField(), when }),
    }),
    ...section(t("Sender"), {
      mail_sender: { label: t("Mail address"), initial: now.mail_sender ?? "", placeholder: "noreply@town.example" },
      rewrite: switchField(t("Use this address in the From header of all mail"), now.mail_rewrite_from),
    }),
  };
}

const setRelay = (now: Now) =>
  action(t("Set the mail relay"), () => ({
    title: t("Set the mail relay"),
    verb: t("Save"),
    manual: "operating/mail",
    fields: relayFields(now),
    command: (it) => [
      APP_SETTINGS,
      option("--mail-relay", it.user ? "-" : relayUrl(it)),
      option("--mail-sender", it.mail_sender),
      `--mail-rewrite-from=${!!it.rewrite}`,
      option("--mail-ca", it.mail_ca && "ca.pem"),
    ],
    async run(it) {
      // The API does not return the password, which is a part of the URL.
      const isSame = !it.password && relayUrl(it) === relayUrl(readRelay(now.mail_relay));
      if (!isSame && it.user && !it.password) throw new Error(t("A new server or user needs the password."));
      return saveSettings({
        mail_relay: isSame ? undefined : relayUrl(it, it.password),
        mail_sender: it.mail_sender,
        mail_rewrite_from: !!it.rewrite,
        mail_ca: it.mail_ca || undefined,
      });
    },
  }));

const setOauth = (now: Now) =>
  action(t("Set up OAuth"), () => ({
    title: t("Set up OAuth"),
    verb: t("Save"),
    manual: "operating/mail/microsoft-365",
    fields: {
      token_url: {
        label: t("Token URL"),
        hint: "Microsoft 365: https://login.microsoftonline.com/TENANT/oauth2/v2.0/token",
      },
      client_id: { label: t("Client ID"), initial: now.mail_oauth_client ?? "" },
      client_secret: { ...secretField(t("Client secret")), optional: undefined },
      scope: advanced(textField("Scope")),
    },
    command: (it) => [
      APP_SETTINGS,
      option("--mail-oauth-url", it.token_url),
      option("--mail-oauth-client", it.client_id),
      "--mail-oauth-secret-file=secret.txt",
      option("--mail-oauth-scope", it.scope),
    ],
    run: (it) => saveSettings({ mail_oauth: { ...it, scope: it.scope || undefined } }),
  }));

function Queue() {
  const { data, error } = useGet<Api["MailQueue"]>("/v1/mail-queue");
  return (
    <>
      <ListPanel
        title={`${t("Mail queue")}${data?.total ? ` (${data.total})` : ""}`}
        from={{ data: data?.mails, error }}
        empty={t("No mail is waiting.")}
        columns={[
          [t("Application"), (it) => `${it.project}/${it.app}`],
          [t("Since"), (it) => <Ago time={it.queued_at} />],
          [t("Size"), (it) => bytes(it.bytes)],
          [t("Server"), (it) => it.node],
          [t("Last error"), (it) => <Said text={it.error} />],
        ]}
      />
      {!!data?.unreachable.length && (
        <p class="notice warn">{t("These servers did not answer: {names}", { names: data.unreachable.join(", ") })}</p>
      )}
    </>
  );
}

export function MailSettings({ now }: SettingsProps) {
  const { server, security, user } = readRelay(now.mail_relay);
  const remove = removal(server, t("Applications can no longer send mail."), [APP_SETTINGS, "--mail-relay="], () =>
    saveSettings({ mail_relay: "" }),
  );
  return (
    <>
      <Panel
        title={t("Mail relay")}
        about={t("It delivers alerts and the mail of applications. To check it, send a test message under Alerts.")}
        actions={[setRelay(now), !!server && setOauth(now), !!server && remove]}
      >
        <Facts
          of={[
            [t("Server"), server || t("None")],
            !!server && [t("Encrypted"), yesOrNo(security !== "none" || !!now.mail_oauth_client)],
            !!user && [t("User name"), user],
            ["OAuth", now.mail_oauth_client],
            [t("Sender"), now.mail_sender],
          ]}
        />
      </Panel>
      <Queue />
    </>
  );
}
