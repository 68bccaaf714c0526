//! The sentences of this crate that reach users.

scp_model::catalogue! {
    engine_still_recovering() = "its engine is still recovering";

    disk_write_failed_error(error) = "a write to its disk has failed: {error}";

    primary_does_not_answer() = "the primary does not answer";
    waits_for_primary_to_answer() = "it waits for the primary to answer";

    data_missing_cannot_be_primary() = "its data is missing or incomplete, so it cannot be the primary";

    disk_completed_no_request() = "its disk has completed no request for a minute";

    commits_wait_because_no_synchronous() = "commits wait, because no synchronous replica is connected";
    test_write_failed() = "a test write failed";
    test_write_did_not_commit(seconds) = "a test write did not commit within {seconds} s";

    proxy_does_not_answer() = "the proxy does not answer";
}
