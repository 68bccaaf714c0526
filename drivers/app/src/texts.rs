//! The sentences of this crate that reach users.

scp_model::catalogue! {
    share_not_mounted() = "its share is not mounted";

    supervisor_has_ended() = "its supervisor has ended";
    process_exited(status) = "the process exited with status {status}";

    process_does_not_listen_at(port) = "the process does not listen at port {port} (the variable PORT)";

    task_interrupted() = "the command was interrupted, by a restart of its server for example, and is not run again";

    task_terminal_closed() = "the user's terminal was closed before the command ended";
}
