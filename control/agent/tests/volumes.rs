//! Tests the order in which guests and their volumes are detached.

#[path = "../../scheduler/tests/town/mod.rs"]
mod town;

use scp_agent::{Agent, Standing};
use scp_model::{
    Command, DiskId, Epoch, EventKind, Fact, Kind, Level, Op, Report, ResourceId, ResourceKey, Resources,
    Subject, Unit, VmId,
    command::{
        AddDisk, AssignReplica, BindVm, ChangeResource, ChangeVm, ControlVm, CreateVm, DeleteVm, DrainNode,
        EvacuateVm, MoveToTrash, RebootVm, RemoveDisk, VmAttachments, VmSize,
    },
    fact::{HeadFact, HeadRun, HeadSync, ReplicaFact, RunState, VmFact},
    network::spec::VmNetwork,
    node::disk::DiskSeen,
    op::OpSubject,
    resource::Spec,
    vm::{GuestSetup, VmPhase, VmSpec, control::VmAction},
    volume::{Defect, Mark, VmDisk, Volume},
};
use town::Town;

const WEB: VmId = VmId::from_u128(1);
const DATA: ResourceId = ResourceId::from_u128(2);

/// A city in which `n1` runs `web`, with a root and a data volume, and `other`, without volumes.
fn town() -> Town {
    town_at(Level::KNOWN)
}

fn town_at(level: Level) -> Town {
    let mut town = Town::before_upgrade(&["n1", "n2", "n3"], level);
    town.image("cirros", "n1");
    town.create(&town::vm("other"));

    let other = town.vm("other").clone();
    let spec = VmSpec { name: town::name("web"), mac: [2; 6], ..(*other.spec).clone() };
    let attachments = VmAttachments { network: VmNetwork::default(), disk: VmDisk::Volume { replicas: 1 } };
    let create = CreateVm { id: WEB, spec, volumes: Vec::new(), attachments: Some(attachments) };
    town.lead(Command::CreateVm(Box::new(create))).expect("a VM");

    let spec = Spec::Volume(Volume { vm: Some(WEB), ..Volume::new(2048, 1) });
    town.add(DATA, "data", spec);

    for vm in [WEB, other.id] {
        let basis = town.state.compute.vms[&vm].generation;
        town.lead(Command::BindVm(BindVm { vm, node: town.node("n1"), basis })).expect("a place");
    }

    town
}

fn epoch(town: &Town, vm: VmId) -> Epoch {
    town.state.compute.vms[&vm].placement.expect("it is placed").epoch
}

fn guest(town: &Town, vm: VmId, epoch: Epoch, generation: u64) -> VmFact {
    VmFact { started_at: Some(town.now), ..VmFact::new(vm, epoch, generation, RunState::Running) }
}

/// An observation that matches the desired state, except that the VM `other` is at the given generation.
fn observed(town: &Town, other: u64) -> Vec<Fact> {
    let me = town.node("n1");
    let mut facts = vec![
        Fact::Vm(guest(town, WEB, epoch(town, WEB), town.state.compute.vms[&WEB].generation)),
        Fact::Vm(guest(town, town.vm_id("other"), epoch(town, town.vm_id("other")), other)),
        Fact::ImageHeld { image: town.image_id("cirros") },
    ];

    for (resource, volume) in town.state.volumes_of(WEB) {
        let (volume, size_mib, status) =
            (resource.id, volume.size_mib, &town.state.storage.volumes[&resource.id]);
        let head = status.head.expect("it is written to").epoch;
        let (epoch, serves) = (status.replicas[&me].epoch, Some(head));
        facts.push(Fact::Replica(ReplicaFact {
            accepted: None,
            volume,
            epoch,
            serves,
            size_mib,
            is_running: true,
            defect: None,
            file: Default::default(),
        }));

        let sync = HeadSync { revision: status.revision, is_ready: true, size_mib, ..HeadSync::default() };
        facts.push(Fact::Head(HeadFact { volume, epoch: head, run: HeadRun::Running(sync) }));
    }

    facts
}

fn plan(agent: &mut Agent, town: &Town) -> Vec<Op> {
    agent.plan(&town.state, Standing::CaughtUp, town.now).ops
}

