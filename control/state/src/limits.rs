//! All limits of the state, each with its unit and reason.
//!
//! User input that exceeds a limit is rejected, because the user can fix it. A node's report is
//! truncated instead: a fact must not be lost because it is long.

/// Answers kept for retries. Clients give up after 60 s; this is 60 s at 1,600 commands a second, in
/// some 15 MiB. At higher rates the ids that clients make still keep a late retry from doubling
/// anything: creating what exists with the same contents is no change.
pub const REQUESTS_MAX: usize = 100_000;

/// Events in the watch ring. A watcher that reconnects within a minute resumes without a gap at 270
/// events a second; at some 250 bytes each the ring stays below 4 MiB.
pub const EVENTS_MAX: usize = 16_384;

/// Nodes of a city: "several thousand" is what the design must carry.
pub const NODES_MAX: usize = 10_000;

/// Join tokens that have not expired. A rollout scripts one a server, a batch at a time.
pub const JOIN_TOKENS_MAX: usize = 1_000;

/// The longest a join token is good for, in milliseconds: a week.
pub const JOIN_TOKEN_LIFETIME_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// Departments of a city.
pub const DEPARTMENTS_MAX: usize = 10_000;

/// Projects of a city.
pub const PROJECTS_MAX: usize = 100_000;

/// Users of a city.
pub const USERS_MAX: usize = 100_000;

/// Projects that one user has a role in; keeps a user well within one snapshot frame.
pub const GRANTS_MAX: usize = 1_000;

/// Logouts of one user that are on record until their sessions expire: far more than a person has in a session's 12 hours.
pub const ENDED_SESSIONS_MAX: usize = 200;

/// A logout stays on record for so many milliseconds after its session's expiry, for nodes whose clocks are behind.
pub const ENDED_SESSION_MARGIN_MS: u64 = 3600 * 1000;

/// API tokens of one user: some for each program.
pub const API_TOKENS_OF_USER_MAX: usize = 200;

/// API tokens of a city; some 30 MiB.
pub const API_TOKENS_MAX: usize = 100_000;

/// The last use of an API token is written down when that on record is so many milliseconds old: a change of the city's state
/// an hour, however often it is used.
pub const API_TOKEN_USE_EVERY_MS: u64 = 3600 * 1000;

/// Directory entries of one kind, other than [relations](RELATIONS_MAX). With their blobs, some 50 MiB at most.
pub const ENTRIES_MAX: usize = 1_000;

/// Memberships in the directory's groups, and assignments of its roles, each. Issuing a token scans the assignments.
pub const RELATIONS_MAX: usize = 10_000;

/// Bytes of a directory entry's id or name: Keystone's limit for a region's id.
pub const ENTRY_ID_BYTES_MAX: usize = 255;

/// Bytes of an encoded directory entry, without its blob.
pub const ENTRY_BYTES_MAX: usize = 2 << 10;

/// Bytes of the blob of a policy or credential: enough for a certificate chain with its key.
pub const BLOB_BYTES_MAX: usize = 16 << 10;

/// Flavors of a city; people choose from a list.
pub const FLAVORS_MAX: usize = 1_000;

/// Flavors that `InitCity` brings.
pub const INIT_FLAVORS_MAX: usize = 32;

/// Images of a city, beside each project's quota.
pub const IMAGES_MAX: usize = 100_000;

/// Labels of one thing; with their longest names and values some 6 KiB.
pub const LABELS_MAX: usize = 32;

/// Past holdings that are kept for `scpctl where`: some 4 MiB. A city of a few servers moves so much in years.
pub const PAST_HOLDINGS_MAX: usize = 20_000;

/// Outside copies from which on the oldest erased one, or else the oldest export, is forgotten: some 4 MiB.
pub const OUTSIDE_COPIES_MAX: usize = 20_000;

/// Keypairs of a city, beside each project's quota.
pub const KEYPAIRS_MAX: usize = 1_000_000;

/// VMs of a city, beside each project's quota: twice what the placement budget is measured with.
pub const VMS_MAX: usize = 4_000_000;

/// Resources of all kinds of a city, beside each project's quota.
pub const RESOURCES_MAX: usize = 8_000_000;

/// Observers in one piece of evidence; 3 to 5 are asked.
pub const OBSERVERS_MAX: usize = 64;

/// Bytes of the authority's certificate and of its sealed key, each.
pub const CA_BYTES_MAX: usize = 64 << 10;

/// Bytes of a password hash in PHC format; Argon2id's has about 100.
pub const PASSWORD_HASH_BYTES_MAX: usize = 512;

/// Bytes of one `authorized_keys` line: OpenSSH's own limit.
pub const SSH_KEY_BYTES_MAX: usize = 8 << 10;

