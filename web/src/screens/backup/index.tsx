// What other screens show of backups. The rest is loaded when it is opened.
import { url } from "../../api/client";
import { useAll } from "../../api/hooks";
import type { Api, Named } from "../../api/types";
import { t } from "../../i18n";
import type { Screen } from "../../ui/kind";
import { lazy } from "../../ui/lazy";
import { Ago, type Fact, Phase } from "../../ui/parts";

export type Saved = Api["ServiceBackups"];

export const backups: Screen = {
  route: "backups",
  title: "Backups",
  View: lazy(async () => (await import("./Backups")).Backups),
};
export const RestorePoints = lazy(async () => (await import("./RestorePoints")).RestorePoints);
export const backupsTab = () => ({ route: "backups", title: t("Backups"), View: RestorePoints });

/** The list is empty in a city without a target. */
export const useSaved = ({ id, project }: Pick<Named, "id" | "project">) =>
  useAll<Saved>(url("/v1/backups", { name: id, project: project?.id }));

export const LastBackup = ({ of }: { of?: Saved }) => (
  <>
    {of?.last_backup ? <Ago time={of.last_backup.at} /> : <span class="badge warn">{t("No backup yet")}</span>}{" "}
    {of?.failure && <Phase of="failed" />}{" "}
    {of?.has_ephemeral_disk && <span class="badge warn">{t("Ephemeral disk not saved")}</span>}
  </>
);

function Protection({ item }: { item: Named }) {
  const { data } = useSaved(item);
  return data ? <LastBackup of={data[0]} /> : null;
}

export const backupFact = (item: Named): Fact => [t("Last backup to a target"), <Protection item={item} />];
