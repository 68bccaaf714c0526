// Reads a stream of bytes that is divided by marks or by lengths.
import { t } from "../i18n";

const SILENCE_MS = 300_000;
/** A browser can move blobs to its disk, but not arrays. */
const BLOB_BYTES = 4 << 20;

export const interrupted = () => new Error(t("The transfer was interrupted. Try again."));

export class ByteReader {
  private pending = new Uint8Array();
  private received = 0;
  /** Progress in the other direction also counts. */
  activeAt = Date.now();
  onBytes?: (count: number) => void;

  constructor(private readonly source: ReadableStreamDefaultReader<Uint8Array>) {}

  close = () => void this.source.cancel().catch(() => undefined);

  private async fill(): Promise<void> {
    this.activeAt = Date.now();
    const timer = setInterval(() => Date.now() - this.activeAt > SILENCE_MS && this.close(), 5000);
    const chunk = (await this.source.read().catch(() => undefined))?.value;
    clearInterval(timer);
    if (!chunk) throw interrupted();
    const joined = new Uint8Array(this.pending.length + chunk.length);
    joined.set(this.pending);
    joined.set(chunk, this.pending.length);
    this.pending = joined;
    this.received += chunk.length;
    this.onBytes?.(this.received);
  }

  private shift(count: number): Uint8Array<ArrayBuffer> {
    const head = this.pending.subarray(0, count);
    this.pending = this.pending.subarray(count);
    return head;
  }

  private find(mark: Uint8Array): number {
    const { pending } = this;
    const [first = 0] = mark;
    let at = pending.indexOf(first);
    while (at >= 0 && !mark.every((byte, offset) => pending[at + offset] === byte)) at = pending.indexOf(first, at + 1);
    return at;
  }

  async take(count: number): Promise<Blob> {
    while (this.pending.length < count) await this.fill();
    return new Blob([this.shift(count)]);
  }

  async line(): Promise<string> {
    while (!this.pending.includes(10)) await this.fill();
    return new TextDecoder().decode(this.shift(this.pending.indexOf(10) + 1));
  }

  /** The bytes before the mark, which is skipped. */
  async until(text: string): Promise<Blob> {
    const mark = new TextEncoder().encode(text);
    const [blobs, parts, start]: [Blob[], BlobPart[], number] = [[], [], this.received];
    while (this.find(mark) < 0) {
      parts.push(this.shift(Math.max(this.pending.length - mark.length, 0)));
      if (this.received - start > (blobs.length + 1) * BLOB_BYTES) blobs.push(new Blob(parts.splice(0)));
      await this.fill();
    }
    parts.push(this.shift(this.find(mark)));
    this.shift(mark.length);
    return new Blob([...blobs, ...parts]);
  }
}
