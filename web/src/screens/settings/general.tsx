// Failover, updates, logins, overcommitment, and the maintenance and shutdown of the whole city.
import { may } from "../../api/access";
import { call } from "../../api/client";
import { useGet } from "../../api/hooks";
import { city } from "../../api/live";
import type { Api } from "../../api/types";
import { editing, setting } from "../../forms/edit";
import { action, destructive, fromUnit, HOURS, numberField, thenShow } from "../../forms/model";
import { switchField, textField, yesOrNo } from "../../forms/settings";
import { confirmCode, createCode } from "../../health/recovery-forms";
import { t } from "../../i18n";
import { duration, mib } from "../../i18n/format";
import { Loaded } from "../../ui/notices";
import { Panel, TestResult } from "../../ui/Panel";
import { Facts, Phase, Time } from "../../ui/parts";

type Now = Api["CitySettings"];
const save = (body: Api["SettingsChange"]) => call("PATCH", "/v1/settings", body);
const seconds = (label: string, initial: number) => numberField(`${label} (s)`, initial, 0);

const change = () =>
  editing<Now, Api["SettingsChange"]>(t("Change the settings"), {
    title: t("Change the settings"),
    read: "/v1/settings",
    fields: (now) => ({
      evacuation_delay_s: setting(
        "--evacuation-delay=%s",
        seconds(t("Restart a failed server's VMs after"), now.evacuation_delay_s),
      ),
      rebuild_delay_s: setting(
        "--rebuild-delay=%s",
        seconds(t("Rebuild a failed server's replicas after"), now.rebuild_delay_s),
      ),
      shutdown_timeout_s: setting(
        "--shutdown-timeout=%s",
        seconds(t("Time for a VM to shut down"), now.shutdown_timeout_s),
      ),
      background_mib_s: setting(
        "--background-rate=%",
        numberField(`${t("Background work")} (MiB/s)`, now.background_mib_s, 1),
      ),
      update_hour: setting(
        "--update-hour=%",
        numberField(t("Hour of security updates (UTC)"), now.update_hour ?? 0, 0, 23),
      ),
      update_window_h: setting(
        "--update-window=%",
        numberField(t("Update window (hours)"), now.update_window_h ?? 0, 0, 24),
      ),
      time_zone: setting("--time-zone=%", textField(t("Time zone"), now.time_zone)),
      locale: setting("--locale=%", textField(t("Language"), now.locale)),
      restricts_hosts: setting(
        "--restrict-hosts=%",
        switchField(t("Only administrators and operators add host names"), now.restricts_hosts),
      ),
      requires_second_factor:
        may.administer() &&
        setting("--require-second-factor=%", switchField(t("Require two-factor login"), now.requires_second_factor)),
    }),
    command: ["settings", "set"],
    requests: save,
  });

const maintenance = (now: Now) =>
  now.maintenance_until
    ? action(t("End the city's maintenance"), () => ({
        title: t("End the city's maintenance"),
        command: () => ["maintenance", "end"],
        requests: () => save({ maintenance_s: 0 }),
      }))
    : action(t("Start the city's maintenance"), () => ({
        title: t("Start the city's maintenance"),
        intro: t("Meanwhile the VMs and replicas of a server that is off are not moved elsewhere."),
        fields: { hours: { ...numberField(t("Hours"), 1, 1, 72), unit: HOURS, apiName: "maintenance_s" } },
        command: (it) => ["maintenance", "start", "--for", `${it.hours}h`],
        requests: (it) => save({ maintenance_s: fromUnit(HOURS, it.hours) }),
      }));

const updateNow = () =>
  action(t("Install security updates now"), () => ({
    title: t("Install security updates now"),
    manual: "operating/updates/security-updates",
    command: () => ["app", "runtime", "update"],
    requests: () => save({ updates_now: true }),
  }));

