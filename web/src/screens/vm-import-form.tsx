// The form that imports an exported VM: a dry run, an image for each disk, and then the VM.
import { may } from "../api/access";
import { ApiError, asApiError, call, get, isUncertain, orderedUuid, send, url } from "../api/client";
import type { Api, Page } from "../api/types";
import { fileArgument, inProject, option, splitList, type Words } from "../forms/command";
import {
  action,
  advanced,
  type Context,
  checkboxField,
  type Field,
  nameField,
  objectField,
  orNone,
  section,
  selectField,
  thenOpen,
  thenShow,
  type Values,
} from "../forms/model";
import { t } from "../i18n";
import { mib } from "../i18n/format";
import { Said } from "../ui/notices";
import { allowOption, fitsAllowOption, readRules } from "./firewall-rules";
import { sendImage } from "./images";
import type { Export, Medium } from "./vm-export";
import { reachFields } from "./vm-forms";
import { advancedHardware, hardwareChange, hardwareOptions, type Profile } from "./vm-hardware";

type Exported = Api["ExportedVm"];
type Answers = Values & Values<keyof Profile>;

/** scpctl uses the same label. */
const SOURCE_LABEL = "import-source";

export const sizeOf = (it: { vcpus: number; memory_mib: number }) => `${it.vcpus} vCPU · ${mib(it.memory_mib)}`;

export const profileOf = ({ firmware, clock, secure_boot, tpm }: Exported): Profile => ({
  firmware: firmware ?? "",
  disk_bus: "sata",
  nic_model: "e1000e",
  clock,
  secure_boot,
  tpm,
});

/** Only operators create sizes. Others get the smallest one that is large enough. */
function flavorField(vm: Exported, flavors: Api["Flavor"][]): Field {
  const sorted = [...flavors].sort(
    ({ resources: a }, { resources: b }) => a.memory_mib - b.memory_mib || a.vcpus - b.vcpus,
  );
  const fitting = sorted.find(({ resources }) => resources.memory_mib >= vm.memory_mib && resources.vcpus >= vm.vcpus);
  const choices = sorted.map((it) => ({ value: it.name, text: `${it.name} (${sizeOf(it.resources)})` }));
  const field = selectField(t("Size"), choices, fitting?.name ?? choices.at(-1)?.value);
  const isExact = fitting?.resources.memory_mib === vm.memory_mib && fitting.resources.vcpus === vm.vcpus;
  if (isExact) return field;
  const size = sizeOf(vm);
  if (may.operate()) return orNone(field, t("A new size: {size}", { size }));
  return { ...field, hint: t("The original has {size}. An operator can add that size.", { size }) };
}

const cardsOf = (vm: Exported): Partial<Api["ExportedCard"]>[] => (vm.cards.length > 0 ? vm.cards : [{}]);

function cardFields(vm: Exported, project: string): Record<string, Field> {
  const fields = cardsOf(vm).flatMap(({ network }, at): [string, Field][] => {
    const number = at + 1;
    const choice = objectField(t("Network of card {number}", { number }), "/v1/networks", project);
    const address: Field = {
      label: t("Address of card {number}", { number }),
      optional: true,
      hint: t("Needed if the guest has a static address."),
    };
    return [
      [`network${at}`, { ...orNone(choice, t("Default")), hint: network && t("It was in {network}.", { network }) }],
      [`address${at}`, address],
    ];
  });
  return Object.fromEntries(fields);
}

function cardOptions(vm: Exported, it: Answers): Words {
  const cards = cardsOf(vm).map((_, at) => ({ network: it[`network${at}`], address: it[`address${at}`] ?? "" }));
  // Networks are given in the order of the cards, so one cannot be skipped.
  const needed = cards.filter((_, at) =>
    cards.slice(at).some((card, later) => card.network || (card.address && at + later)),
  );
  return [
    needed.map(({ network }) => option("--network", network || "default")),
    option("--address", cards.flatMap(({ address }) => splitList(address)).join(",")),
  ];
}

