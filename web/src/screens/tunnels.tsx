// The tunnels between the servers: their encryption, and each server's network driver.
import { may } from "../api/access";
import { call } from "../api/client";
import { useGet } from "../api/hooks";
import type { Api } from "../api/types";
import { action, destructive } from "../forms/model";
import { t } from "../i18n";
import { ActionButton } from "../ui/Actions";

const useTunnels = () => useGet<Api["Tunnels"]>("/v1/tunnels").data;

const switching = (encrypted: boolean) => ({
  title: t("Traffic between servers"),
  command: () => ["network", "encryption", encrypted ? "on" : "off"],
  requests: () => call("PUT", "/v1/tunnels", { encrypted } satisfies Api["TunnelsChange"]),
});

function switchOf({ encryption, nodes }: Api["Tunnels"]) {
  if (!may.administer()) return false;
  if (encryption !== "off") return destructive(t("Stop encrypting"), () => switching(false));
  return nodes.some((it) => it.wireguard_key) && action(t("Encrypt"), () => switching(true));
}

export function TunnelEncryption() {
  const tunnels = useTunnels();
  if (!tunnels) return null;
  const text = {
    off: t("The traffic of VMs between servers is not encrypted."),
    switching: t("Some servers have not confirmed the encryption of their traffic yet."),
    on: t("The traffic of VMs between servers is encrypted with WireGuard."),
  };
  return (
    <div class="notice idle row">
      {text[tunnels.encryption]}
      <ActionButton action={switchOf(tunnels)} />
    </div>
  );
}

const DRIVERS = { kernel: "VXLAN", ovs: "Open vSwitch", ovs_userspace: "Open vSwitch (netdev)" };

export function NetworkDriver({ node }: { node: string }) {
  const it = useTunnels()?.nodes.find((each) => each.node.id === node);
  const parts = [
    it?.driver ? DRIVERS[it.driver] : t("None"),
    it?.wireguard_key && it.blocks_clear_text && "WireGuard",
    it?.mirror && t("Mirror port {name}", { name: it.mirror }),
    it?.sflow && `sFlow ${it.sflow}`,
  ];
  return <>{parts.filter(Boolean).join(" · ")}</>;
}
