//! The sentences of this crate that reach users.

scp_model::catalogue! {
    rollback_meets_kept_data() = "it would start earlier code on the data that the cancelled update has changed";
    update_could_not_return(database) = "the update has not begun, because database {database} could not be restored if it failed";
    does_not_serve_share(value) = "{value} does not serve its share";
    no_node_could_take_instance(label, placement_minutes_max, causes) = "no node could take its instance {label} for {placement_minutes_max} minutes: {causes}";

    has_no_release_works(name) = "{name} has no release that works";
    see_scpctl_app_releases_scpctl(name) = "See `scpctl app releases {name}` and `scpctl app logs {name}`";
    see_command(command) = "See `{command}`";
    release_cannot_start(number, name, detail) = "Release {number} of {name} cannot start: {detail}";
    starts_when_data_restored_see() = "It starts when its data is restored. See `scpctl operation list`";
    no_node_feasible_for_another() = "No node is feasible for another one";
    last_instance_did_not_start() = "The last instance did not start";
    was_lost_with_servers_had(name) = "{name} was lost with the servers that had it";
    made_when_vm_has_node(name, vm) = "{name} is made when VM {vm} has a node";
    on_members_working(name, places, working, wanted) = "{name} is on {places}: {working} of {wanted} members working";
    which_name_why(name, why) = "{name} (which {why})";
    no_node() = "no node";
    member_restarts_by_itself_when(name) = "A member restarts by itself when the cause is gone. See `scpctl db show {name}`";
    no_further_node_feasible() = "No further node is feasible";
    further_nodes_feasible() = "Further nodes that are feasible";
    member_on_failing(value, cause) = "The member on {value} is failing: {cause}";
    or_evacuate_now(command) = "Or evacuate now: `{command}`";
    or_end_maintenance(command) = "Or end the maintenance: `{command}`";
    being_deleted_for(name, for_long) = "{name} is being deleted (for {for_long})";
    placed_on_which_down(name, on, hold) = "{name} is placed on {on}, which is down; its {hold}";
    placed_on_for(name, on, since, state) = "{name} is placed on {on} (for {since}) and is {state}";
    placed_on_which_down_no(name, on) = "{name} is placed on {on}, which is down, and no other node is feasible";
    placed_on_which_down_other(name, on, feasible) = "{name} is placed on {on}, which is down; {feasible} other nodes are feasible";
    has_waited_for_confirm_removal(name, for_long, node) = "{name} has waited {for_long} for {node} to confirm its removal";
    waits_for_restore_disks(name) = "{name} waits for the restore of its disks";
    has_waited_for_remove_outdated(name, for_long, node) = "{name} has waited {for_long} for {node} to remove an outdated replica of its volume";
    has_waited_for_volume(name, for_long, value, why) = "{name} has waited {for_long} for its volume {value}: {why}";
    cannot_start_volume_was_lost(name, lost) = "{name} cannot start: its volume {lost} was lost with the servers that had it";
    all_in_sync_replicas_down() = "all in-sync replicas are down";
    has_waited_for_node_none(name, for_long, nodes) = "{name} has waited {for_long} for a node: none of {nodes} is feasible";
    about_be_placed_nodes_feasible(name, feasible, nodes) = "{name} is about to be placed: {feasible} of {nodes} nodes are feasible";
    not_in_sync_replica() = "is not in sync";

    all_in_sync_replicas_volume(value) = "all in-sync replicas of its volume {value} are down";
    same_anti_affinity_group_does(value) = "{value} of the same anti-affinity group does not run";

    end_drain(name, command) = "End the drain of {name}: `{command}`";
    free_on_least_suffices(missing, node, detail) = "Free {missing} on {node}; the least that suffices: {detail}";
    bring_back_start_server_then(name) = "Bring {name} back: start the server, then see `scpctl node show {name}`";
    add_disk_with_room_for(needs, name) = "Add a disk with room for {needs} MiB to {name}. Those that it has and does not use: `scpctl storage add {name}`";
    deleted_objects_hold_space() = "Deleted objects in the trash hold the space. See `scpctl trash list -A`, then `scpctl trash purge NAME`";
    see_build_scpctl_app_runtime(root) = "See the build of {root}: `scpctl app runtime list`";
    install_on_then_see_scpctl(engine, name) = "Install {engine} on {name}, then see `scpctl node show {name}`";
    mib_disk_give(disk_mib) = "{disk_mib} MiB of disk to give";
    mib_memory_give(memory_mib) = "{memory_mib} MiB of memory to give";
    vcpus_mib_memory_mib_disk(vcpus, memory_mib, disk_mib) = "{vcpus} vCPUs, {memory_mib} MiB of memory and {disk_mib} MiB of disk to give";
    no_node_large_has_vcpus(name, vcpus, memory, disk) = "No node is that large: {name} has {vcpus} vCPUs, {memory} MiB of memory and {disk} MiB of disk in all";
    add_node(rest) = "Add a node {rest}";
    with_scpctl_token_create_here(size) = "with {size}: `scpctl token create` here, `scpctl join ADDRESS TOKEN` there";
}
