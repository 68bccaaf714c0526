// For forms that start an operation: its uploaded dump, its progress and its notes.
import { asApiError, type Call, call, sendCall, upload, url } from "../api/client";
import type { Api } from "../api/types";
import { t } from "../i18n";
import { Said } from "../ui/notices";
import type { Context } from "./model";

/** The ids of dumps that the city has, so that a corrected or repeated form does not upload its dump again. */
const uploaded = new WeakMap<File, string>();
/** The form shows only the last notes while it waits, so that its buttons stay in view. */
const RECENT_NOTES = 3;
/** Notes that only announce a step, and are outdated in a result. */
const STEP = /^(Checking \S+|Importing the dump into .*|Restoring \S+ \S+ as of \S+)\.$/;

export const paragraphs = (texts: string[]) =>
  texts.map((text) => (
    <p key={text}>
      <Said text={text} />
    </p>
  ));

/** Returns the id of the form's file, if it has one. */
export async function storeFile(project: string | undefined, { file, onProgress }: Context) {
  if (file && !uploaded.has(file)) {
    const path = url(`/v1/files/${crypto.randomUUID()}`, { project });
    const stored = await upload<Api["Reference"]>("PUT", path, file, (share) => onProgress(share, t("Uploading…")));
    uploaded.set(file, stored.id);
    onProgress(undefined);
  }
  return file && uploaded.get(file);
}

/** For `requests`: the form shows the operation's progress, and is done when the operation has succeeded. */
export const operation = (path: string, body?: unknown): Call => ({ ...call("POST", path, body), isOperation: true });

/** The same for `run`. */
export const operate = <T = Api["Operation"]>(path: string, body: unknown, context: Context) =>
  perform<T>(operation(path, body), context);

export async function perform<T>(request: Call, { file, onProgress }: Context) {
  let notes: string[] = [];
  const show = ({ report, progress, obstacle, error }: Api["Operation"]) => {
    notes = report.notes ?? [];
    // A failed operation deletes its dump.
    if (file && error) uploaded.delete(file);
    const lines = notes.slice(-RECENT_NOTES).concat(obstacle?.detail ?? report.waiting_for ?? []);
    onProgress(progress?.total_bytes ? progress.done_bytes / progress.total_bytes : undefined, paragraphs(lines));
  };
  const response = await sendCall<T>(request, show).catch((error) => {
    if (file && asApiError(error).problem.status === 404) uploaded.delete(file);
    throw error;
  });
  return { response, notes: notes.filter((note) => !STEP.test(note)) };
}

export const report = (sentence: string, notes: string[]) => (
  <>
    <p>
      <strong>{sentence}</strong>
    </p>
    {paragraphs(notes)}
  </>
);
