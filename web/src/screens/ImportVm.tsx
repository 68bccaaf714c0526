// Importing a VM: the choice of its files, and what the export describes.
import { useState } from "preact/hooks";
import { useItems, useLoad } from "../api/hooks";
import type { Api } from "../api/types";
import { Input } from "../forms/Input";
import { projectField, selectField } from "../forms/model";
import { t } from "../i18n";
import { bytes, mib } from "../i18n/format";
import { ActionButton } from "../ui/Actions";
import { DropZone } from "../ui/DropZone";
import { Loaded } from "../ui/notices";
import { Codes, Facts, PageHeader } from "../ui/parts";
import { type Export, readExport } from "./vm-export";
import { hardwareSummary } from "./vm-hardware";
import { importVm, profileOf, sizeOf } from "./vm-import-form";

/** What the new VM does not get. */
function warnings({ vm, disks, cd }: Export): string[] {
  const unchecked = [...disks, cd].flatMap((it) => (it && !it.checksum ? [it.file.name] : []));
  return [
    ...vm.omitted_disks.map((name) => t("{name} is not imported: it is no hard disk with data.", { name })),
    ...unchecked.map((name) => t("No manifest (.mf) has a digest of {name}, so it is not checked.", { name })),
    vm.tpm && t("The TPM will be new and empty. An encrypted disk will ask for its recovery key."),
    vm.cards.some((card) => !card.mac) && t("The export lacks a card's MAC address, so the card gets a new one."),
    vm.cards.some((card) => card.is_unplugged) &&
      t("An unplugged network card of the export stays unplugged, unless you choose a network for it."),
    !!vm.lacks_ahci_driver &&
      t("Windows before Vista has no AHCI (SATA) driver of its own. Install one before the export."),
    vm.has_properties && t("The appliance's OVF properties are not passed to it. Configure it on its screen."),
  ].filter((text) => text !== false);
}

function Description({ source, project }: { source: Export; project: string }) {
  const flavors = useItems<Api["Flavor"]>("/v1/flavors");
  const { vm, cd } = source;
  const disks = vm.disks.map(({ size_mib }, at) => {
    const file = source.disks[at]?.file;
    return [size_mib > 0 && mib(size_mib), file && `${file.name} (${bytes(file.size)})`].filter(Boolean).join(" · ");
  });
  const cards = vm.cards.map((card) => [card.mac, card.network].filter(Boolean).join(" · "));
  return (
    <>
      <div class="hero card row good" role="status">
        <p class="sentence">{t("{name} can be imported", { name: vm.name || source.name })}</p>
        <Loaded from={flavors}>
          {(all) => <ActionButton action={importVm(source, project, all)} look="primary" />}
        </Loaded>
      </div>
      {warnings(source).map((text) => (
        <p key={text} class="notice warn">
          {text}
        </p>
      ))}
      <Facts
        of={[
          [t("Size"), sizeOf(vm)],
          [t("Hardware"), hardwareSummary(profileOf(vm))],
          [t("Disks"), <Codes of={disks} />],
          [t("ISO image"), cd?.file.name],
          [t("Network card"), <Codes of={cards} />],
        ]}
      />
    </>
  );
}

export function ImportVm() {
  const field = projectField();
  const [project, setProject] = useState(field.initial ?? "");
  const [choice, setChoice] = useState<{ key: string; files: [File, ...File[]]; configuration?: string }>();
  const key = !!choice && `${choice.key} ${choice.configuration}`;
  const source = useLoad(key, async () => choice && readExport(choice.files, choice.configuration), "once");
  const sizes = source.data?.vm.configurations.map((id) => ({ value: id, text: id })) ?? [];
  return (
    <>
      <PageHeader title={t("Import a VM")} parent={{ title: t("VMs"), route: "vms" }} />
      <div class="toolbar">
        <Input name="project" field={field} values={{ project }} onValue={setProject} />
        {choice && sizes.length > 1 && (
          <Input
            name="configuration"
            field={selectField(t("Size of the appliance"), sizes)}
            values={{ configuration: source.data?.vm.configuration ?? "" }}
            onValue={(configuration) => setChoice({ ...choice, configuration })}
          />
        )}
      </div>
      <DropZone
        title={t("Drop an OVA here, or choose the files of an export")}
        hint={t(
          "From VMware or VirtualBox: an .ova file, or the .ovf and .mf files with their disks. Nothing is created yet.",
        )}
        isCompact={!!choice}
        multiple
        onFiles={(files) => setChoice({ key: crypto.randomUUID(), files })}
      />
      {choice && <Loaded from={source}>{(it) => it && <Description source={it} project={project} />}</Loaded>}
    </>
  );
}
