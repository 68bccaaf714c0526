//! The routes of VMs, flavors and keypairs.

routes! {
    tag: "vms";

    /// The serial console, as a bidirectional binary WebSocket.
    open(vm: &str = ID_OR_NAME): get "/v1/vms/{vm}/console", query: OneQuery => 101 ("a WebSocket");

    /// The screen, keyboard and pointer: a WebSocket that carries VNC (RFB 3.8, no further authentication), as noVNC expects it.
    screen(vm: &str = ID_OR_NAME): get "/v1/vms/{vm}/screen", query: OneQuery => 101 ("a WebSocket");

    /// A TCP connection to a port of a VM, as a bidirectional binary WebSocket. No security group has to admit
    /// it.
    connect_vm(vm: &str = ID_OR_NAME): get "/v1/vms/{vm}/connect", query: ConnectQuery => 101 ("a WebSocket");

    /// The end of what the guest wrote to its console. It survives the guest's crash.
    log_vm(vm: &str = ID_OR_NAME): get "/v1/vms/{vm}/console-log", query: ConsoleLogQuery
        => 200: Vec<u8> as "application/octet-stream", fn console_log(&query);

    /// Move a running VM to another node. The VM's `migration` shows the progress.
    migrate_vm(vm: &str = ID_OR_NAME): post "/v1/vms/{vm}/migration", query: OneQuery, body: VmMigrate
        => 200: Vm, fn migrate_vm(project, &body);

    /// Cancel a VM's live migration. Refused once the destination has taken over.
    cancel_migration(vm: &str = ID_OR_NAME): delete "/v1/vms/{vm}/migration", query: OneQuery
        => 200: Vm, fn cancel_migration(project);

    /// Check that the guest runs, and send a request to each of its volumes.
    probe_vm(vm: &str = ID_OR_NAME): get "/v1/vms/{vm}/probe", query: OneQuery => 200: ProbeResult;

    /// The VMs that the caller may see.
    list_vms(): get "/v1/vms", query: ListQuery => 200: List<Vm>, fn list_vms(query);

    /// One VM.
    show_vm(vm: &str = ID_OR_NAME): get "/v1/vms/{vm}", query: OneQuery => 200: Vm, fn get_vm(project);

    /// Create a VM. It is placed and started automatically; watch its phase.
    create_vm(): post "/v1/vms", query: CreateQuery, body: VmCreate => 201: Vm, fn create_vm(&body with id);

    /// Change a VM's name, size, hardware or labels. A running guest gets its new size at its next start.
    change(vm: &str = ID_OR_NAME): patch "/v1/vms/{vm}", query: OneQuery, body: VmChange
        => 200: Vm, fn change_vm(project, &body);

    /// Start a VM.
    start(vm: &str = ID_OR_NAME): post "/v1/vms/{vm}/start", query: OneQuery => 200: Vm, fn start_vm(project);

    /// Shut a VM down through ACPI and its guest agent, and power it off after its `shutdown_timeout_s`.
    stop(vm: &str = ID_OR_NAME): post "/v1/vms/{vm}/stop", query: OneQuery => 200: Vm, fn stop_vm(project);

    /// Reboot a VM in place.
    reboot(vm: &str = ID_OR_NAME): post "/v1/vms/{vm}/reboot", query: OneQuery
        => 200: Vm, fn reboot_vm(project);

    /// Start a VM's deletion. It is complete when the VM is no longer found. The VM is then in the trash, unless
    /// its disk is ephemeral.
    delete_vm(vm: &str = ID_OR_NAME): delete "/v1/vms/{vm}", query: DeleteQuery => 204, fn delete_vm(project);

    /// Why a VM is on its node, or unplaced: one line per node.
    explain(vm: &str = ID_OR_NAME): get "/v1/vms/{vm}/explain", query: OneQuery
        => 200: Explanation, fn explain_vm(project);

    /// A VM's resource usage, from its hypervisor.
    stats(vm: &str = ID_OR_NAME): get "/v1/vms/{vm}/stats", query: OneQuery
        => 200: VmStats, fn vm_stats(project);

    /// Pause, power off, hard reboot, lock, rebuild or resize a VM. The action is done when `observed_generation`
    /// has reached `generation`.
    control_vm(vm: &str = ID_OR_NAME): post "/v1/vms/{vm}/actions", query: OneQuery, body: VmAction
        => 200: Vm, fn control_vm(project, &body);

    /// Read an OVF descriptor, and check it against its manifest. Nothing is created.
    read_descriptor(): post "/v1/vm-imports/descriptor", body: OvfRead => 200: OvfContents;

    /// Create a VM with a volume for each of its disks, from uploaded images.
    import_vm(): post "/v1/vm-imports", body: VmImport
        => 201: VmImported
        | 200: VmImported ("a dry run found no obstacle")
        | 202: Operation ("with the header Prefer: respond-async");

    /// The snapshots of a VM, the oldest first.
    list_vm_snapshots(vm: &str = ID_OR_NAME): get "/v1/vms/{vm}/snapshots", query: OneQuery
        => 200: List<VmSnapshot>, fn list_vm_snapshots(project);

    /// Take all disks of a VM at one instant, or from a set of backups. The guest keeps running.
    create_vm_snapshot(vm: &str = ID_OR_NAME):
        post "/v1/vms/{vm}/snapshots", query: OneQuery, body: VmSnapshotCreate
        => 201: VmSnapshot | 202: Operation ("with `Prefer: respond-async`, while it is copied");

    /// Delete a snapshot with all of its images.
    delete_vm_snapshot(vm: &str = ID_OR_NAME, snapshot: &str = "name"):
        delete "/v1/vms/{vm}/snapshots/{snapshot}", query: OneQuery
        => 204;

    /// Revert all volumes of a snapshot, or none. The VM must be stopped. Their present contents become a snapshot that expires.
    revert_vm(vm: &str = ID_OR_NAME): post "/v1/vms/{vm}/revert", query: OneQuery, body: VmRevert
        => 200: VmSnapshot, fn revert_vm(project, &body);
}

