// One directory, with its path and a way up.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { FileEntry } from "../api/app-files";
import type { Loading } from "../api/hooks";
import { t } from "../i18n";
import { bytes } from "../i18n/format";
import { Actions, type Offered } from "./Actions";
import { Loaded } from "./notices";
import { Time } from "./parts";
import { PAGE_ROWS, Pager, Table } from "./Table";

interface Props {
  path: string;
  listing: Loading<FileEntry[]>;
  /** Also gets the values of the named inputs among the children. */
  onPath(path: string, inputs?: FormData): void;
  actions(entry: FileEntry, path: string): Offered[];
  children?: ComponentChildren;
}

export const joinPath = (path: string, name: string) => (path === "." ? name : `${path.replace(/\/$/, "")}/${name}`);
const parentOf = (path: string) => path.replace(/[/\\]?[^/\\]+[/\\]*$/, "") || (path.startsWith("/") ? "/" : ".");
const collator = new Intl.Collator(undefined, { numeric: true });
const inOrder = (a: FileEntry, b: FileEntry) =>
  Number(b.kind === "directory") - Number(a.kind === "directory") || collator.compare(a.name, b.name);

function Entries({ entries, path, onPath, actions }: Props & { entries: FileEntry[] }) {
  const [{ filter, page }, setView] = useState({ filter: "", page: 0 });
  const rows = entries.filter((it) => it.name.toLowerCase().includes(filter)).sort(inOrder);
  const name = (it: FileEntry) =>
    it.kind === "directory" ? (
      <button type="button" class="directory" onClick={() => onPath(joinPath(path, it.name))}>
        {it.name}/
      </button>
    ) : (
      <code>{it.name}</code>
    );
  return (
    <>
      {entries.length > PAGE_ROWS && (
        <input
          type="search"
          class="search"
          aria-label={t("Filter")}
          placeholder={t("Filter")}
          onInput={(it) => setView({ filter: it.currentTarget.value.toLowerCase(), page: 0 })}
        />
      )}
      <Table
        label={t("Files")}
        rows={rows.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS)}
        empty={filter ? t("Nothing matches.") : t("This directory is empty.")}
        columns={[
          [t("Name"), name],
          [t("Size"), (it) => (it.kind === "file" ? bytes(it.size) : undefined)],
          [t("Changed"), (it) => it.modified && <Time time={it.modified} />],
          ["", (it) => it.kind !== "special" && <Actions of={actions(it, joinPath(path, it.name))} look="small" />],
        ]}
      />
      <Pager page={page} hasNext={rows.length > (page + 1) * PAGE_ROWS} onPage={(page) => setView({ filter, page })} />
    </>
  );
}

export function FileBrowser(props: Props) {
  const { path, listing, onPath, children } = props;
  const open = (event: Event & { currentTarget: HTMLFormElement }) => {
    event.preventDefault();
    const inputs = new FormData(event.currentTarget);
    onPath(String(inputs.get("path") || "."), inputs);
  };
  return (
    <div class="stack">
      <form class="toolbar" onSubmit={open}>
        <button type="button" disabled={parentOf(path) === path} onClick={() => onPath(parentOf(path))}>
          {t("Parent directory")}
        </button>
        <input
          key={path}
          name="path"
          class="search grow"
          aria-label={t("Path")}
          placeholder={t("Path")}
          defaultValue={path === "." ? "" : path}
          spellcheck={false}
          autocapitalize="none"
        />
        {children}
        <button type="submit">{t("Open the path")}</button>
      </form>
      <Loaded from={listing}>{(entries) => <Entries key={path} {...props} entries={entries} />}</Loaded>
    </div>
  );
}
