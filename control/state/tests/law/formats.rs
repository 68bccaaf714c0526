//! Bytes that a release has written stay readable: `formats/*.bin`. Version N is that of release 0.N.
//! The level that is being developed has no files until a run with `RELEASE=1` writes them.

use crate::support::{
    World,
    coverage::{COMMANDS, Seen},
};
use proptest::prelude::*;
use scp_codec::CodecError;
use scp_model::{Level, Proposal};
use scp_state::{Frames, Part, Restore, SnapshotError, State, limits::SNAPSHOT_FRAME_BYTES_MAX};

/// Version of the frames around the entries in these files.
const LOG_VERSION: u16 = 1;
const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Built once, and shared by all cases of a property test.
static STORY: std::sync::OnceLock<World> = std::sync::OnceLock::new();

fn world() -> World {
    let mut world = World::new();
    world.run(include_str!("../formats/story.txt"));
    world
}

/// Reads the golden file `name`; returns `bytes` instead if its level is not released yet.
#[expect(clippy::disallowed_methods, reason = "the test's own files; the law itself reads none")]
fn golden(name: &str, bytes: &[u8]) -> Vec<u8> {
    let path = format!("{}/tests/formats/{name}", env!("CARGO_MANIFEST_DIR"));
    if name.ends_with(&format!("-v{}.bin", Level::KNOWN.0)) && std::fs::metadata(&path).is_err() {
        if std::env::var_os("RELEASE").is_none() {
            return bytes.to_vec();
        }
        std::fs::write(&path, bytes).expect("the golden file can be written");
    }

    std::fs::read(&path).expect("the golden file is there")
}

/// The test city after its upgrade to level 2.
fn upgraded() -> World {
    let mut world = world();
    world.run(include_str!("../formats/story-2.txt"));
    world
}

/// The test city after its upgrade to level 3.
fn at_level_3() -> World {
    let mut world = upgraded();
    world.run(include_str!("../formats/story-3.txt"));
    world
}

fn at_level_4() -> World {
    let mut world = at_level_3();
    world.run(include_str!("../formats/story-4.txt"));
    world
}

fn at_level_5() -> World {
    let mut world = at_level_4();
    world.run(include_str!("../formats/story-5.txt"));
    world
}

fn snapshot_is_read(version: u16, world: &World) {
    let bytes = golden(&format!("snapshot-v{version}.bin"), &world.state.to_bytes());
    let head =
        scp_codec::Header::parse(&bytes, SNAPSHOT_FRAME_BYTES_MAX).expect("a frame begins with its head");
    assert_eq!(head.version, version);

    let state = State::from_bytes(&bytes).expect("it is read");
    assert!(state == world.state);
    assert_eq!(state.to_bytes(), bytes);
    assert_eq!(state.digest(), world.state.digest());
}

#[test]
fn a_snapshot_of_version_1_is_read() {
    snapshot_is_read(1, &world());
}

#[test]
fn a_snapshot_of_version_2_is_read() {
    snapshot_is_read(2, &upgraded());
}

#[test]
fn a_snapshot_of_version_3_is_read() {
    snapshot_is_read(3, &at_level_3());
}

#[test]
fn a_snapshot_of_version_4_is_read() {
    snapshot_is_read(4, &at_level_4());
}

#[test]
fn a_snapshot_of_version_5_is_read() {
    let world = at_level_5();
    snapshot_is_read(5, &world);

    // A script goes on after a refused command, so check that these fields are in use.
    let state = &world.state;
    assert!(state.operations.running.values().any(|operation| !operation.stopped.is_empty()));
    assert!(state.storage.volumes.values().any(|volume| volume.replaced.is_some()));
    assert!(state.resources.values().any(|resource| !resource.past_tenures.is_empty()));
    assert!(state.apps().any(|app| app.spec.admin_only.is_some()));
    assert!(state.apps().any(|app| !app.spec.site.ports.is_empty()));
    assert!(state.apps().any(|app| app.spec.source.git.is_some()));
    assert!(state.operations.running.values().any(|operation| operation.is_rehearsing()));
}