function newVm(vm: Exported, project: string, it: Answers, portIds: string[]): Api["VmCreate"] {
  return {
    name: it.name ?? "",
    project,
    flavor: it.flavor,
    image: "",
    power: it.stopped ? "stopped" : "running",
    public: !!it.public,
    allow: readRules(it.allow),
    hardware: { ...hardwareChange(it), cd_drive: vm.cd_drive || undefined },
    ports: cardsOf(vm).map(({ mac }, at) => ({
      id: portIds[at],
      network: it[`network${at}`] || undefined,
      addresses: splitList(it[`address${at}`] ?? ""),
      mac: it.new_mac ? undefined : mac,
    })),
  };
}

async function createFlavor({ vcpus, memory_mib, disks }: Exported): Promise<string> {
  const name = `c${vcpus}-m${memory_mib}`;
  const { items } = await get<Page<Api["Flavor"]>>(url("/v1/flavors", { search: name }));
  const resources = { vcpus, memory_mib, disk_mib: disks[0]?.size_mib || 1 };
  const fits = (it: Api["Flavor"]) => it.resources.vcpus === vcpus && it.resources.memory_mib === memory_mib;
  if (!items.some((it) => it.name === name && fits(it)))
    await send("POST", "/v1/flavors", { name, resources } satisfies Api["FlavorCreate"]);
  return name;
}

