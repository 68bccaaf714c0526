//! All limits of the state, each with its unit and reason.
//!
//! User input that exceeds a limit is rejected, because the user can fix it. A node's report is
//! truncated instead: a fact must not be lost because it is long.

/// Number of responses retained for retries. Clients give up after 60 s; this covers 60 s at 1,600 commands a
/// second, in some 15 MiB. At higher rates, client-generated ids still keep a late retry from duplicating
/// anything: creating an object that exists with the same contents changes nothing.
pub const REQUESTS_MAX: usize = 100_000;

/// Capacity of the event ring buffer from which watchers read. At 270 events a second, a watcher that
/// reconnects within a minute misses none. At some 250 bytes per event, the buffer stays below 4 MiB.
pub const EVENTS_MAX: usize = 16_384;

/// Maximum number of nodes in a city. The design must support "several thousand".
pub const NODES_MAX: usize = 10_000;

/// Maximum number of unexpired join tokens. A scripted rollout creates one per server, a batch at a time.
pub const JOIN_TOKENS_MAX: usize = 1_000;

/// Maximum lifetime of a join token, in milliseconds: a week.
pub const JOIN_TOKEN_LIFETIME_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// Maximum number of departments in a city.
pub const DEPARTMENTS_MAX: usize = 10_000;

/// Maximum number of projects in a city.
pub const PROJECTS_MAX: usize = 100_000;

/// Maximum number of users in a city.
pub const USERS_MAX: usize = 100_000;

/// Maximum number of projects in which one user has a role; keeps a user well within one snapshot frame.
pub const GRANTS_MAX: usize = 1_000;

/// Maximum number of logged-out sessions that are recorded for one user until they expire. It is far more
/// than a person logs out within a session's lifetime of 12 hours.
pub const ENDED_SESSIONS_MAX: usize = 200;

/// A logout stays on record for this many milliseconds after its session's expiry, for nodes whose clocks are
/// behind.
pub const ENDED_SESSION_MARGIN_MS: u64 = 3600 * 1000;

/// Maximum number of API tokens of one user: a few for each client.
pub const API_TOKENS_OF_USER_MAX: usize = 200;

/// Maximum number of API tokens in a city; some 30 MiB.
pub const API_TOKENS_MAX: usize = 100_000;

/// The last use of an API token is recorded when the recorded one is this many milliseconds old. That costs
/// one state change an hour, however often the token is used.
pub const API_TOKEN_USE_EVERY_MS: u64 = 3600 * 1000;

/// Maximum number of Keystone directory entries of one kind, other than
/// [memberships and role assignments](RELATIONS_MAX). With their blobs, they take some 50 MiB at most.
pub const ENTRIES_MAX: usize = 1_000;

/// Maximum number of memberships in the directory's groups, and of assignments of its roles. Issuing a token
/// scans the assignments.
pub const RELATIONS_MAX: usize = 10_000;

/// Bytes of a directory entry's id or name: Keystone's limit for a region's id.
pub const ENTRY_ID_BYTES_MAX: usize = 255;

/// Bytes of an encoded directory entry, without its blob.
pub const ENTRY_BYTES_MAX: usize = 2 << 10;

/// Bytes of the blob of a policy or credential: enough for a certificate chain with its key.
pub const BLOB_BYTES_MAX: usize = 16 << 10;

/// Maximum number of flavors in a city; people choose from a list.
pub const FLAVORS_MAX: usize = 1_000;

/// Maximum number of flavors in `InitCity`.
pub const INIT_FLAVORS_MAX: usize = 32;

/// Maximum number of images in a city, in addition to each project's quota.
pub const IMAGES_MAX: usize = 100_000;

/// Maximum number of labels on one object; with the longest names and values, some 6 KiB.
pub const LABELS_MAX: usize = 32;

/// Number of past holdings that are retained for `scpctl where`: some 4 MiB. A city of a few servers takes
/// years to move that much.
pub const PAST_HOLDINGS_MAX: usize = 20_000;

/// Maximum number of outside copies, some 4 MiB. Beyond it, the oldest erased copy, or else the oldest
/// export, is forgotten.
pub const OUTSIDE_COPIES_MAX: usize = 20_000;

/// Maximum number of keypairs in a city, in addition to each project's quota.
pub const KEYPAIRS_MAX: usize = 1_000_000;

/// Maximum number of VMs in a city, in addition to each project's quota: twice the number with which
/// placement performance is measured.
pub const VMS_MAX: usize = 4_000_000;

/// Maximum number of resources of all kinds in a city, in addition to each project's quota.
pub const RESOURCES_MAX: usize = 8_000_000;

/// Maximum number of observing nodes in the evidence that a node is down. Normally 3 to 5 are queried.
pub const OBSERVERS_MAX: usize = 64;

/// Maximum size of the CA's certificate, and of its sealed key.
pub const CA_BYTES_MAX: usize = 64 << 10;

/// Bytes of a password hash in PHC format; Argon2id's has about 100.
pub const PASSWORD_HASH_BYTES_MAX: usize = 512;

/// Bytes of one `authorized_keys` line: OpenSSH's own limit.
pub const SSH_KEY_BYTES_MAX: usize = 8 << 10;

/// Maximum length of a node's software version: `MAJOR.MINOR.PATCH` and a suffix.
pub const SOFTWARE_BYTES_MAX: usize = 64;

/// Maximum length of an address to which warnings are sent; links of chat services have some 200 bytes.
pub const ALERT_ADDRESS_BYTES_MAX: usize = 1024;

/// Maximum number of a project's alert addresses. A larger team has a mailing list.
pub const PROJECT_ALERTS_MAX: u64 = 10;

