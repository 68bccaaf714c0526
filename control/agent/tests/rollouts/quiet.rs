//! A quiet application serves and can be pushed to, and starts nothing by itself.

use scp_model::{
    Command, ServiceActivity, Subject,
    app::{App, CronJob, status::Job},
    command::{Activate, Amend},
    network::node::Policy,
};

use crate::{
    city::{ControlPlane, KEY},
    town,
};

const APP: Subject = Subject::Resource(KEY);

fn every_minute(app: &mut App) {
    app.cron.insert(town::name("often"), CronJob { schedule: "* * * * *".into(), command: "true".into() });
}

fn quiet_shop() -> ControlPlane {
    let mut city = ControlPlane::with_shop(|_| {});
    city.ask(Command::Amend(Box::new(Amend {
        subject: APP,
        tag: None,
        labels: Default::default(),
        command: None,
        annotations: None,
        fence: None,
        protects: false,
        restores: None,
        activity: ServiceActivity::Quiet,
    })));
    city
}

/// The egress policy of the first instance that has this job.
fn egress(city: &ControlPlane, job: Job) -> Option<Policy> {
    let state = &city.town.state;
    let instance =
        city.status().instances.values().find(|instance| instance.job == job).expect("an instance");
    let (id, port) = state.port_of_instance(instance).expect("a port");
    state.egress_of(id, port)
}

#[test]
fn a_quiet_application_runs_no_cron_job_and_skips_the_missed_runs() {
    let mut city = quiet_shop();
    city.change(every_minute);
    city.town.pass_ms(60_000 - city.town.now.0 % 60_000);
    city.run(190);
    assert_eq!((city.starts("cron"), egress(&city, Job::Web(0))), (0, Some(Policy::default())));

    city.ask(Command::Activate(Activate { subject: APP }));
    city.run(20);
    assert_eq!((city.starts("cron"), egress(&city, Job::Web(0))), (0, None));

    city.run(60);
    assert_eq!(city.starts("cron"), 1);
}

#[test]
fn a_push_keeps_an_application_quiet_and_its_build_can_download() {
    let mut city = quiet_shop();
    city.started.clear();
    let package = city.upload();
    city.change(|app| {
        app.template.package = package;
        app.template.program.needs_build = true;
    });

    (0..3).for_each(|_| city.schedule());
    assert_eq!(egress(&city, Job::Build), None);

    city.settle();
    assert_eq!((city.status().live, egress(&city, Job::Web(0))), (Some(2), Some(Policy::default())));
    assert!(!city.started.is_empty() && city.started.iter().all(|order| order.is_quiet));
}

#[test]
fn a_rehearsed_city_is_quiet_until_a_project_is_activated() {
    let mut city = ControlPlane::with_shop(|_| {});
    city.town.state.expect_rehearsal();
    city.change(every_minute);
    city.run(130);
    assert!(city.starts("cron") == 0 && egress(&city, Job::Web(0)).is_some());

    city.ask(Command::Activate(Activate { subject: Subject::Project(town::PROJECT) }));
    city.run(70);
    assert!(city.starts("cron") > 0 && egress(&city, Job::Web(0)).is_none());
}
