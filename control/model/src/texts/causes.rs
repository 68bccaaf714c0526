//! Causes that agents, supervisors and the scheduler report, and that the state stores in events, releases and tasks.

crate::catalogue! {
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

    server_lost(node) = "its server {node} was lost";
    took_more_than_minutes(minutes) = "it took more than {minutes} minutes";

    process_exited(status) = "the process exited with status {status}";
    process_does_not_listen_at(port) = "the process does not listen at port {port} (the variable PORT)";
    task_exited(status) = "the command exited with status {status}";
    build_exited(status) = "the build exited with status {status}";
    task_interrupted() = "the command was interrupted, by a restart of its server for example, and is not run again";
    task_terminal_closed() = "the user's terminal was closed before the command ended";

    the_process_ended(how) = "the process {how}";
    the_command_ended(how) = "the command {how}";
    the_build_ended(how) = "the build {how}";
    it_ended(how) = "it {how}";
    ended_by_signal(signal) = "was killed by signal {signal}";
    ended_without_command() = "exited with status 127: a command was not found";
    ended_without_memory(mib) = "ran out of memory ({mib} MiB); give it more";

    process_silent(seconds) = "the process has not responded for {seconds} s";
    process_silent_to_check(seconds) = "the process has not responded for {seconds} s to its health check";
    process_silent_to_first_page(seconds) = "the process has not responded for {seconds} s to a request for its first page; if that page is only slow, push with --health-check PATH";
    process_only_accepts() = "the process accepts connections, but does not respond";
    process_listens_elsewhere(port) = "but at port {port}; make it listen on 0.0.0.0:$PORT";
    service_does_not_listen_at(port) = "the process does not listen at 0.0.0.0:{port}";
    service_is_silent() = "it does not respond";
    image_check_silent(seconds) = "the image's HEALTHCHECK has not succeeded for {seconds} s";
    image_check_failed() = "the image's HEALTHCHECK failed";
    application_not_loaded() = "the server runs, but could not load the application";
    get_returned_empty_page(path) = "GET {path} returned an empty page, as code for an older PHP often does";
    times_in_a_row(count) = "{count} times in a row";
    not_healthy_within(seconds) = "it was not healthy within {seconds} s";
}
