<domain type="qemu" xmlns:qemu="http://libvirt.org/schemas/domain/qemu/1.0">
  <name>scp-00000000-0000-0000-0000-000000005eed</name>
  <uuid>00000000-0000-0000-0000-000000005eed</uuid>
  <genid>00000000-0000-0000-0000-00000000001d</genid>
  <title>web-1</title>
  <metadata>
    <scp:vm xmlns:scp="urn:scp:vm:1" id="00000000-0000-0000-0000-000000005eed" epoch="42" generation="3" reboots="1" power="running" definition="a604d6ee55354be4a9ed97fc3954477af6111cb69c3aa97ca41084ab4f8601aa" started_at="1700000000000"/>
  </metadata>
  <memory unit="MiB">512</memory>
  <vcpu placement="static">2</vcpu>
  <os firmware="efi">
    <type arch="x86_64" machine="q35">hvm</type>
    <firmware>
      <feature enabled="no" name="secure-boot"/>
    </firmware>
    <boot dev="hd"/>
  </os>
  <features>
    <acpi/>
    <apic/>
  </features>
  <cpu mode="maximum" check="none">
    <topology sockets="1" dies="1" cores="2" threads="1"/>
  </cpu>
  <clock offset="timezone" timezone="Europe/Madrid">
    <timer name="rtc" tickpolicy="catchup"/>
    <timer name="pit" tickpolicy="delay"/>
    <timer name="hpet" present="no"/>
  </clock>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <pm>
    <suspend-to-mem enabled="no"/>
    <suspend-to-disk enabled="no"/>
  </pm>
  <devices>
    <disk type="network" device="disk">
      <driver name="qemu" type="raw" cache="none" error_policy="stop" discard="unmap"/>
      <source protocol="nbd" name="disk">
        <host transport="unix" socket="/run/scp/volumes/0000d15c-0000-0000-0000-000000000000/guest.sock"/>
      </source>
      <target dev="vda" bus="virtio"/>
      <serial>0000d15c000000000000</serial>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="raw"/>
      <source file="/var/lib/scp/vms/x/seed.img"/>
      <target dev="vdb" bus="virtio"/>
      <readonly/>
    </disk>
    <disk type="network" device="disk">
      <driver name="qemu" type="raw" cache="none" error_policy="stop" discard="unmap"/>
      <source protocol="nbd" name="disk">
        <host transport="unix" socket="/run/scp/volumes/0000da7a-0000-0000-0000-000000000000/guest.sock"/>
      </source>
      <target dev="vdc" bus="virtio"/>
      <serial>0000da7a000000000000</serial>
    </disk>
    <controller type="pci" index="0" model="pcie-root"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="pci" model="pcie-root-port"/>
    <controller type="usb" model="qemu-xhci" ports="1">
      <address type="pci" bus="0x00" slot="0x11" function="0x0"/>
    </controller>
    <input type="tablet" bus="usb"/>
    <graphics type="vnc" sharePolicy="ignore">
      <listen type="socket"/>
    </graphics>
    <video>
      <model type="vga"/>
      <address type="pci" bus="0x00" slot="0x12" function="0x0"/>
    </video>
    <controller type="virtio-serial" index="0">
      <address type="pci" bus="0x00" slot="0x10" function="0x0"/>
    </controller>
    <channel type="unix">
      <target type="virtio" name="org.qemu.guest_agent.0"/>
    </channel>
    <interface type="ethernet">
      <mac address="02:00:00:00:00:07"/>
      <target dev="p-0a1b2c" managed="no"/>
      <model type="virtio"/>
      <mtu size="1450"/>
    </interface>
    <serial type="unix">
      <source mode="bind" path="/run/scp/x.sock"/>
      <log file="/var/lib/scp/vms/x/console &amp; &lt;log&gt;" append="on"/>
      <target type="isa-serial" port="0">
        <model name="isa-serial"/>
      </target>
    </serial>
    <memballoon model="virtio" freePageReporting="on">
      <stats period="10"/>
    </memballoon>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
    </rng>
    <panic model="isa"/>
  </devices>
  <qemu:commandline>
    <qemu:arg value="-object"/>
    <qemu:arg value="memory-backend-ram,id=odd,size=524296k"/>
    <qemu:arg value="-machine"/>
    <qemu:arg value="memory-backend=odd"/>
    <qemu:arg value="-m"/>
    <qemu:arg value="524296k"/>
  </qemu:commandline>
</domain>
