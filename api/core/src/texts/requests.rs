//! What can be wrong with any request.

scp_model::catalogue! {
    you_may_not_do_this(why) = "you may not do this: {why}";
    ask_administrator_for(needs) = "Ask an administrator for {needs}";
    one_way_or_another(first, rest) = "{first}, or {rest}";
    similar_name_exists(name) = "a similar name exists: {name}";
    needs(needs) = "this needs {needs}";
    role_in_project(role, project) = "the role {role} in project {project}";
    city_role(role) = "the city role {role}";

    looks_like_id_choose_name() = "looks like an id; choose a name that does not";
    name_suggested(name) = "Use a name such as {name}";
    must_be_between(min, max) = "must be between {min} and {max}";

    city_did_not_answer_in_time() = "the city did not answer in time";

    choose_smaller_size_or_purge() = "Choose a smaller size, or purge entries; those of other projects need an administrator";
    purge_what_no_longer_needed() = "Purge what is no longer needed";
    vm_had_name_still_being(name) = "the VM {name} that had this name is still being deleted";
    stop_first(stop) = "Stop it first: {stop}";
    vm_boots_from_goes_with() = "The VM boots from it, and it goes with the VM";
    unmount_in_guest_then() = "Unmount it in the guest, then";
    delete_or_detach_first(users) = "Delete or detach these first: {users}";
    disconnect_from_router_first() = "Disconnect it from its router first";
    unbind_first() = "Unbind it first";
    delete_volumes_or_files_or_ask(project, command) = "Delete volumes, or files such as images and old packages (scpctl project files {project}), or ask an administrator for a larger quota: {command}";
    purge_trash_or_ask_for_quota(project, command) = "Deleted objects keep their packages and images. Purge them (scpctl trash list --project {project}; scpctl trash purge NAME), or ask an administrator for a larger quota: {command}";
    ask_for_space_or_delete_files() = "Ask an administrator for more space, or delete some of the project's files";

    root_on_server() = "root on a server";
    no_quorum_cannot_check_access() = "this server has no quorum, so it cannot check that your access is still valid";
    use_another_server_or_stale() = "Use another server. If none has a quorum, only root on a server can do this, at a terminal and with --stale";

    request_has_no_dry_run(request) = "the outcome of {request} cannot be known without executing it";
    send_request_itself() = "Send the request itself";
    change_would_ask_for_approval() = "Making the change opens a request for approval. Repeat the change once that is approved";

    wait_s(seconds) = "Wait {seconds} s";

    take_new_snapshot() = "Take a new snapshot";
    snapshot_was_interrupted() = "the snapshot was interrupted, and the disks may have changed since it was requested";
    push_from_your_computer() = "Push it from your computer";
}