#[test]
fn a_snapshot_of_a_later_version_is_told_from_a_damaged_one() {
    let next = Level(Level::KNOWN.0 + 1);
    let later = State { level: next, ..State::default() }.to_bytes();
    let refused = SnapshotError::Frame(CodecError::Version {
        found: next.snapshot_version(),
        expected: Level::KNOWN.snapshot_version(),
    });
    assert_eq!(State::from_bytes(&later), Err(refused));
}

#[test]
fn a_snapshot_whose_version_is_not_its_levels_is_refused() {
    let bytes = upgraded().state.to_bytes();
    let (_, payload, _) = scp_codec::unframe(&bytes, SNAPSHOT_FRAME_BYTES_MAX).expect("a whole frame");
    let older = scp_codec::frame(Level::FIRST.snapshot_version(), payload).expect("it is as small as before");
    let pushed = Restore::default().push(Part::read(older).expect("a frame is read"));
    assert_eq!(pushed, Err(SnapshotError::Inconsistent("a frame of level 1 in a state of level 2".into())));
}

fn log_is_read(name: &str, world: &World) -> Seen {
    let frames =
        world.log.iter().map(|entry| scp_codec::encode(LOG_VERSION, entry).expect("an entry encodes"));
    let written = frames.collect::<Vec<_>>().concat();
    let bytes = golden(name, &written);
    assert!(written == bytes, "today's types do not write the bytes of {name}");

    let (mut rest, mut state, mut seen) = (bytes.as_slice(), State::default(), Seen::default());
    while !rest.is_empty() {
        let payload;
        (_, payload, rest) = scp_codec::unframe(rest, ENTRY_BYTES_MAX).expect("a whole frame");
        let (index, proposal) =
            scp_codec::from_payload::<(u64, Proposal)>(payload).expect("an entry is read");
        assert!(proposal.command.level() <= state.level, "{:?}", proposal.command);
        let applied = state.apply(index, &proposal);
        assert!(state.level_needed() <= state.level, "after {:?}", proposal.command);
        seen.note(&proposal.command, &applied.answer.result);
    }

    assert!(state == world.state);
    seen
}

#[test]
fn log_entries_of_version_1_are_read_and_give_the_same_state() {
    log_is_read("log-v1.bin", &world());
}

#[test]
fn log_entries_of_version_2_are_read_and_give_the_same_state() {
    log_is_read("log-v2.bin", &upgraded());
}

#[test]
fn log_entries_of_version_3_are_read_and_give_the_same_state() {
    log_is_read("log-v3.bin", &at_level_3());
}

#[test]
fn log_entries_of_version_4_are_read_and_give_the_same_state() {
    log_is_read("log-v4.bin", &at_level_4());
}

#[test]
fn the_log_of_an_upgrade_has_every_command_and_gives_the_same_state() {
    let seen = log_is_read("log-v5.bin", &at_level_5());
    let missing: Vec<_> = COMMANDS.iter().filter(|name| !seen.commands.contains(*name)).collect();
    assert!(missing.is_empty(), "the log has no {missing:?}");
}

/// A state too large for one snapshot frame: each VM has 64 KiB of user data.
fn large() -> &'static State {
    static LARGE: std::sync::OnceLock<World> = std::sync::OnceLock::new();

    let world = LARGE.get_or_init(|| {
        let mut world = World::unchecked();
        world.run("init\n create-image debian virtual=1");
        for at in 0..2 {
            world.run(&format!("create-vm vm{at} user-data=65536 size=1/32/1"));
        }
        world
    });
    &world.state
}

