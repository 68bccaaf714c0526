//! Priorities of real processes. The file has one test, because that test changes the priority of its own process.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    process::{Child, Command},
};

use scp_host::priority;
use scp_sandbox::{Root, Sandbox, Sandboxes};

const SHOW: &str = "echo $(nice) $(ionice) $(cat /proc/self/oom_score_adj)";

fn shell(mut command: Command, line: &str) -> String {
    String::from_utf8_lossy(&command.args(["-c", line]).output().expect("sh runs").stdout).trim().into()
}

/// The percentage of one CPU that a busy process gets beside 40 busy processes with a sandbox's priority.
fn cpu_percent_beside_tenants() -> u64 {
    let cpu = rustix::thread::sched_getcpu().to_string();
    let start = |_| {
        let spin = ["-c", &cpu, "sh", "-c", "while kill -0 $PPID; do :; done"];
        priority::tenant("taskset").args(spin).spawn().expect("sh runs")
    };

    let busy: Vec<Child> = (0..40).map(start).collect();
    let mut worker = Command::new("taskset");
    worker.args(["-c", &cpu, "sh"]);

    let work = "sleep 0.5; i=0; while [ $i -lt 100000 ]; do i=$((i+1)); done; cat /proc/$$/schedstat; true";
    let times: Vec<u64> = shell(worker, work).split(' ').flat_map(str::parse).collect();

    for mut child in busy {
        child.kill().and_then(|()| child.wait()).expect("the process is our child");
    }

    100 * times[0] / (times[0] + times[1])
}

#[tokio::test]
async fn data_paths_inherit_the_platforms_priority_and_tenants_and_background_tools_do_not() {
    priority::raise();
    let inherited = shell(Command::new("sh"), SHOW);
    assert!(inherited.starts_with("-10 best-effort: prio 0"), "{inherited}");
    assert_eq!(shell(priority::background("sh"), SHOW), "10 best-effort: prio 7 500");
    assert!(!shell(priority::background("sh"), "cat /proc/self/cgroup").contains("scp-platform"));

    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let (name, root, data) = (format!("priority-{}", std::process::id()), Root::of_node(), dir.path().into());
    let sandbox = Sandbox { name, first_id: 0x5000_0000, memory_mib: 64, vcpus: 1, root, data };
    let driver = Sandboxes { run: dir.path().join("run") };
    let first = driver.ensure(&sandbox).await.unwrap();
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", first.as_raw_nonzero()));
    let swap = "cd /sys/fs/cgroup; grep -qsx 0 memory.swap.max || grep -qx 67108864 memory/memory.memsw.limit_in_bytes";
    let inside = driver.run(&sandbox.name, &["sh", "-c", &format!("{SHOW}; {swap}")], &[]).await;
    driver.remove(&sandbox.name).await.unwrap();
    assert_eq!(inside.expect("swap is limited").trim(), "0 best-effort: prio 4 100");
    assert!(!groups.unwrap().contains("scp-platform"));

    // Without any priority, the process would get 2 % of the CPU, and with the nice value alone 19 %. It may
    // get less, because other tests can run with the same priority.
    let percent = cpu_percent_beside_tenants();
    println!("{percent} % of the CPU");
    assert!(percent >= 6);
}
