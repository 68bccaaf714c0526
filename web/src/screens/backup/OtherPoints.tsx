// The points of a service outside the targets: schedules' folders, a database's own backups, snapshots and the trash.
import { useState } from "preact/hooks";
import { url } from "../../api/client";
import { useGet } from "../../api/hooks";
import type { Api, Named } from "../../api/types";
import { t } from "../../i18n";
import { Loaded, Said } from "../../ui/notices";
import { Section, Time } from "../../ui/parts";
import { PAGE_ROWS, Pager, Table } from "../../ui/Table";

type Point = Api["SavedPoint"];

function command({ kind, object, place, place_kind, at, from }: Point) {
  const moment = from ? "" : ` --to ${at}`;
  const copy = ["schedule", "database"].includes(place_kind) ? `${moment} --as ${object.name}-restored` : "";
  return `${["scpctl restore", kind, object.id].join(" ")} --from ${place}${copy}`;
}

function PointList({ list }: { list: Api["SavedPointList"] }) {
  const [page, setPage] = useState(0);
  const points = list.items.filter((point) => point.place_kind !== "target");
  return (
    <>
      {list.unread.map(({ place, why }) => (
        <p key={place} class="notice bad">
          {place}: <Said text={why} />
        </p>
      ))}
      <Table
        label={t("Other restore points")}
        rows={points.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS)}
        empty={t("Nothing matches.")}
        columns={[
          [t("Since"), (point) => point.from && <Time time={point.from} />],
          [t("Time"), (point) => <Time time={point.at} />],
          [t("Kept in"), (point) => point.place],
          [t("Restore"), (point) => <code>{command(point)}</code>],
        ]}
      />
      <Pager page={page} hasNext={points.length > (page + 1) * PAGE_ROWS} onPage={setPage} />
    </>
  );
}

function Found({ item }: { item: Named }) {
  const found = useGet<Api["SavedPointList"]>(
    url("/v1/backups/points", { name: item.id, project: item.project?.id }),
    "once",
  );
  return <Loaded from={found}>{(list) => <PointList list={list} />}</Loaded>;
}

/** The search reads the schedules' folders, so it starts on request. */
export function OtherPoints({ item }: { item: Named }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <Section title={t("Other restore points")}>
      {isOpen ? (
        <Found item={item} />
      ) : (
        <button type="button" onClick={() => setOpen(true)}>
          {t("Search schedules, snapshots and the trash")}
        </button>
      )}
    </Section>
  );
}
