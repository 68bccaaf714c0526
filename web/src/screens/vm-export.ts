// The files of a VM that another hypervisor exported. The server reads the descriptor; the disks stay on this computer.
import { send } from "../api/client";
import { isTar, needsUnpacking, tarMembers } from "../api/tar";
import type { Api } from "../api/types";
import { commandLine, fileArgument } from "../forms/command";
import { t } from "../i18n";

export interface Medium {
  file: File;
  /** From the manifest. */
  checksum?: string;
}

export interface Export {
  /** The file that scpctl would be given. */
  name: string;
  vm: Api["ExportedVm"];
  /** For each disk; a blank one has none. */
  disks: (Medium | undefined)[];
  cd?: Medium;
}

/** In base64 and with the manifest, it has to fit into a request of 1 MiB. */
const DESCRIPTOR_BYTES_MAX = 700 << 10;
const MANIFEST_BYTES_MAX = 64 << 10;

const needsScpctl = (name: string, given: string) =>
  new Error(
    t("{name} is compressed, split or too large for the console. Import the VM with: {command}", {
      name,
      command: commandLine(["vm", "import", fileArgument(given)]),
    }),
  );

async function base64(file: File): Promise<string> {
  return btoa(Array.from(new Uint8Array(await file.arrayBuffer()), (byte) => String.fromCharCode(byte)).join(""));
}

/** Some exporters write a name as a URL, and others as it is. */
function lookUp(files: Map<string, File>, href: string): File | undefined {
  const name = href.replace(/^\.\//, "");
  try {
    return files.get(name.normalize()) ?? files.get(decodeURIComponent(name).normalize());
  } catch {
    return undefined;
  }
}

const isGzip = async (file: File) => String(new Uint8Array(await file.slice(0, 2).arrayBuffer())) === "31,139";
const isFlatVmdk = async (file: File) => (await file.slice(0, 64).text()).startsWith("# Disk DescriptorFile");

export async function readExport(chosen: [File, ...File[]], configuration?: string): Promise<Export> {
  if (chosen.length === 1 && (await isGzip(chosen[0]))) throw needsUnpacking(chosen[0]);
  const isArchive = chosen.length === 1 && (await isTar(chosen[0]));
  const members = isArchive ? [...(await tarMembers(chosen[0])).values()] : chosen;
  // macOS stores accents as separate characters; descriptors and the server's checksums do not.
  const files = new Map(members.map((file) => [file.name.normalize(), file]));
  // macOS adds a file `._NAME` for the attributes of each one.
  const ending = (pattern: RegExp) =>
    [...files.values()].filter((it) => pattern.test(it.name) && !/^\._/.test(it.name));
  const [descriptor, another] = ending(/\.ovf$/i);
  if (!descriptor || another)
    throw new Error(t("Choose one OVA, or one .ovf file together with its disks. Upload a single disk under Images."));
  const name = isArchive ? chosen[0].name : descriptor.name;
  const manifest = files.get(descriptor.name.normalize().replace(/\w+$/, "mf")) ?? ending(/\.mf$/i)[0];
  if (descriptor.size > DESCRIPTOR_BYTES_MAX) throw needsScpctl(descriptor.name, name);
  if (manifest && manifest.size > MANIFEST_BYTES_MAX) throw needsScpctl(manifest.name, name);
  const { vm, checksums } = await send<Api["OvfContents"]>("POST", "/v1/vm-imports/descriptor", {
    file_name: descriptor.name,
    descriptor_base64: await base64(descriptor),
    manifest: await manifest?.text(),
    configuration,
  } satisfies Api["OvfRead"]);
  const medium = async (wanted?: Api["ExportedFile"] | null): Promise<Medium | undefined> => {
    if (!wanted) return undefined;
    if (wanted.is_gzip || wanted.is_chunked) throw needsScpctl(wanted.name, name);
    const file = lookUp(files, wanted.name);
    if (!file) throw new Error(t("{name} is missing. Choose all files of the export together.", { name: wanted.name }));
    if (await isFlatVmdk(file)) throw needsScpctl(file.name, name);
    if (file.size < (wanted.size_bytes ?? 1))
      throw new Error(t("{name} is truncated or damaged. Copy or export it again.", { name: file.name }));
    return { file, checksum: new Map(Object.entries(checksums)).get(file.name.normalize()) };
  };
  return { name, vm, disks: await Promise.all(vm.disks.map((disk) => medium(disk.file))), cd: await medium(vm.cd) };
}
