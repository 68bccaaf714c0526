// The use of a project, or of all departments, by month.
import { useState } from "preact/hooks";
import { type ApiError, asApiError, read, saveFile, url } from "../api/client";
import { useGet } from "../api/hooks";
import type { Api } from "../api/types";
import { t } from "../i18n";
import { bytes, month, number } from "../i18n/format";
import { Loaded, Problem } from "./notices";
import { Section } from "./parts";
import { MissingRecords } from "./Space";
import { Table } from "./Table";

const usedOf = (used: number, total: number) => t("{used} of {total}", { used: bytes(used), total: bytes(total) });

/** Without a project it shows the departments' totals, and the file has their projects too. */
export function MonthlyUse({ project }: { project?: string }) {
  const loading = useGet<Api["MonthlyUseList"]>(url("/v1/usage", { project }), "once");
  const [error, setError] = useState<ApiError>();
  const download = async () => {
    setError(undefined);
    // A blob keeps the byte order mark, which decoding as text would remove.
    saveFile("use-by-month.csv", await (await read(url("/v1/usage/csv", { project }))).blob());
  };
  const button = (
    <button type="button" class="small" onClick={() => download().catch((it) => setError(asApiError(it)))}>
      {t("Download as CSV")}
    </button>
  );
  return (
    <Section title={t("Use by month")} aside={button}>
      {error && <Problem error={error} />}
      <Loaded from={loading}>
        {({ items, unreachable }) => (
          <>
            <Table
              label={t("Use by month")}
              rows={items.filter((it) => project || !it.project)}
              empty={t("Nothing recorded yet")}
              columns={[
                [t("Month"), (it) => <span class="unbroken">{month(it.month)}</span>],
                !project && [t("Department"), (it) => it.department.name],
                [t("Days"), (it) => it.days],
                [t("vCPUs"), (it) => number(it.vcpus)],
                [t("Busy CPUs"), (it) => number(it.cpus_used)],
                [t("Memory"), (it) => usedOf(it.memory_used_bytes, it.memory_bytes)],
                [t("Disk"), (it) => usedOf(it.disk_used_bytes, it.disk_bytes)],
                [t("Requests per day"), (it) => number(it.requests_per_day)],
              ]}
            />
            <p class="hint">
              {t(
                "Each figure is a mean over the recorded days. vCPUs are those within the quota. Memory and disk show what was used of what was allocated.",
              )}
            </p>
            <MissingRecords servers={unreachable} />
          </>
        )}
      </Loaded>
    </Section>
  );
}