/// Bytes of a release, `MAJOR.MINOR.PATCH` and a suffix.
pub const SOFTWARE_BYTES_MAX: usize = 64;

/// Bytes of an address to which warnings are sent; links of chat services have some 200.
pub const ALERT_ADDRESS_BYTES_MAX: usize = 1024;

/// Bytes of a path on a server.
pub const PATH_BYTES_MAX: usize = 1024;

/// Warnings that were told to an address and have not ended. With more, nobody reads them one by one.
pub const TOLD_MAX: usize = 100;

/// Bytes of a message that a node reports (clipped), or of its reason to run no VMs.
pub const MESSAGE_BYTES_MAX: usize = 512;

/// Orphans listed for a node (the first ones): enough for a person to see what happened.
pub const ORPHANS_MAX: usize = 256;

/// Bytes of an orphan's name (clipped).
pub const ORPHAN_NAME_BYTES_MAX: usize = 128;

/// Disks that are added to one node for volumes: more than any server has bays for.
pub const DISKS_OF_NODE_MAX: usize = 64;

/// Bytes of what a disk is called (clipped): maker, model and serial number take some 60.
pub const DISK_NAME_BYTES_MAX: usize = 128;

/// The largest server that is believed: four times the largest sold.
pub const CAPACITY_MAX: scp_model::Resources =
    scp_model::Resources { vcpus: 8192, memory_mib: 256 << 20, disk_mib: 16 << 30 };

/// Payload bytes of one snapshot frame: a chunk passes any lane without holding it up.
pub const SNAPSHOT_FRAME_BYTES_MAX: usize = 1 << 20;

/// Addresses of one node's network interfaces that the state stores.
pub const INTERFACES_MAX: usize = 64;

/// Entries in one project's trash; beyond it the oldest is purged. Bounds the state of a script that creates and deletes.
pub const TRASH_OF_PROJECT_MAX: usize = 500;

/// Of what a release is made of, encoded. With [`RELEASES_MAX`] an application's status fits a snapshot's frame.
pub const TEMPLATE_BYTES_MAX: usize = 48 << 10;
/// The releases of an application that are kept for a rollback.
pub const RELEASES_KEPT: usize = 10;
/// With older ones whose instances still drain.
pub const RELEASES_MAX: usize = 14;
/// Of a task or a cron job. Anything longer belongs in a script of the package.
pub const COMMAND_BYTES_MAX: usize = 2 << 10;
pub const CRON_JOBS_MAX: usize = 20;
/// Tasks of one application that wait or run. They count against no quota.
pub const TASKS_ACTIVE_MAX: usize = 8;
/// Tasks of one application that are listed after their end.
pub const TASKS_KEPT: usize = 30;
/// Of a package, a build's result or a runtime, compressed.
pub const ARCHIVE_BYTES_MAX: u64 = 4 << 30;
/// The same from level 4 on, where one archive can hold the images of several services.
pub const BUNDLE_BYTES_MAX: u64 = 16 << 30;
/// Archives of one project that nothing uses: they count against no quota.
pub const ARCHIVES_UNUSED_MAX: usize = 100;

/// A key of 32 bytes with its tag, and a nonce or a public key, has at most 92.
pub const WRAPPED_KEY_BYTES_MAX: usize = 128;
/// Earlier secrets in a dealing, which is one row of a snapshot. Only a dealing under which a project got its key adds one.
pub const FORMER_SECRETS_MAX: usize = 5_000;

/// [`TEMPLATE_BYTES_MAX`] with sealed secrets, which are a third longer.
pub const SEALED_TEMPLATE_BYTES_MAX: usize = 64 << 10;

/// Ids of deleted objects, some 8 MiB. Beyond it the older half is forgotten; servers have long removed what was stored under them.
pub const RETIRED_IDS_MAX: usize = 1 << 18;

/// Replaced CAs whose signatures can still be verified.
pub const FORMER_AUTHORITIES_MAX: usize = 64;
/// Size of each part of a new CA. The city's record with all former ones fits a snapshot's frame.
pub const NEW_CA_BYTES_MAX: usize = 4 << 10;

/// Running operations of one project. Most of them wait, because a node copies only a few disks at a time.
pub const OPERATIONS_OF_PROJECT_MAX: usize = 64;
/// Records of ended operations. The oldest one is forgotten.
pub const OPERATIONS_ENDED_MAX: usize = 1_000;
/// The error of a failed operation, with its reason and remedy.
pub const OPERATION_ERROR_BYTES_MAX: usize = 8 << 10;
/// The request of an operation. Sealed, and with the rest of its record, it fits a command and a frame of a snapshot.
pub const OPERATION_PARAMETERS_BYTES_MAX: usize = 560 << 10;
/// The notes and the result of an operation. An imported project can differ in some hundred points.
pub const OPERATION_REPORT_BYTES_MAX: usize = 64 << 10;