fn closes(ops: &[Op], volume: ResourceId) -> bool {
    ops.iter().any(|op| matches!(op, Op::RemoveUnit { unit: Unit::Head(id), .. } if *id == volume))
}

fn about_web(ops: &[Op]) -> Option<&Op> {
    ops.iter().find(|op| op.subject() == OpSubject::Unit(Unit::Vm(WEB)))
}

#[test]
fn a_slow_observation_does_not_hide_the_exit_of_a_head_or_a_replica() {
    let town = town();
    let mut agent = Agent::new(town.node("n1"));
    agent.observed(observed(&town, 0));
    agent.begin_observation();
    for fact in observed(&town, 0) {
        if let Fact::Head(head @ HeadFact { volume: DATA, .. }) = fact {
            agent.noticed(Fact::Head(HeadFact { run: HeadRun::Lost, ..head }));
        } else if let Fact::Replica(replica @ ReplicaFact { volume: DATA, .. }) = fact {
            agent.noticed(Fact::Replica(ReplicaFact { is_running: false, ..replica }));
        }
    }
    agent.observed(observed(&town, 0));

    let plan = agent.plan(&town.state, Standing::CaughtUp, town.now);
    assert!(plan.reports.iter().any(|it| matches!(it, Report::HeadLost { volume: DATA, .. })));
    assert!(plan.ops.iter().any(|it| matches!(it, Op::EnsureReplica(order) if order.volume == DATA)));
}

#[test]
fn a_guest_that_is_drained_shuts_down_then_goes_and_then_its_disk_is_closed() {
    let mut town = town();
    let mut agent = Agent::new(town.node("n1"));
    agent.observed(observed(&town, 0));
    let (root, epoch) = (town.state.root_of(WEB).expect("its disk is a volume"), epoch(&town, WEB));
    town.lead(Command::DrainNode(DrainNode { node: town.node("n1"), keeps_data: false })).expect("it drains");
    town.lead(Command::EvacuateVm(EvacuateVm { vm: WEB, epoch })).expect("it moves");

    let ops = plan(&mut agent, &town);
    let stop = about_web(&ops).expect("something is done about it");
    assert!(matches!(stop, Op::StopVm { grace_ms: 1.., .. }) && !closes(&ops, root), "{ops:?}");
    let stopped = VmFact { run: RunState::Stopped, started_at: None, ..guest(&town, WEB, epoch, 1) };
    agent.finished(stop, Ok(vec![Fact::Vm(stopped)]), town.now);

    let ops = plan(&mut agent, &town);
    let remove = about_web(&ops).expect("something is done about it");
    assert!(matches!(remove, Op::RemoveVm { .. }) && !closes(&ops, root), "{ops:?}");
    agent.finished(remove, Ok(vec![Fact::VmGone { vm: WEB }]), town.now);

    // A pending update of the VM `other` must not delay closing the volumes of `web`.
    let ops = plan(&mut agent, &town);
    assert!(closes(&ops, root) && closes(&ops, DATA), "{ops:?}");
}

