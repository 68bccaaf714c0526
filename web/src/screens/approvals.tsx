// The two-person rule and its requests.

import { may, projectName } from "../api/access";
import { call, url } from "../api/client";
import { useAll, useGet } from "../api/hooks";
import type { Api } from "../api/types";
import { option } from "../forms/command";
import { editing } from "../forms/edit";
import { action, checkboxField, destructive, projectField } from "../forms/model";
import { listField } from "../forms/settings";
import { t } from "../i18n";
import type { ScreenProps } from "../ui/kind";
import { Loaded, Said } from "../ui/notices";
import { ListPanel, Panel } from "../ui/Panel";
import { Ago, Facts, PageHeader, Phase } from "../ui/parts";

type Approval = Api["Approval"];
type Rule = Api["TwoPersonRule"];

const approversOf = (rule: Rule) => rule.approvers.map((it) => it.name);

/** Without a project, the city's rule. */
export function TwoPersonRule({ project }: { project?: string }) {
  const path = url("/v1/two-person-rule", { project });
  const rule = useGet<Rule>(path);
  const isInherited = (now: Rule) => !!project && now.enabled && !now.project;
  const edit = editing<Rule, Api["TwoPersonRuleSet"]>(t("Name the approvers"), {
    title: t("Two-person rule"),
    manual: "operating/two-people",
    intro: t("Name three or more users, so that one can be away. Any later change of the rule needs approval too."),
    read: path,
    fields: (now) => ({
      approvers: isInherited(now)
        ? {
            ...listField(t("Approvers"), [], t("The city's rule applies, and a project cannot switch it off.")),
            optional: undefined,
          }
        : listField(
            t("Approvers"),
            approversOf(now),
            project ? t("Empty: the project has no rule of its own.") : t("Empty: the rule is off."),
          ),
    }),
    command: ({ approvers }) => [
      "approval",
      "rule",
      project && projectName(project),
      approvers?.length ? `--approvers=${approvers}` : "--off",
    ],
    requests: (changed) => call("PUT", path, changed),
  });
  return (
    <Panel
      title={project ? t("Two-person rule") : t("Two-person rule of the city")}
      about={t("Two approvers must agree to each sensitive action.")}
      actions={[may.manage(project ?? "") && rule.data && edit]}
    >
      <Loaded from={rule}>
        {(it) => (
          <Facts
            of={[
              [t("Status"), <Phase of={it.enabled ? "enabled" : "disabled"} />],
              it.enabled && [t("Approvers"), approversOf(it).join(", ")],
              isInherited(it) && [t("Source"), t("The city's rule applies, and a project cannot switch it off.")],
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
    requests: ({ project, reason, emergency }) =>
      call("POST", "/v1/approvals", {
        project,
        reason,
        emergency_s: emergency ? 3600 : undefined,
      } satisfies Api["AccessRequest"]),
  }));

const Request = ({ of }: { of: Approval }) => (
  <>
    <Said text={of.what} />
    <p class="hint">{of.reason}</p>
    {of.must_repeat && (
      <p class="hint">{t("An approval executes nothing: {name} has to repeat the action.", { name: of.requester })}</p>
    )}
  </>
);

function closingLabel({ status, may_withdraw }: Approval) {
  if (status === "emergency" || status === "emergency_ended") return t("Close the emergency access");
  if (may_withdraw) return t("Withdraw");
  return status === "waiting" ? t("Reject") : t("Revoke");
}

const rowActions = (it: Approval) => [
  !!it.may_approve &&
    action(t("Approve"), () => ({
      title: `${t("Approve")}: ${it.requester}`,
      intro: <Request of={it} />,
      command: () => ["approval", "approve", String(it.number)],
      requests: () => call("POST", `/v1/approvals/${it.number}/approve`),
    })),
  !!(it.may_reject || it.may_withdraw) &&
    destructive(closingLabel(it), () => ({
      title: `${closingLabel(it)}: ${it.requester}`,
      intro: <Said text={it.what} />,
      command: () => ["approval", "close", String(it.number)],
      requests: () => call("DELETE", `/v1/approvals/${it.number}`),
    })),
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
        [t("Action"), (it) => <Request of={it} />],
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