routes! {
    tag: "flavors";

    /// The available flavors.
    list_flavors(): get "/v1/flavors", query: ListQuery => 200: List<Flavor>, fn list_flavors(query);

    /// One flavor.
    show_flavor(flavor: &str = ID_OR_NAME): get "/v1/flavors/{flavor}" => 200: Flavor, fn get_flavor();

    /// Create a flavor.
    create_flavor(): post "/v1/flavors", body: FlavorCreate => 201: Flavor, fn create_flavor(&body with id);

    /// Delete a flavor. VMs keep the size that they were created with.
    delete_flavor(flavor: &str = ID_OR_NAME): delete "/v1/flavors/{flavor}" => 204, fn delete_flavor();

    /// Set or remove labels of a flavor.
    label_flavor(flavor: &str = ID_OR_NAME): patch "/v1/flavors/{flavor}", body: LabelsChange => 200: Flavor;
}

routes! {
    tag: "keypairs";

    /// The keypairs that the caller may see.
    list_keypairs(): get "/v1/keypairs", query: ListQuery => 200: List<Keypair>, fn list_keypairs(query);

    /// One keypair.
    show_keypair(keypair: &str = ID_OR_NAME): get "/v1/keypairs/{keypair}", query: OneQuery
        => 200: Keypair, fn get_keypair(project);

    /// Create a keypair from its public key.
    create_keypair(): post "/v1/keypairs", body: KeypairCreate
        => 201: Keypair, fn create_keypair(&body with id);

    /// Delete a keypair. VMs keep the keys that they were made with.
    delete_keypair(keypair: &str = ID_OR_NAME): delete "/v1/keypairs/{keypair}", query: OneQuery
        => 204, fn delete_keypair(project);

    /// Set or remove labels of a keypair.
    label_keypair(keypair: &str = ID_OR_NAME):
        patch "/v1/keypairs/{keypair}", query: OneQuery, body: LabelsChange
        => 200: Keypair;
}