/** A digest also identifies a new copy of the file. scpctl derives the same label from it. */
async function fingerprint({ file, checksum }: Medium): Promise<string> {
  const identity = new TextEncoder().encode(checksum ?? JSON.stringify([file.name, file.size, file.lastModified]));
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", identity), 0, 16);
  return Array.from(digest, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** The sources of this page's uploads, by image id. An upload whose answer was lost leaves an image without a label. */
const uploadSources = new Map<string, string>();

/** A repeated import uses the image that an earlier one uploaded. */
async function provideImage(medium: Medium, name: string, project: string, { onProgress }: Context) {
  const source = await fingerprint(medium);
  const { items } = await get<Page<Api["Image"]>>(url("/v1/images", { project, search: name }));
  const earlier = items.find((it) => it.name === name && it.project.id === project);
  if (earlier?.labels?.[SOURCE_LABEL] === source) return earlier;
  if (earlier && uploadSources.get(earlier.id) !== source)
    throw new Error(t("Another image is named {name}. Delete it, or give the VM another name.", { name }));
  const id = earlier?.id ?? crypto.randomUUID();
  uploadSources.set(id, source);
  const image =
    earlier ??
    (await sendImage(id, { name, project, checksum: medium.checksum }, medium.file, onProgress).catch((error) => {
      const { problem } = asApiError(error);
      throw new ApiError({ ...problem, detail: `${medium.file.name}: ${problem.detail}` });
    }));
  await send("PATCH", `/v1/images/${id}`, { labels: { [SOURCE_LABEL]: source } } satisfies Api["LabelsChange"]);
  return image;
}

/** The last request of an import, and why its VM may not boot. */
type Prepared = { request: Api["VmImport"]; obstacle?: string | null };

/** The boot disk first. */
function disksOf(source: Export, bootDisk: number) {
  const all = source.vm.disks.map(({ size_mib }, at) => ({ size_mib, medium: source.disks[at] }));
  all.unshift(...all.splice(bootDisk - 1, 1));
  return all;
}

async function prepare(source: Export, vm: Api["VmCreate"], bootDisk: number, context: Context): Promise<Prepared> {
  const provide = (medium: Medium, suffix: string) =>
    provideImage(medium, `${vm.name}-${suffix}`, vm.project ?? "", context);
  const all = disksOf(source, bootDisk);
  if (!all[0]?.medium && !source.cd) throw new Error(t("The boot disk is blank, and the export has no CD."));
  vm.flavor ||= await createFlavor(source.vm);
  const sizes = all.map(({ size_mib }) => ({ size_mib }));
  await send("POST", "/v1/vm-imports", { vm, disks: sizes, dry_run: true } satisfies Api["VmImport"]);
  const images: (Api["Image"] | undefined)[] = [];
  for (const [at, { medium }] of all.entries()) images.push(medium && (await provide(medium, `disk${at + 1}`)));
  if (source.cd) vm.hardware = { ...vm.hardware, cdrom: (await provide(source.cd, "cd")).id };
  const disks = sizes.map((size, at) => ({ ...size, image: images[at]?.id }));
  const unplugged = vm.ports?.filter((port, at) => source.vm.cards[at]?.is_unplugged && !port.network);
  const disabled_ports = unplugged?.flatMap((port) => port.id ?? []);
  return { request: { vm, disks, disabled_ports }, obstacle: images[0]?.boot_obstacle };
}

async function create({ request, obstacle }: Prepared) {
  const made = await send<Api["VmImported"]>("POST", "/v1/vm-imports", request);
  const route = ["vms", made.vm?.id ?? ""];
  const warning = obstacle ? [`${t("The boot disk may not boot:")} ${obstacle}`] : [];
  const notes = [...warning, ...made.notes].map((note) => (
    <p key={note}>
      <Said text={note} />
    </p>
  ));
  return notes.length > 0 ? thenShow(notes, ...route) : thenOpen(...route);
}

/** If the last request got no answer, only it is repeated: the dry run would refuse the names that it may have taken. */
function importer(source: Export, project: string) {
  // Cards are ordered by their ports' ids.
  const portIds = cardsOf(source.vm).map(orderedUuid).sort();
  const uncertain = new Map<string, Prepared>();
  // A new size exists only after the submission.
  const preview = (it: Values) =>
    !!it.flavor &&
    call("POST", "/v1/vm-imports", {
      vm: newVm(source.vm, project, it as Answers, portIds),
      disks: disksOf(source, Number(it.boot_disk || 1)).map(({ size_mib }) => ({ size_mib })),
      dry_run: true,
    } satisfies Api["VmImport"]);
  const run = async (it: Values, context: Context) => {
    const answers = JSON.stringify(it);
    const vm = newVm(source.vm, project, it as Answers, portIds);
    const prepared = uncertain.get(answers) ?? (await prepare(source, vm, Number(it.boot_disk || 1), context));
    uncertain.delete(answers);
    return create(prepared).catch((error) => {
      if (isUncertain(asApiError(error))) uncertain.set(answers, prepared);
      throw error;
    });
  };
  return { preview, run };
}

export const importVm = (source: Export, project: string, flavors: Api["Flavor"][]) =>
  action<string>(t("Import"), () => {
    const { vm } = source;
    const disks = source.disks.map((it, at) => ({ value: String(at + 1), text: `${at + 1}: ${it?.file.name ?? "–"}` }));
    return {
      title: `${t("Import")}: ${source.name}`,
      intro: t("Shut the original down first, and keep this page open until the disks are uploaded."),
      fields: {
        name: nameField(vm.name),
        flavor: flavorField(vm, flavors),
        stopped: checkboxField(t("Do not start it yet")),
        ...section(t("Network"), {
          ...cardFields(vm, project),
          ...reachFields(),
          new_mac: advanced(checkboxField(t("New MAC addresses"), t("For a copy that runs beside the original."))),
        }),
        ...section(t("Hardware"), {
          boot_disk: disks.length > 1 && advanced(selectField(t("Boot disk"), disks)),
          ...advancedHardware(profileOf(vm)),
        }),
      },
      command: (it) =>
        fitsAllowOption(it.allow) && [
          ["vm", "import", fileArgument(source.name), option("--name", it.name), option("--flavor", it.flavor)],
          [option("--configuration", vm.configuration), it.boot_disk !== "1" && option("--boot-disk", it.boot_disk)],
          [cardOptions(vm, it as Answers), !!it.new_mac && "--new-mac", !!it.public && "--public"],
          [allowOption(it.allow), !!it.stopped && "--stopped"],
          [hardwareOptions(hardwareChange(it as Answers, profileOf(vm))), inProject(project)],
        ],
      ...importer(source, project),
    };
  });
