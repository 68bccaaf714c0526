//! Tests that a request's id appears in the logs of the real binary.

use scp_client::client::ClientError;

use crate::site::process::Scpd;

#[tokio::test]
async fn a_request_is_found_in_the_logs_by_the_id_that_its_answer_told() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut scpd = Scpd::start(dir.path(), 1).await;
    let client = scpd.client();
    scpd.init().await;
    let Err(ClientError::Problem(problem)) = client.get_vm("nowhere", None).await else {
        panic!("there is no such VM");
    };
    assert_eq!(problem.code, "not_found");
    assert!(
        scpd.0.process.end(scp_servers::Signal::TERM).expect("it ends").success(),
        "it goes down in order"
    );

    let log = std::fs::read_to_string(dir.path().join("scpd.log")).expect("a log");
    let lines: Vec<serde_json::Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("no JSON: {line}")))
        .collect();
    let told = lines.iter().find(|line| line["span"]["request_id"] == *problem.request_id);
    let told = told.unwrap_or_else(|| panic!("{} is not in\n{log}", problem.request_id));
    assert_eq!((&told["fields"]["status"], &told["span"]["route"]), (&404.into(), &"/v1/vms/{vm}".into()));
    assert!(!log.contains("correct horse"), "a password is in no log");
}
