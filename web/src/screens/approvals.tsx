// The two-person rule and its requests.
import { may, projectName } from "../api/access";
import { send, url } from "../api/client";
import { useAll, useGet } from "../api/hooks";
import type { Api } from "../api/types";
import { option, splitList } from "../forms/command";
import { action, checkboxField, projectField } from "../forms/model";
import { textField } from "../forms/settings";
import { t } from "../i18n";
import type { ScreenProps } from "../ui/kind";
import { Loaded, Said } from "../ui/notices";
import { ListPanel, Panel, removal } from "../ui/Panel";
import { Ago, Facts, PageHeader, Phase } from "../ui/parts";

type Approval = Api["Approval"];

/** Without a project, the city's rule. */
export function TwoPersonRule({ project }: { project?: string }) {
  const path = url("/v1/two-person-rule", { project });
  const rule = useGet<Api["TwoPersonRule"]>(path);
  const names = rule.data?.approvers.map((it) => it.name).join(", ");
  const edit = action(t("Name the approvers"), () => ({
    title: t("Two-person rule"),
    verb: t("Save"),
    manual: "operating/two-people",
    intro: t("Name three or more users, so that one can be away. Any later change of the rule needs approval too."),
    fields: { approvers: textField(t("Approvers"), names, t("Empty: the rule is off.")) },
    command: (it) => [
      "approval",
      "rule",
      project && projectName(project),
      it.approvers ? `--approvers=${splitList(it.approvers)}` : "--off",
    ],
    run: (it) => send("PUT", path, { approvers: splitList(it.approvers) }),
  }));
  return (
    <Panel
      title={t("Two-person rule")}
      about={t("Two approvers must agree to each sensitive action.")}
      actions={[may.manage(project ?? "") && rule.data && edit]}
    >
      <Loaded from={rule}>
        {(it) => (
          <Facts
            of={[
              [t("Status"), <Phase of={it.enabled ? "enabled" : "disabled"} />],
              it.enabled && [t("Approvers"), names],
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

const requestAccess = () =>
  action(t("Request access"), () => ({
    title: t("Request access"),
    manual: "operating/two-people",
    fields: {
      project: projectField(),
      reason: { label: t("Reason") },
      emergency: checkboxField(t("Emergency access"), t("For one hour, without approval. It is audited and reported.")),
    },
    command: (it) => [
      "approval",
      it.emergency ? ["emergency", "--for=1h"] : "request",
      projectName(it.project),
      option("--reason", it.reason),
    ],
    run: ({ project, reason, emergency }) =>
      send("POST", "/v1/approvals", {
        project,
        reason,
        emergency_s: emergency ? 3600 : undefined,
      } satisfies Api["AccessRequest"]),
  }));

const rowActions = (it: Approval) => [
  it.status === "waiting" &&
    action(t("Approve"), () => ({
      title: `${t("Approve")}: ${it.requester}`,
      intro: <Said text={it.what} />,
      command: () => ["approval", "approve", String(it.number)],
      run: () => send("POST", `/v1/approvals/${it.number}/approve`),
    })),
  removal(
    it.what,
    t("The request is rejected, or its permission ends."),
    ["approval", "close", String(it.number)],
    () => send("DELETE", `/v1/approvals/${it.number}`),
  ),
];

const statusOf = (it: Approval) =>
  ({
    waiting: t("Waiting"),
    approved: t("Allowed"),
    emergency: t("Emergency access"),
    emergency_ended: `${t("Emergency access")} (${t("Ended")})`,
  })[it.status];

export const Approvals = ({ siblings }: ScreenProps) => (
  <>
    <PageHeader title={t("Approvals")} />
    {siblings}
    <ListPanel
      title={t("Requests")}
      actions={[may.administer() && requestAccess()]}
      from={useAll<Approval>("/v1/approvals")}
      columns={[
        [
          t("Action"),
          (it) => (
            <>
              <Said text={it.what} />
              <p class="hint">{it.reason}</p>
            </>
          ),
        ],
        [t("User"), (it) => it.requester],
        [t("Status"), statusOf],
        [t("Approved by"), (it) => it.agreed.join(", ") || undefined],
        [t("Expires"), (it) => <Ago time={it.expires_at} />],
      ]}
      rowActions={rowActions}
    />
    {may.audit() && <TwoPersonRule />}
  </>
);
