// The backups of one service in all targets.
import { useState } from "preact/hooks";
import { may } from "../../api/access";
import type { Named } from "../../api/types";
import { t } from "../../i18n";
import { bytes, duration } from "../../i18n/format";
import { href } from "../../route";
import { ActionButton, Actions } from "../../ui/Actions";
import { Empty, Loaded, Said } from "../../ui/notices";
import { Ago, Facts, Phase, Section, Time } from "../../ui/parts";
import { PAGE_ROWS, Pager, Table } from "../../ui/Table";
import { LastBackup, type Saved, useSaved } from ".";
import { OtherPoints } from "./OtherPoints";
import { forget, hasFiles, type Point, prove, restore } from "./restore-forms";
import { SavedFiles } from "./SavedFiles";

export const LastProof = ({ of }: { of: Saved }) => (
  <>
    {of.proven_at ? <Ago time={of.proven_at} /> : !of.proof_failure && <span class="muted">{t("Not tested yet")}</span>}{" "}
    {of.proof_failure && <Phase of="failed" />}
  </>
);

export function Points({ saved }: { saved: Saved }) {
  const [opened, open] = useState<Point>();
  const [page, setPage] = useState(0);
  if (opened) return <SavedFiles saved={saved} point={opened} onClose={() => open(undefined)} />;
  const points = saved.restore_points ?? [];
  const buttons = (point: Point) => (
    <div class="actions">
      {hasFiles(saved) && (
        <button type="button" class="small" onClick={() => open(point)}>
          {t("Browse the files")}
        </button>
      )}
      <ActionButton action={restore(saved, point)} look="small" />
    </div>
  );
  return (
    <Section title={t("Restore points")} aside={<Actions of={[prove(saved), forget(saved)]} />}>
      {[saved.failure, saved.proof_failure].map(
        (text) =>
          text && (
            <p key={text} class="notice bad">
              <Said text={text} />
            </p>
          ),
      )}
      <Facts
        of={[
          [t("Last backup"), <LastBackup of={saved} />],
          [t("Last test restore"), <LastProof of={saved} />],
          !!saved.proof_duration_ms && [t("Time to restore"), duration(Math.ceil(saved.proof_duration_ms / 1000))],
        ]}
      />
      <Table
        label={t("Restore points")}
        rows={points.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS)}
        empty={t("No backup yet")}
        columns={[
          saved.kind === "database" && [t("Since"), (it) => it.from && <Time time={it.from} />],
          [t("Time"), (it) => <Time time={it.at} />],
          [t("Backup target"), (it) => (it.other_line ? `${it.target} (${t("Made by another city")})` : it.target)],
          [t("Size"), (it) => bytes(it.data_bytes)],
          may.write(saved.project.id) && ["", (it) => !it.other_line && buttons(it)],
        ]}
      />
      <Pager page={page} hasNext={points.length > (page + 1) * PAGE_ROWS} onPage={setPage} />
    </Section>
  );
}

export const RestorePoints = ({ item }: { item: Named }) => (
  <>
    <InTargets item={item} />
    <OtherPoints item={item} />
  </>
);

const InTargets = ({ item }: { item: Named }) => (
  <Loaded from={useSaved(item)}>
    {([saved]) =>
      saved ? (
        <Points saved={saved} />
      ) : (
        <Empty
          title={t("No backup in a target")}
          text={t("A backup target keeps a copy of every service outside the servers. An administrator adds one.")}
        >
          <ActionButton action={may.seeServers() && { label: t("Backup targets"), href: href("backups") }} />
        </Empty>
      )
    }
  </Loaded>
);
