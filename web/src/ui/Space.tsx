// How full something is, how fast it grows, and when it will be full.
import { projectLabel } from "../api/access";
import { url } from "../api/client";
import { useAll, useGet } from "../api/hooks";
import type { Api } from "../api/types";
import { type Label, t } from "../i18n";
import { bytes, date, relative } from "../i18n/format";
import { Loaded } from "./notices";
import { Link, Meter, Nothing, Section } from "./parts";
import { Table } from "./Table";

type Item = Api["SpaceUse"];

/** The servers warn this long before something is full. */
const SOON_MS = 14 * 86_400_000;

const isSoon = (time?: string | null) => !!time && Date.parse(time) - Date.now() < SOON_MS;

export const MissingRecords = ({ servers }: { servers: string[] }) =>
  servers.length > 0 && (
    <p class="hint">{t("The records of {name} are missing: it does not answer.", { name: servers.join(", ") })}</p>
  );

function Used({ item: { used_bytes, size_bytes, limit_bytes, full_at } }: { item: Item }) {
  if (!size_bytes) return <span>{bytes(used_bytes)}</span>;
  return (
    <>
      <Meter label="" used={used_bytes} total={size_bytes} format={bytes} tone={isSoon(full_at) ? "warn" : undefined} />
      {!!limit_bytes && limit_bytes > size_bytes && (
        <p class="hint">{t("Grows by itself up to {size}", { size: bytes(limit_bytes) })}</p>
      )}
    </>
  );
}

/** For a row of a list. It is loaded once, because each row needs a request. */
export function UsedSpace({ id }: { id: string }) {
  const [item] = useGet<Api["SpaceList"]>(url("/v1/space", { id }), "once").data?.items ?? [];
  if (!item?.size_bytes) return <Nothing />;
  const tone = isSoon(item.full_at) ? "warn" : undefined;
  return <Meter label="" used={item.used_bytes} total={item.size_bytes} format={bytes} tone={tone} />;
}

function growth({ growth_bytes_per_day: rate }: Item) {
  if (typeof rate !== "number") return <span class="muted">{t("Too early to say")}</span>;
  return `${rate < 0 ? "−" : "+"}${bytes(Math.abs(rate))}`;
}

function fullAt({ full_at, used_bytes, limit_bytes, growth_bytes_per_day }: Item) {
  if (!limit_bytes) return undefined;
  if (used_bytes >= limit_bytes) return <span class="badge warn">{t("Full")}</span>;
  if (!full_at) {
    return (
      <span class="muted">{typeof growth_bytes_per_day === "number" ? t("Not in sight") : t("Too early to say")}</span>
    );
  }
  return (
    <time dateTime={full_at} class={isSoon(full_at) ? "badge warn" : undefined}>
      {date(full_at)} ({relative(full_at)})
    </time>
  );
}

/** Of the object with this `id`, or of the disks of a `node`. */
export function Space({ id, node }: { id?: string; node?: string }) {
  const loading = useGet<Api["SpaceList"]>(url("/v1/space", { id, node }));
  return (
    <Section title={t("Used space")}>
      <Loaded from={loading}>
        {({ items, unreachable }) => (
          <>
            <Table
              label={t("Used space")}
              rows={items}
              empty={t("Nothing recorded yet")}
              columns={[
                !!node && [t("Disk"), (it) => (it.kind === "system_disk" ? t("System disk") : it.name)],
                [t("Used"), (it) => <Used item={it} />],
                [t("Growth per day"), growth],
                [t("Full on"), fullAt],
              ]}
            />
            {items.some((it) => it.kind === "share") && (
              <p class="hint">{t("The file system needs a part of the share's size for itself.")}</p>
            )}
            {items.length === 0 && <MissingRecords servers={unreachable} />}
          </>
        )}
      </Loaded>
    </Section>
  );
}

const CONTENTS: Record<Api["ContentKind"], [label: Label, route?: string]> = {
  volume: ["Volume", "volumes"],
  share: ["Share", "shares"],
  database: ["Database", "databases"],
  vm: ["VM", "vms"],
  images: ["Images and packages"],
  backups: ["Backups"],
  applications: ["Applications"],
  logs: ["Logs and history"],
  platform: ["Other files of the platform"],
  other: ["Outside the platform"],
};

function content({ kind, object }: Api["NodeContent"]) {
  const [label, route = ""] = CONTENTS[kind];
  if (!object) return t(label);
  return (
    <>
      <Link to={route} item={object} /> <span class="muted">{t(label)}</span>
    </>
  );
}

export function ServerContents({ node }: { node: string }) {
  const loading = useAll<Api["NodeContent"]>(`/v1/nodes/${node}/contents`);
  return (
    <Section title={t("What fills this server")}>
      <Loaded from={loading}>
        {(rows) => (
          <Table
            label={t("What fills this server")}
            rows={rows}
            columns={[
              [t("Contents"), content],
              [t("Project"), (it) => projectLabel(it.project) || undefined],
              rows.some((it) => it.disk) && [t("Disk"), (it) => it.disk ?? t("System disk")],
              [t("Used"), (it) => bytes(it.used_bytes)],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}
