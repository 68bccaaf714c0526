// Sections with their own buttons: one for facts, and one for a short list.
import type { ComponentChildren } from "preact";
import { type Loading, scan, useLoad } from "../api/hooks";
import type { Words } from "../forms/command";
import { type Calls, destructive } from "../forms/model";
import { t } from "../i18n";
import { Actions, type Offered } from "./Actions";
import { Loaded, Said } from "./notices";
import { Section } from "./parts";
import { type Column, Table } from "./Table";

interface Header {
  title: string;
  about?: string;
  actions?: Offered[];
}

export const Panel = ({ title, about, actions = [], children }: Header & { children?: ComponentChildren }) => (
  <Section title={title} aside={<Actions of={actions} />}>
    {about && <p class="muted">{about}</p>}
    {children}
  </Section>
);

interface ListProps<T> extends Header {
  from: Loading<T[]>;
  columns: Column<T>[];
  empty?: string;
  rowActions?: false | ((row: T) => Offered[]);
}

export function ListPanel<T>({ from, columns, empty, rowActions, ...header }: ListProps<T>) {
  const buttons: Column<T> = !!rowActions && ["", (row) => <Actions of={rowActions(row)} look="small" />];
  return (
    <Panel {...header}>
      <Loaded from={from}>
        {(rows) => <Table label={header.title} rows={rows} columns={[...columns, buttons]} empty={empty} />}
      </Loaded>
    </Panel>
  );
}

export const useMatching = <T,>(path: string, matches: (item: T) => boolean) =>
  useLoad(path, () => scan<T>(path, Number.POSITIVE_INFINITY, matches));

/** A row's button, after which the page stays. */
export const removing = (name: string, command: Words | false, calls: Calls) =>
  destructive(t("Remove"), () => ({ title: `${t("Remove")}: ${name}`, command: () => command, requests: () => calls }));

/** The result of a test. */
export const TestResult = ({ failure, success }: { failure?: string | null; success: string }) =>
  failure ? (
    <p class="notice bad" role="alert">
      <strong>{t("Failed")}:</strong> <Said text={failure} />
    </p>
  ) : (
    <p class="notice good">{success}</p>
  );