#[test]
fn a_large_snapshot_is_cut_into_small_frames_and_read_frame_by_frame() {
    let frames: Vec<Vec<u8>> = large().frames().collect();
    assert_eq!(frames.len(), 3, "head and VMs, more VMs, end");

    let longest = frames.iter().map(Vec::len).max().unwrap_or_default();
    assert!(longest <= SNAPSHOT_FRAME_BYTES_MAX + scp_codec::HEADER_BYTES, "{longest} bytes");

    let mut restore = Restore::default();
    for frame in &frames {
        restore.push(Part::read(frame.clone()).expect("a frame is read")).expect("a frame is taken in");
    }
    assert!(restore.finish().expect("the snapshot is whole") == *large());
}

#[test]
fn frames_that_are_missing_doubled_or_out_of_order_are_refused() {
    let frames: Vec<Vec<u8>> = large().frames().collect();
    let read = |order: &[usize]| {
        let bytes: Vec<u8> = order.iter().flat_map(|at| frames[*at].clone()).collect();
        State::from_bytes(&bytes)
    };
    assert!(read(&[0, 1, 2]).is_ok());

    for order in [&[0, 2][..], &[0, 1], &[1, 0, 2], &[0, 1, 1, 2], &[0, 1, 2, 2], &[1, 2], &[2], &[]] {
        assert!(matches!(read(order), Err(SnapshotError::Inconsistent(_))), "{order:?}");
    }
}

#[test]
fn an_empty_state_has_a_snapshot_too() {
    let state = State::default();
    assert!(State::from_bytes(&state.to_bytes()).expect("it is read") == state);
    assert_ne!(state.digest(), world().state.digest());
}

#[test]
fn taking_a_snapshot_does_not_disturb_the_state_and_sees_one_moment() {
    let mut world = world();
    let digest = world.state.digest();
    let frozen = world.state.clone();
    let mut frames: Frames<'_> = frozen.frames();
    let first = frames.next().expect("there is a frame");
    world.run("create-department later");

    let bytes: Vec<u8> = std::iter::once(first).chain(frames).flatten().collect();
    assert_eq!(State::from_bytes(&bytes).expect("it is read").digest(), digest);
    assert_ne!(world.state.digest(), digest);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn a_snapshot_that_is_cut_or_damaged_is_refused(at: prop::sample::Index, bit in 0u8..8) {
        let bytes = include_bytes!("../formats/snapshot-v1.bin");
        let at = at.index(bytes.len());
        prop_assert!(State::from_bytes(&bytes[..at]).is_err());
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 1 << bit;
        prop_assert!(State::from_bytes(&damaged).is_err());
    }

    #[test]
    fn no_bytes_make_a_decoder_panic(bytes: Vec<u8>) {
        let _ = State::from_bytes(&bytes);
        let _ = scp_codec::from_payload::<Proposal>(&bytes);
        let _ = scp_codec::decode::<Proposal>(LOG_VERSION, &bytes, ENTRY_BYTES_MAX);
    }

    /// Damages a proposal after checksum verification, as a malicious peer or a fuzzer could.
    #[test]
    fn a_damaged_proposal_is_an_error_or_another_proposal(
        entry: prop::sample::Index, at: prop::sample::Index, byte: u8, cut: bool,
    ) {
        let world = STORY.get_or_init(world);
        let (_, proposal) = entry.get(&world.log);
        let mut payload = scp_codec::to_payload(proposal).expect("a proposal encodes");
        prop_assert_eq!(&scp_codec::from_payload::<Proposal>(&payload).expect("it is read"), proposal);
        let at = at.index(payload.len());
        if cut {
            payload.truncate(at);
        } else {
            payload[at] = byte;
        }
        if let Ok(other) = scp_codec::from_payload::<Proposal>(&payload) {
            // Applying any proposal that decodes must be safe.
            let mut state = world.state.clone();
            state.apply(state.index + 1, &other);
            prop_assert_eq!(scp_state::invariants::check(&state), Ok(()));
        }
    }
}
