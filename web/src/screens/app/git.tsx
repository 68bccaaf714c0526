// An application's source: its git repository, and the newer commits and images that the city has found.
import { may } from "../../api/access";
import { call, read, send } from "../../api/client";
import type { Api, App } from "../../api/types";
import { on, option, type Words } from "../../forms/command";
import { pathOf } from "../../forms/common";
import { editing } from "../../forms/edit";
import {
  action,
  advanced,
  type Context,
  checkboxField,
  destructive,
  type Field,
  selectField,
  textFileField,
  type Values,
} from "../../forms/model";
import { operate } from "../../forms/operation";
import { authorityField, secretField, textField } from "../../forms/settings";
import { type Label, t } from "../../i18n";
import { Actions } from "../../ui/Actions";
import { Said } from "../../ui/notices";
import { Codes, Facts, Section } from "../../ui/parts";
import { Table } from "../../ui/Table";
import { APPS, changeApp } from "../app-forms";
import type { Source } from "./source";

const MANUAL = "operating/sources";

const UPDATES: Record<Api["AppUpdates"], Label> = {
  notify: "Warn the project",
  follow: "Rehearse and deploy it in the update window",
  off: "Do not look for one",
};
const PHASES: Record<string, Label> = {
  waiting: "Not deployed yet",
  updating: "Being deployed",
  failed: "The update has failed",
  skipped: "Pushed before, and left out",
};

/** The result of a checkout's operation. */
interface Checkout {
  file: string;
  name: string;
  commit: string;
  branch: string;
  path: string;
  compose_file: string | null;
  host_key: string;
}

type GitValues = Values<keyof ReturnType<typeof gitFields>>;

const shortId = (id: string) => id.replace("sha256:", "").slice(0, 12);
const isHttps = (it: Values) => !!it.url?.trim().startsWith("https:");
const isSsh = (it: Values) => !!it.url && !isHttps(it);

function gitFields(git?: Api["AppGitSource"] | null) {
  const kept = t("Empty: the stored one is used, if the server is the same.");
  return {
    url: { ...textField(t("Git repository"), git?.url), placeholder: "https://git.town.example/it/permits.git" },
    branch: textField(t("Branch"), git?.branch, t("Empty: the repository's default branch.")),
    path: advanced(textField(t("Directory or Compose file in the repository"), git?.path)),
    user: { ...textField(t("User name"), git?.user), when: isHttps },
    token: { ...secretField(t("Access token"), kept), when: isHttps },
    ca: advanced({ ...authorityField(), when: isHttps }),
    deploy_key: { ...textFileField(t("Private deploy key")), optional: true, hint: kept, when: isSsh },
    host_key: advanced({
      ...textFileField(t("Host key of the git server")),
      initial: git?.host_key,
      optional: true,
      hint: t("Empty: the first key that the server presents is pinned."),
      when: isSsh,
    }),
  } satisfies Record<string, Field>;
}

const gitOptions = (it: Partial<GitValues>): Words => [
  [option("--branch", it.branch), option("--path", it.path)],
  [option("--git-user", it.token && it.user), option("--git-token-file", it.token && "token.txt")],
  [option("--git-ca", it.ca && "ca.pem"), option("--deploy-key", it.deploy_key && "deploy-key")],
  option("--host-key", it.host_key && "host-key.pub"),
];