const shutDown = () =>
  destructive(t("Shut down the city"), () => ({
    title: t("Shut down the city"),
    manual: "operating/shutdown",
    warning: () => t("The console cannot switch the servers on again."),
    confirm: () => city.get()?.status.city ?? false,
    command: () => ["shutdown"],
    requests: () => call("POST", "/v1/shutdown", {}),
    done({ nodes }: Api["Shutdown"]) {
      const failure = nodes.flatMap((it) => (it.error ? `${it.node.name}: ${it.error}` : [])).join("; ");
      return thenShow(<TestResult failure={failure} success={t("All servers are shutting down.")} />);
    },
  }));

function Overcommitment({ now }: { now: Api["Overcommit"] }) {
  const percent = (label: string, initial: number) => numberField(`${label} (%)`, initial, 1);
  const edit = editing<Api["Overcommit"], Api["Overcommit"]>(t("Change the ratios"), {
    title: t("Change the ratios"),
    intro: t("Above 100%, VMs stop when a server runs out of memory or disk space."),
    read: "/v1/overcommit",
    fields: (now) => ({
      vcpus_percent: setting("--vcpus=%", percent(t("vCPUs"), now.vcpus_percent)),
      memory_percent: setting("--memory=%", percent(t("Memory"), now.memory_percent)),
      disk_percent: setting("--disk=%", percent(t("Disk"), now.disk_percent)),
    }),
    command: ["overcommit", "set"],
    requests: (changed) => call("PUT", "/v1/overcommit", changed),
  });
  return (
    <Panel title={t("Overcommitment")} actions={[may.administer() && edit]}>
      <Facts
        of={[
          [t("vCPUs"), `${now.vcpus_percent}%`],
          [t("Memory"), `${now.memory_percent}%`],
          [t("Disk"), `${now.disk_percent}%`],
        ]}
      />
    </Panel>
  );
}

function Joining({ required }: Api["JoinApproval"]) {
  const label = t("Servers that operators add need an administrator's approval");
  const toggle = action(required ? t("Disable") : t("Enable"), () => ({
    title: t("Approval of new servers"),
    intro: label,
    command: () => ["node", "approval", required ? "off" : "on"],
    requests: () => call("PUT", "/v1/join-approval", { required: !required }),
  }));
  return (
    <Panel title={t("Approval of new servers")} actions={[may.administer() && toggle]}>
      <Facts of={[[label, yesOrNo(required)]]} />
    </Panel>
  );
}

const Encryption = ({ now }: { now: Api["Encryption"] }) => (
  <Panel title={t("Encryption")} actions={may.administer() ? [now.enabled && confirmCode(), createCode(now)] : []}>
    <Facts of={[[t("Status"), <Phase of={now.enabled ? "enabled" : "disabled"} />]]} />
  </Panel>
);

export function GeneralSettings() {
  return (
    <>
      <Loaded from={useGet<Now>("/v1/settings")}>
        {(now) => (
          <Panel title={t("City")} actions={[change(), maintenance(now), updateNow(), shutDown()]}>
            <Facts
              of={[
                !!now.maintenance_until && [t("Maintenance until"), <Time time={now.maintenance_until} />],
                [t("Restart a failed server's VMs after"), duration(now.evacuation_delay_s)],
                [t("Rebuild a failed server's replicas after"), duration(now.rebuild_delay_s)],
                [t("Time for a VM to shut down"), duration(now.shutdown_timeout_s)],
                [t("Background work"), `${mib(now.background_mib_s)}/s`],
                [t("Hour of security updates (UTC)"), now.update_window_h ? `${now.update_hour}:00` : t("Disabled")],
                [t("Time zone"), now.time_zone ?? "UTC"],
                !!now.locale && [t("Language"), now.locale],
                [t("Only administrators and operators add host names"), yesOrNo(now.restricts_hosts)],
                [t("Require two-factor login"), yesOrNo(now.requires_second_factor)],
              ]}
            />
          </Panel>
        )}
      </Loaded>
      <Loaded from={useGet<Api["Encryption"]>("/v1/encryption")}>{(now) => <Encryption now={now} />}</Loaded>
      <Loaded from={useGet<Api["Overcommit"]>("/v1/overcommit")}>{(now) => <Overcommitment now={now} />}</Loaded>
      <Loaded from={useGet<Api["JoinApproval"]>("/v1/join-approval")}>{(now) => <Joining {...now} />}</Loaded>
    </>
  );
}
