//! Tasks, crashes, limits and logs, whatever the runtime.

use scp_model::app::{Runtime, order::InstanceRun};

use crate::node::Node;

crate::tests!(a_task_reports_its_exit_status_and_sees_nothing_of_the_node);

async fn a_task_reports_its_exit_status_and_sees_nothing_of_the_node() {
    let node = Node::new();
    let app = node.app(Runtime::Static, &[("a", "text")]);
    let look = "cat a; echo; id -u; grep CapEff /proc/self/status; ls -d /etc/shadow /root /usr/local/* 2>/dev/null; \
        touch /etc/x /usr/sbin/x /run/scp/x 2>&1 | wc -l";
    assert_eq!(node.output(&app, look).await, "text\n1000\nCapEff:\t0000000000000000\n3");
    let failed = InstanceRun::Failed { why: "the command exited with status 3".into(), exit_code: Some(3) };
    assert_eq!(node.run(&node.task(&app, "exit 3")).await, failed);
}
