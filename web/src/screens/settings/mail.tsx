// The mail relay, and the mail that waits for it.

import { useGet } from "../../api/hooks";
import type { Api } from "../../api/types";
import { option } from "../../forms/command";
import { editing } from "../../forms/edit";
import { action, advanced, destructive, section, selectField, type Values } from "../../forms/model";
import { authorityField, secretField, switchField, textField, yesOrNo } from "../../forms/settings";
import { t } from "../../i18n";
import { bytes } from "../../i18n/format";
import { Said } from "../../ui/notices";
import { ListPanel, Panel, removing } from "../../ui/Panel";
import { Ago, Facts } from "../../ui/parts";
import { APP_SETTINGS, type SettingsProps, settingsCall } from "./shared";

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

function relayUrl({ server, security, user }: Partial<Relay>, password = ""): string {
  const login = user ? `${encodeURIComponent(user)}:${encodeURIComponent(password)}@` : "";
  return `${security === "tls" ? "smtps" : "smtp"}://${login}${server}${security === "starttls" ? "?tls=required" : ""}`;
}

function relayFields(now: Now) {
  const { server, security, user } = readRelay(now.mail_relay);
  const when = (it: Values) => it.security !== "none";
  const hasLogin = (it: Values) => when(it) && !!it.user;
  // The API does not return the password, which is a part of the URL, so another URL needs it again.
  const isStored = (it: Values) => relayUrl(it) === relayUrl({ server, security, user });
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
      password: { ...secretField(t("Password"), t("Empty: unchanged.")), when: (it) => hasLogin(it) && isStored(it) },
      needed_password: {
        ...secretField(t("Password")),
        optional: undefined,
        when: (it) => hasLogin(it) && !isStored(it),
      },
      mail_ca: advanced({ ...authorityField(), when }),
    }),
    ...section(t("Sender"), {
      mail_sender: { label: t("Mail address"), initial: now.mail_sender ?? "", placeholder: "noreply@town.example" },
      mail_rewrite_from: switchField(t("Use this address in the From header of all mail"), now.mail_rewrite_from),
    }),
  };
}

type RelayValues = Relay &
  Values<"password" | "needed_password"> &
  Pick<Api["AppSettingsChange"], "mail_ca" | "mail_sender" | "mail_rewrite_from">;

const changesUrl = (changed: Partial<RelayValues>) =>
  ["server", "security", "user", "password", "needed_password"].some((key) => key in changed);

const setRelay = () =>
  editing<Now, RelayValues>(t("Set the mail relay"), {
    title: t("Set the mail relay"),
    manual: "operating/mail",
    page: true,
    read: "/v1/app-settings",
    fields: relayFields,
    command(changed, now) {
      const relay = { ...readRelay(now.mail_relay), ...changed };
      const hasLogin = relay.user && relay.security !== "none";
      return [
        APP_SETTINGS,
        changesUrl(changed) && option("--mail-relay", hasLogin ? "-" : relayUrl({ ...relay, user: "" })),
        option("--mail-sender", changed.mail_sender),
        "mail_rewrite_from" in changed && `--mail-rewrite-from=${changed.mail_rewrite_from}`,
        option("--mail-ca", changed.mail_ca && "ca.pem"),
      ];
    },
    requests: (changed, _now, all) =>
      settingsCall({
        mail_relay: changesUrl(changed) ? relayUrl(all, all.password ?? all.needed_password) : undefined,
        mail_sender: changed.mail_sender,
        mail_rewrite_from: changed.mail_rewrite_from,
        mail_ca: changed.mail_ca,
      }),
  });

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
    requests: (it) => settingsCall({ mail_oauth: { ...it, scope: it.scope || undefined } }),
  }));

const removeOauth = () =>
  destructive(t("Stop using OAuth"), () => ({
    title: t("Stop using OAuth"),
    command: () => [APP_SETTINGS, "--mail-oauth-url="],
    requests: () => settingsCall({ mail_oauth: { token_url: "", client_id: "", client_secret: "" } }),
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
  const remove = removing(server, [APP_SETTINGS, "--mail-relay="], settingsCall({ mail_relay: "" }));
  return (
    <>
      <Panel
        title={t("Mail relay")}
        about={t("It delivers alerts and the mail of applications. To check it, send a test message under Alerts.")}
        actions={[setRelay(), !!server && setOauth(now), !!now.mail_oauth_client && removeOauth(), !!server && remove]}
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
