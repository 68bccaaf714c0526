// A volume's iSCSI export.
import { may } from "../api/access";
import { call, getConfirmed, url } from "../api/client";
import type { Api, Volume } from "../api/types";
import { on, option, splitList } from "../forms/command";
import { editing } from "../forms/edit";
import { action, type Field, thenShow } from "../forms/model";
import { t } from "../i18n";
import { Command } from "../ui/notices";
import { ListPanel, removing, useMatching } from "../ui/Panel";
import { Codes } from "../ui/parts";

type Export = Api["IscsiExportResource"];
const allowField = (initial?: string): Field => ({
  label: t("Allowed initiators"),
  placeholder: "192.0.2.7/32",
  initial,
  parse: splitList,
});

const rowActions = (it: Export) => [
  action(t("Show the password"), () => ({
    title: `CHAP: ${it.name}`,
    command: () => on("iscsi-export credentials", it),
    async run() {
      const { user, password } = await getConfirmed<Api["ChapCredentials"]>(`/v1/iscsi-exports/${it.id}/credentials`);
      return thenShow(
        <>
          <Command label={t("User name")} line={user} />
          <Command label={t("Password")} line={password} />
        </>,
      );
    },
  })),
  editing<Export, { allow: string[] }>(t("Edit"), {
    title: `iSCSI: ${it.name}`,
    read: `/v1/iscsi-exports/${it.id}`,
    fields: (now) => ({ allow: allowField(now.allow.join(", ")) }),
    command: ({ allow }) => on("iscsi-export allow", it, allow),
    requests: (changed) => call("PATCH", `/v1/iscsi-exports/${it.id}`, changed satisfies Api["IscsiExportChange"]),
  }),
  removing(it.target, on("iscsi-export delete", it), call("DELETE", `/v1/iscsi-exports/${it.id}`)),
];

export function Iscsi({ item }: { item: Volume }) {
  const project = item.project?.id;
  const found = useMatching<Export>(url("/v1/iscsi-exports", { project }), (it) => it.volume.id === item.id);
  const create = action(t("Export by iSCSI"), () => ({
    title: `${t("Export by iSCSI")}: ${item.name}`,
    manual: "operating/iscsi",
    fields: { allow: allowField() },
    command: ({ allow }) =>
      on(
        "iscsi-export create",
        item,
        splitList(allow).map((it) => option("--allow", it)),
      ),
    requests: ({ allow }) =>
      call("POST", "/v1/iscsi-exports", {
        name: item.name,
        project,
        volume: item.id,
        allow: splitList(allow),
      } satisfies Api["IscsiExportCreate"]),
  }));
  return (
    <ListPanel
      title="iSCSI"
      actions={[may.change(item) && found.data?.length === 0 && create]}
      from={found}
      empty={t("A machine outside the city can use this volume as its disk.")}
      columns={[
        [t("Address"), (it) => <Codes of={[it.portal, it.target, `LUN ${it.lun}`]} />],
        [t("Allowed initiators"), (it) => <Codes of={it.allow} />],
      ]}
      rowActions={may.change(item) && rowActions}
    />
  );
}
