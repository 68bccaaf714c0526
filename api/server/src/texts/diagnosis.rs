//! Likely causes, and the marks on a time axis.

scp_model::catalogue! {
    likely_memory_kill(name, mib) = "{name} has reached its memory limit of {mib} MiB, and a process was killed";
    likely_memory_full(name, mib) = "{name} is at its memory limit of {mib} MiB, and its pages are slow";
    likely_connections(database, max) = "database {database} has run out of connections, at its limit of {max}";
    likely_query(database, duration, statement) = "slow pages wait for a query that takes {duration} in database {database}: {statement}";
    likely_release_fails(release, percent) = "since release {release} went live, {percent} % of the requests fail";
    likely_release_slow(release, duration, duration_before) = "since release {release} went live, requests take {duration} instead of {duration_before}";
    likely_page(page, failures, status) = "{page} has failed {failures} times in five minutes, with status {status}";
    likely_give_memory() = "Give it more memory";
    likely_examine_query() = "Have the application's developer examine the query with EXPLAIN. An index often helps";
    likely_roll_back() = "Go back to the previous release";
    period_memory_kill(name, mib) = "In this period, a process of {name} was killed at a memory limit of {mib} MiB";
    period_connections(database, max) = "In this period, database {database} ran out of connections, at a limit of {max}";

    mark_release(release) = "release {release} went live";
    mark_instance_moved(node) = "an instance moved to {node}";
    mark_failover(database, node) = "database {database} failed over to {node}";
    mark_switchover(database, node) = "database {database} switched over to {node}";
}