#[test]
fn a_reboot_powers_a_guest_off_if_it_lacks_an_attached_volume() {
    for is_attached in [false, true] {
        let mut town = town();
        let mut agent = Agent::new(town.node("n1"));
        agent.observed(observed(&town, 0));

        if is_attached {
            let spec = Spec::Volume(Volume { vm: Some(WEB), ..Volume::new(2048, 1) });
            town.add(ResourceId::from_u128(3), "more", spec);
        }
        town.lead(Command::RebootVm(RebootVm { vm: WEB })).expect("it is to reboot");

        let ops = plan(&mut agent, &town);
        match about_web(&ops) {
            Some(Op::StopVm { grace_ms: 1.., .. }) if is_attached => {}
            Some(Op::RebootVm { .. }) if !is_attached => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_deleted_guest_shuts_down_for_the_volumes_that_remain_until_it_is_forced() {
    let mut town = town();

    let (mut agent, other) = (Agent::new(town.node("n1")), town.vm_id("other"));
    agent.observed(observed(&town, 0));

    for vm in [WEB, other] {
        town.lead(Command::DeleteVm(DeleteVm { vm })).expect("it is deleted");
    }

    let ops = plan(&mut agent, &town);
    assert!(
        matches!(about_web(&ops), Some(Op::StopVm { grace_ms: 1.., .. })) && !closes(&ops, DATA),
        "{ops:?}"
    );
    assert!(ops.iter().any(|op| matches!(op, Op::RemoveVm { vm, .. } if *vm == other)), "{ops:?}");

    let force = ControlVm { vm: WEB, action: VmAction::PowerOff };
    town.lead(Command::ControlVm(Box::new(force))).expect("it is powered off");

    let cancelled = agent.plan(&town.state, Standing::CaughtUp, town.now).cancelled;
    assert_eq!(cancelled, [OpSubject::Unit(Unit::Vm(WEB))]);
}

#[test]
fn a_deleted_guest_gets_a_short_time_to_shut_down_for_the_trash_unless_it_is_forced() {
    for is_forced in [false, true] {
        let mut town = town();
        let mut agent = Agent::new(town.node("n1"));
        agent.observed(observed(&town, 0));
        let root = town.state.root_of(WEB).expect("its disk is a volume");
        let basis = town.state.resources[&ResourceKey { kind: Kind::Volume, id: DATA }].generation;
        let detach = ChangeResource { id: DATA, basis, spec: Spec::Volume(Volume::new(2048, 1)) };
        town.lead(Command::ChangeResource(Box::new(detach))).expect("it is detached");

        let delete = MoveToTrash { subject: Subject::Vm(WEB), is_forced };
        town.lead(Command::MoveToTrash(delete)).expect("it is deleted");
        let ops = plan(&mut agent, &town);
        assert!(!closes(&ops, root), "{ops:?}");

        match about_web(&ops) {
            Some(Op::StopVm { grace_ms: 30_000, reaction_ms: Some(5_000), .. }) if !is_forced => {}
            Some(Op::RemoveVm { .. }) if is_forced => {}
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_guest_that_is_rebuilt_keeps_its_old_disk_until_it_has_flushed_its_other_volumes() {
    let mut town = town();
    let (node, epoch) = (town.node("n1"), epoch(&town, WEB));
    let mut agent = Agent::new(node);
    agent.observed(observed(&town, 0));
    let action = VmAction::Rebuild(town.image_id("cirros"), GuestSetup::default());
    town.lead(Command::ControlVm(Box::new(ControlVm { vm: WEB, action }))).expect("it is rebuilt");
    let removes_disk =
        |ops: &[Op]| ops.iter().any(|op| matches!(op, Op::RemoveUnit { unit: Unit::Replica(_), .. }));

    let ops = plan(&mut agent, &town);
    let stop = about_web(&ops).expect("something is done about it");
    assert!(matches!(stop, Op::StopVm { grace_ms: 1.., .. }) && !removes_disk(&ops), "{ops:?}");
    agent.finished(stop, Ok(vec![Fact::VmGone { vm: WEB }]), town.now);
    town.report("n1", vec![Report::VmGone { vm: WEB, epoch }]);
    let (ops, root) = (plan(&mut agent, &town), town.state.root_of(WEB).expect("its disk is a volume"));
    assert!(closes(&ops, root) && !removes_disk(&ops), "{ops:?}");
    town.report("n1", vec![Report::UnitGone { unit: Unit::Head(root), epoch }]);
    assert!(removes_disk(&plan(&mut agent, &town)));
}

#[test]
fn a_late_observation_of_the_pause_during_a_start_is_no_crash() {
    for (is_held, expected) in [(true, (VmPhase::Starting, false)), (false, (VmPhase::Crashed, true))] {
        let mut town = town();
        let mut agent = Agent::new(town.node("n1"));
        let running = guest(&town, WEB, epoch(&town, WEB), town.state.compute.vms[&WEB].generation);
        let mut facts = observed(&town, 0);
        facts.remove(0);
        agent.observed(facts);

        let first = agent.plan(&town.state, Standing::CaughtUp, town.now);
        town.report("n1", first.reports);

        let ops = first.ops;
        agent.finished(about_web(&ops).expect("it starts"), Ok(vec![Fact::Vm(running.clone())]), town.now);
        agent.noticed(Fact::Vm(VmFact { run: RunState::Paused, is_held, ..running }));

        let reports = agent.plan(&town.state, Standing::CaughtUp, town.now).reports;
        town.report("n1", reports);

        let status = &town.state.compute.vms[&WEB].status;
        assert_eq!((status.phase, status.observed_generation > 0), expected);
    }
}

#[test]
fn a_stop_that_a_drain_had_to_force_is_told_once_to_the_owner_and_to_operators() {
    let mut town = town();
    let (node, epoch) = (town.node("n1"), epoch(&town, WEB));
    let mut agent = Agent::new(node);
    agent.observed(observed(&town, 0));
    town.lead(Command::DrainNode(DrainNode { node, keeps_data: false })).expect("it drains");
    town.lead(Command::EvacuateVm(EvacuateVm { vm: WEB, epoch })).expect("it moves");

    let forced = VmFact { run: RunState::Stopped, was_forced: true, ..guest(&town, WEB, epoch, 1) };
    for answer in [Fact::Vm(forced), Fact::VmGone { vm: WEB }] {
        let ops = plan(&mut agent, &town);
        agent.finished(about_web(&ops).expect("it is stopped, then removed"), Ok(vec![answer]), town.now);
    }

    let reports = agent.plan(&town.state, Standing::CaughtUp, town.now).reports;
    town.report("n1", [reports.clone(), reports].concat());

    for kind in [
        EventKind::VmForcedOff { node },
        EventKind::GuestForcedOff { vm: WEB },
        EventKind::EvictionFulfilled { node },
    ] {
        assert_eq!(town.state.events.iter().filter(|event| event.kind == kind).count(), 1, "{kind:?}");
    }
}

#[test]
fn a_disk_that_is_taken_from_a_running_guest_is_closed_when_the_guest_has_let_go_of_it() {
    let mut town = town();
    let mut agent = Agent::new(town.node("n1"));
    agent.observed(observed(&town, town.vm("other").generation));
    assert!(about_web(&plan(&mut agent, &town)).is_none(), "nothing is to be done about it");
    let volume = *town.state.spec_of::<Volume>(DATA).expect("it is there");
    let spec = Spec::Volume(Volume { vm: None, ..volume });
    let detach = ChangeResource { id: DATA, basis: 1, spec };
    town.lead(Command::ChangeResource(Box::new(detach))).expect("it is detached");

    let ops = plan(&mut agent, &town);
    let Some(ensure @ Op::EnsureVm(order)) = about_web(&ops) else {
        panic!("the guest is to be told: {ops:?}");
    };
    assert!(order.volumes.is_empty() && !closes(&ops, DATA), "{ops:?}");
    let told = guest(&town, WEB, order.epoch, order.generation);
    agent.finished(ensure, Ok(vec![Fact::Vm(told)]), town.now);
    assert!(closes(&plan(&mut agent, &town), DATA));
}

#[test]
fn a_disk_is_told_to_be_gone_only_when_it_is_and_let_go_when_nothing_is_on_it() {
    let mut town = town();
    let (me, disk) = (town.node("n1"), DiskId::from_u128(9));
    let seen = DiskSeen { name: "ata-1".into(), size_mib: 50_000, fault: None };
    let add = AddDisk { node: me, disk, seen: seen.clone(), san: None };
    town.lead(Command::AddDisk(Box::new(add))).expect("a disk");

    let mut agent = Agent::new(me);
    let told = |agent: &mut Agent, town: &Town| {
        let reports = agent.plan(&town.state, Standing::CaughtUp, town.now).reports;
        reports.into_iter().find_map(|report| match report {
            Report::Disks(disks) => Some(disks),
            _ => None,
        })
    };

    // One observation without the disk is not conclusive, because it may have begun before the disk was added.
    agent.observed(observed(&town, 0));
    assert_eq!(told(&mut agent, &town), None);

    agent.observed(observed(&town, 0));
    agent.observed(observed(&town, 0));
    assert_eq!(told(&mut agent, &town), Some([].into()));

    let there = |town: &Town| [observed(town, 0), vec![Fact::Disk { disk, seen: seen.clone() }]].concat();
    agent.observed(there(&town));
    assert_eq!(told(&mut agent, &town), None);
    assert!(plan(&mut agent, &town).iter().all(|op| op.subject() != OpSubject::Disk(disk)));

    town.lead(Command::RemoveDisk(RemoveDisk { node: me, disk })).expect("nothing is on it");
    let ops = plan(&mut agent, &town);
    let remove = ops.iter().find(|op| op.subject() == OpSubject::Disk(disk)).expect("it is let go of");
    agent.finished(remove, Ok(vec![Fact::DiskGone { disk }]), town.now);
    assert_eq!(told(&mut agent, &town), Some([].into()));
}

/// A node can be marked down because only `scpd` has died, while its guests still run. Starting the VM
/// elsewhere could then make it run twice.
#[test]
fn a_resized_guest_is_not_taken_from_a_node_that_is_down_by_a_reboot() {
    for is_down in [false, true] {
        let mut town = town();
        let (node, spec) = (town.node("n2"), (*town.state.compute.vms[&WEB].spec).clone());
        let (vm, resources) = (VmId::from_u128(3), Resources { vcpus: 2, ..spec.resources });
        let spec = VmSpec { name: town::name("shop"), mac: [6; 6], ..spec };
        let (network, disk) = (VmNetwork::default(), VmDisk::Volume { replicas: 2 });

        let create = CreateVm {
            id: vm,
            spec,
            volumes: Vec::new(),
            attachments: Some(VmAttachments { network, disk }),
        };
        town.lead(Command::CreateVm(Box::new(create))).expect("a VM");

        let volume = town.state.root_of(vm).expect("its disk is a volume");
        let copy = AssignReplica { volume, node: town.node("n1"), wanted: true, basis: 0 };
        town.lead(Command::AssignReplica(copy)).expect("a copy elsewhere");
        town.lead(Command::BindVm(BindVm { vm, node, basis: 1 })).expect("a place");

        let size = Some(VmSize { flavor: town::name("large"), resources });
        town.lead(Command::ChangeVm(Box::new(ChangeVm {
            vm,
            name: None,
            size,
            hardware: Default::default(),
        })))
        .expect("there is room");

        if is_down {
            town.kill("n2");
        }
        town.lead(Command::RebootVm(RebootVm { vm })).expect("it is to reboot");
        assert_eq!(town.state.compute.vms[&vm].node(), is_down.then_some(node));
    }
}

#[test]
fn the_only_replica_is_kept_when_it_has_lost_data_and_its_vm_waits_for_it() {
    let mut town = town();

    let head = town.state.storage.volumes[&DATA].epoch;
    let mark = Mark { epoch: head, flush: 7 };
    town.report("n1", vec![Report::VolumeProof { volume: DATA, epoch: head, mark, refused: [].into() }]);

    for defect in [Some(Defect::Truncated), None] {
        let mut facts = observed(&town, 0);
        for fact in &mut facts {
            if let Fact::Replica(fact @ ReplicaFact { volume: DATA, .. }) = fact {
                (fact.defect, fact.is_running) = (defect, defect.is_none());
            }
        }

        let mut agent = Agent::new(town.node("n1"));
        agent.observed(facts);

        let plan = agent.plan(&town.state, Standing::CaughtUp, town.now);
        let keeps = |op: &Op| matches!(op, Op::EnsureReplica(order) if order.required == Some(mark));
        assert_eq!(plan.ops.iter().any(keeps), defect.is_some(), "{:?}", plan.ops);

        town.report("n1", plan.reports);
        assert_eq!(town.state.lost_volume(WEB).map(|volume| volume.id), defect.map(|_| DATA));
        assert_eq!(town.state.data_loss(DATA).as_deref(), defect.map(|_| "the replica on n1 is truncated"));
    }
}

#[test]
fn the_progress_of_a_conversion_is_reported() {
    let mut town = town();
    let format = Some(scp_model::volume::ReplicaFormat::Plain);
    let mut facts = observed(&town, 0);
    for fact in &mut facts {
        if let Fact::Replica(ReplicaFact { file, .. }) = fact {
            file.storage.format = format;
            file.storage.converted_percent = 40;
        }
    }

    let mut agent = Agent::new(town.node("n1"));
    agent.observed(facts);
    let plan = agent.plan(&town.state, Standing::CaughtUp, town.now);
    town.report("n1", plan.reports);

    let stored = town.state.storage.volumes[&DATA].replicas[&town.node("n1")].storage;
    assert_eq!((stored.format, stored.converted_percent), (format, 40));
}

#[test]
fn replicas_are_converted_one_at_a_time_and_only_while_all_are_intact() {
    use scp_model::volume::{ReplicaFormat::*, ReplicaStorage};

    let mut town = town();

    let volume = ResourceId::from_u128(3);
    let spec = Spec::Volume(Volume { vm: None, replicas: 2, ..*town.state.spec_of::<Volume>(DATA).unwrap() });
    town.add(volume, "old", spec);

    let mut names = ["n2", "n3"];
    names.sort_by_key(|name| town.node(name));

    for node in names.map(|name| town.node(name)) {
        let basis = town.state.storage.volumes[&volume].revision;
        town.lead(Command::AssignReplica(AssignReplica { volume, node, wanted: true, basis }))
            .expect("a replica");
    }

    for (formats, damaged_blocks, expected) in [
        ([Qcow2, Qcow2], 0, [true, false]),
        ([Plain, Qcow2], 1, [false, false]),
        ([Plain, Qcow2], 0, [false, true]),
        ([Plain, Plain], 0, [false, false]),
    ] {
        for (name, format) in names.into_iter().zip(formats) {
            let epoch = town.state.storage.volumes[&volume].replicas[&town.node(name)].epoch;
            let storage =
                ReplicaStorage { format: Some(format), damaged_blocks, ..ReplicaStorage::default() };
            town.report(name, vec![Report::ReplicaStorage { volume, epoch, storage }]);
        }

        let converts = names.map(|name| {
            let mut agent = Agent::new(town.node(name));
            agent.observed(Vec::new());
            let ops = plan(&mut agent, &town);
            ops.iter().any(|op| matches!(op, Op::EnsureReplica(order) if order.storage.converts))
        });
        assert_eq!(converts, expected, "{formats:?} with {damaged_blocks} damaged blocks");
    }
}

#[test]
fn a_drained_guest_has_its_whole_timeout_unless_its_owner_forces_it_off() {
    let mut town = town();

    let control = |action| Command::ControlVm(Box::new(ControlVm { vm: WEB, action }));
    let (node, epoch) = (town.node("n1"), epoch(&town, WEB));
    let mut agent = Agent::new(node);
    agent.observed(observed(&town, 0));
    town.lead(control(VmAction::SetShutdownTimeout(Some(3600)))).expect("it is set");
    town.lead(Command::DrainNode(DrainNode { node, keeps_data: false })).expect("it drains");
    town.lead(Command::EvacuateVm(EvacuateVm { vm: WEB, epoch })).expect("it moves");

    let stop = about_web(&plan(&mut agent, &town)).cloned().expect("it is stopped");
    assert!(matches!(stop, Op::StopVm { grace_ms: 3_600_000, .. }), "{stop:?}");

    town.pass_ms(3_000_000);
    assert_eq!(agent.plan(&town.state, Standing::CaughtUp, town.now).cancelled, []);

    town.lead(control(VmAction::PowerOff)).expect("it is forced");
    assert_eq!(agent.plan(&town.state, Standing::CaughtUp, town.now).cancelled, [stop.subject()]);
}

#[test]
fn a_guest_that_a_full_disk_pauses_is_resumed_every_few_seconds() {
    let mut town = town();
    let mut agent = Agent::new(town.node("n1"));
    agent.observed(observed(&town, 0));

    let running = guest(&town, WEB, epoch(&town, WEB), town.state.compute.vms[&WEB].generation);
    let paused = Fact::Vm(VmFact { run: RunState::Paused, ..running });
    agent.noticed(paused.clone());

    for _ in 0..20 {
        let resume = about_web(&plan(&mut agent, &town)).cloned().expect("it is resumed");
        agent.finished(&resume, Ok(vec![paused.clone()]), town.now);
        town.pass_ms(10_000);
    }
}

#[test]
fn a_volumes_progress_is_audited_only_below_the_fourth_level() {
    let mut town = town_at(Level::THIRD);
    for (level, is_audited) in [(Level::THIRD, true), (Level::FOURTH, false)] {
        town.rise_to(level);
        let (head, status) = (town.state.audit_head, &town.state.storage.volumes[&DATA]);
        let proof =
            Report::VolumeProof { volume: DATA, epoch: status.epoch, mark: status.mark, refused: [].into() };
        town.report("n1", vec![proof]);
        assert_eq!(town.state.audit_head != head, is_audited);
    }
}
