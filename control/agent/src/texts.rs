//! The sentences of this crate that reach users.

scp_model::catalogue! {
    vm_waits_for_log() = "waits until the node has caught up with the Raft log";
    vm_waits_for_removals() = "waits until the node removed what it no longer owns";
    vm_waits_for_server() = "waits until the node is declared up";

    vm_exited() = "exited unexpectedly";
    vm_is_not_restarted() = "its restart policy does not restart it";
    vm_is_restarted() = "it is restarted with backoff";
    vm_paused_by_hypervisor() = "paused by its hypervisor, as on a disk error; it is resumed with backoff";
    vm_rebooted_by_force() = "it did not shut down, and was rebooted by force";
    vm_waits_for_earlier_instance() = "waits until its earlier instance here is removed";
    vm_waits_for_image(name) = "waits for image {name}";
    vm_waits_for_kvm_test() = "waits until its server has tested KVM";

    vm_waits_for_volume(name) = "waits for volume {name}";
    vm_waits_for_volume_data(name) = "waits for volume {name}, whose data is being written";
}
