// An area onto which files are dropped, or that opens the browser's file chooser.
import { useState } from "preact/hooks";

interface Props {
  title: string;
  hint: string;
  isCompact: boolean;
  multiple?: true;
  onFiles(files: [File, ...File[]]): void;
}

export function DropZone({ title, hint, isCompact, multiple, onFiles }: Props) {
  const [isOver, setOver] = useState(false);
  const take = (files: FileList | null | undefined) => {
    const [first, ...more] = files ?? [];
    if (first) onFiles([first, ...more]);
  };
  const drag = (event: DragEvent) => {
    event.preventDefault();
    setOver(event.type === "dragover");
    if (event.type === "drop") take(event.dataTransfer?.files);
  };
  const choose = ({ currentTarget }: { currentTarget: HTMLInputElement }) => {
    take(currentTarget.files);
    currentTarget.value = "";
  };
  return (
    <label
      class={`drop ${isOver ? "over" : ""} ${isCompact ? "compact" : ""}`}
      onDragOver={drag}
      onDragLeave={drag}
      onDrop={drag}
    >
      <strong>{title}</strong>
      <span class="muted">{hint}</span>
      <input type="file" class="unseen" multiple={multiple} onChange={choose} />
    </label>
  );
}