/** Has the city fetch a branch, and hands its files to the deployment. */
export const chooseRepository = (project: string, app: App | undefined, onSource: (source: Source) => void) =>
  action(t("Use a git repository"), () => {
    const fields = gitFields(app?.source?.git);
    return {
      title: t("Use a git repository"),
      verb: t("Next"),
      manual: MANUAL,
      fields: {
        ...fields,
        url: { ...fields.url, optional: undefined },
        follow: app?.source?.updates !== "follow" && checkboxField(t("Deploy newer commits in the update window")),
      },
      command: () => false as const,
      async run({ follow, url, branch, path, ...others }: GitValues & { follow: string }, context: Context) {
        const given = Object.fromEntries(Object.entries(others).filter(([, value]) => value));
        const git = { ...given, url, branch, path };
        const { response } = await operate("/v1/checkouts", { name: app?.name, project, git }, context);
        const checkout = response.report.result as unknown as Checkout;

        const archive = await (await read(`/v1/files/${checkout.file}`)).blob();
        // A file that stays expires after a day.
        await send("DELETE", `/v1/files/${checkout.file}`).catch(() => undefined);
        onSource({
          archive: new File([archive], `${checkout.name}.tar.gz`),
          title: `${url} (${checkout.branch}, ${shortId(checkout.commit)})`,
          words: [url, gitOptions({ ...others, branch, path }), !!follow && "--follow"],
          composeFile: checkout.compose_file ?? undefined,
          origin: {
            commit: checkout.commit,
            source: {
              git: { ...git, branch: checkout.branch, host_key: checkout.host_key },
              updates: follow ? "follow" : undefined,
            },
          },
        });
      },
    };
  });

const changeSource = (app: App) =>
  editing<App, GitValues & { updates: Api["AppUpdates"] }>(t("Change the source"), {
    title: `${t("Change the source")}: ${app.name}`,
    intro: t("After you save, automatic updates run with your permissions."),
    manual: MANUAL,
    read: pathOf(APPS, app),
    fields: ({ source }) => ({
      ...gitFields(source?.git),
      updates: selectField(
        t("If there is a newer version"),
        Object.entries(UPDATES).map(([value, label]) => ({ value, text: t(label) })),
        source?.updates,
      ),
    }),
    command: (changed) =>
      on(
        "app source set",
        app,
        option("--updates", changed.updates),
        option("--url", changed.url),
        gitOptions(changed),
      ),
    requests: ({ updates, ...git }) =>
      changeApp(app, { source: { updates, git: Object.keys(git).length > 0 ? git : undefined } }),
  });

const check = (app: App) =>
  action(t("Look for a newer version"), () => ({
    title: `${t("Look for a newer version")}: ${app.name}`,
    manual: MANUAL,
    command: () => on("app source check", app),
    run: () => send("POST", `/v1/apps/${app.id}/source/check`),
  }));

const forget = (app: App) =>
  destructive(t("Forget the repository"), () => ({
    title: `${t("Forget the repository")}: ${app.name}`,
    manual: MANUAL,
    command: () => on("app source set", app, "--no-git"),
    requests: () => call("PATCH", pathOf(APPS, app), { source: { remove_git: true } } satisfies Api["AppChange"]),
  }));

export function SourceTab({ item }: { item: App }) {
  const { source } = item;
  const git = source?.git;
  const commit = item.releases.find((it) => it.number === item.release)?.commit;
  const actions = may.change(item) ? [!!source && check(item), changeSource(item), !!git && forget(item)] : [];
  return (
    <Section title={t("Source of new versions")} aside={<Actions of={actions} />}>
      {source?.problem && (
        <p class="notice warn">
          <Said text={source.problem} />
        </p>
      )}
      <Facts
        of={[
          [t("Git repository"), git ? <Codes of={[git.url]} /> : t("None")],
          !!git && [t("Branch"), <Codes of={[git.branch]} />],
          !!git?.path && [t("Directory or Compose file in the repository"), <Codes of={[git.path]} />],
          !!commit && [t("Git commit"), <Codes of={[commit]} />],
          !!git?.host_key && [t("Host key of the git server"), <Codes of={git.host_key.split("\n")} />],
          !!source && [t("If there is a newer version"), t(UPDATES[source.updates])],
          !!source?.followed_by && [t("With the permissions of"), source.followed_by],
        ]}
      />
      {source && (
        <Table
          label={t("Newer versions")}
          rows={source.newer}
          empty={t("No newer version is known.")}
          columns={[
            [t("Newer versions"), (it) => <Codes of={[it.image ?? git?.branch, shortId(it.id)]} />],
            [
              t("Status"),
              (it) => (
                <>
                  {t(PHASES[it.phase] ?? "Not deployed yet")} <Said text={it.message} />
                </>
              ),
            ],
          ]}
        />
      )}
    </Section>
  );
}