/// Bytes of a path on a server.
pub const PATH_BYTES_MAX: usize = 1024;

/// Maximum number of unresolved warnings that were sent to one alert address. More would not be read
/// individually.
pub const TOLD_MAX: usize = 100;

/// Maximum length of a message that a node reports (clipped), or of its reason to run no VMs.
pub const MESSAGE_BYTES_MAX: usize = 512;

/// Maximum size of the codes in one report of a node, and of those of one application (clipped). Enough for dozens of different
/// sentences.
pub const CODES_BYTES_MAX: usize = 8 << 10;

/// Maximum size of the codes of one cause (clipped): a sentence and one phrase of [`MESSAGE_BYTES_MAX`], each with its parameters.
pub const CAUSE_CODES_BYTES_MAX: usize = 2 << 10;

/// Maximum number of orphans (VMs that the state does not know) listed for a node. The first ones are kept,
/// which is enough for a person to see what happened.
pub const ORPHANS_MAX: usize = 256;

/// Maximum length of an orphaned VM's name. A longer name is truncated.
pub const ORPHAN_NAME_BYTES_MAX: usize = 128;

/// Maximum number of disks added to one node for volumes: more than any server has bays for.
pub const DISKS_OF_NODE_MAX: usize = 64;

/// Maximum length of a disk's name (clipped). Maker, model and serial number take some 60 bytes.
pub const DISK_NAME_BYTES_MAX: usize = 128;

/// The largest plausible server: four times the largest that is sold.
pub const CAPACITY_MAX: scp_model::Resources =
    scp_model::Resources { vcpus: 8192, memory_mib: 256 << 20, disk_mib: 16 << 30 };

/// Maximum payload of one frame of a state snapshot, so that sending a frame blocks no network channel for long.
pub const SNAPSHOT_FRAME_BYTES_MAX: usize = 1 << 20;

/// Addresses of one node's network interfaces that the state stores.
pub const INTERFACES_MAX: usize = 64;

/// With this many entries in its trash, a project gets no new VM, volume, database or application. This keeps a script that
/// creates and deletes in a loop from growing the state without bound.
pub const TRASH_OF_PROJECT_MAX: usize = 500;

/// Maximum size of an application's encoded release template, so that a status with [`RELEASES_MAX`] releases
/// fits in one frame of a state snapshot.
pub const TEMPLATE_BYTES_MAX: usize = 48 << 10;
/// The releases of an application that are kept for a rollback.
pub const RELEASES_KEPT: usize = 10;
/// Maximum number of releases, including older ones whose instances are still draining.
pub const RELEASES_MAX: usize = 14;
/// Maximum length of the command of a task or a cron job. Anything longer belongs in a script of the package.
pub const COMMAND_BYTES_MAX: usize = 2 << 10;
pub const CRON_JOBS_MAX: usize = 20;
/// Maximum number of waiting or running tasks of one application. They count against no quota.
pub const TASKS_ACTIVE_MAX: usize = 8;
/// Tasks of one application that are listed after their end.
pub const TASKS_KEPT: usize = 30;
/// Maximum compressed size of a package, a build's result or a runtime.
pub const ARCHIVE_BYTES_MAX: u64 = 4 << 30;
/// The archive size limit from level 4 on, where one archive can hold the images of several services.
pub const BUNDLE_BYTES_MAX: u64 = 16 << 30;
/// Maximum number of unused archives in one project. Only their size counts against a quota.
pub const ARCHIVES_UNUSED_MAX: usize = 100;

/// Maximum size of a wrapped key. A key of 32 bytes with its tag, and a nonce or a public key, has at
/// most 92.
pub const WRAPPED_KEY_BYTES_MAX: usize = 128;
/// Maximum number of the city's earlier secrets that are stored with the current one (in a `Dealing`), all of which
/// must fit in one row of a snapshot. An earlier secret is retained only if a project got its key under it.
pub const FORMER_SECRETS_MAX: usize = 5_000;

/// The equivalent of [`TEMPLATE_BYTES_MAX`] for a template whose secrets are sealed (encrypted), which makes them a third longer.
pub const SEALED_TEMPLATE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of ids of deleted objects that are barred from reuse, some 8 MiB. Beyond it the older half
/// is forgotten; servers have long removed the data that was stored under those ids.
pub const RETIRED_IDS_MAX: usize = 1 << 18;

/// Maximum number of replaced CAs that are retained so that their signatures can still be verified.
pub const FORMER_AUTHORITIES_MAX: usize = 64;
/// Size limit of each part of a new CA, so that the city's record with all former CAs fits in a snapshot's
/// frame.
pub const NEW_CA_BYTES_MAX: usize = 4 << 10;

/// Maximum number of running operations in one project. Most of them wait, because a node copies only a few
/// disks at a time.
pub const OPERATIONS_OF_PROJECT_MAX: usize = 64;
/// Maximum number of records of ended operations. The oldest one is forgotten.
pub const OPERATIONS_ENDED_MAX: usize = 1_000;
/// Maximum size of a failed operation's error, with its reason and remedy.
pub const OPERATION_ERROR_BYTES_MAX: usize = 8 << 10;
/// Maximum size of an operation's parameters, so that the sealed parameters and the rest of the record fit in
/// a command and in a snapshot's frame.
pub const OPERATION_PARAMETERS_BYTES_MAX: usize = 560 << 10;
/// Maximum size of an operation's notes and result. A project's import can report some hundred differences.
pub const OPERATION_REPORT_BYTES_MAX: usize = 64 << 10;

/// Unknown database logins that are kept for each application. Visitors can cause any number of them.
pub const UNKNOWN_LOGINS_KEPT: usize = 10;
