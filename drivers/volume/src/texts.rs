//! The sentences of this crate that reach users.

scp_model::catalogue! {
    replica_process_does_not_answer() = "the replica's process does not answer";

    volume_head_does_not_answer() = "the volume's head does not answer";
    head_does_not_answer() = "the head does not answer";
    its_head_does_not_answer() = "its head does not answer";

    writes_wait_because_disk_replica() = "writes wait because the disk of a replica is full";
    requests_wait_for_replica_or() = "requests wait for a replica or its disk";
    request_has_failed() = "a request has failed";
}
