//! Routes for overcommit ratios: how far VM allocations may exceed capacity.

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::Invalid,
};
use scp_model::{Command, Subject, command::SetOvercommit, units};

use crate::{body::Body, v1, view};

pub(crate) async fn show_overcommit(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    call.one(Subject::City, &view::overcommit(call.state.overcommit))
}

pub(crate) async fn set_overcommit(mut call: Call, Body(body): Body<v1::OvercommitSet>) -> Answer {
    call.may(Action::OvercommitManage, Scope::City)?;
    if [body.vcpus_percent, body.memory_percent, body.disk_percent].contains(&None) {
        call.expect_unchanged(Subject::City);
    }

    let before = call.state.overcommit;
    let vcpus_percent = body.vcpus_percent.unwrap_or(before.vcpus_percent);
    let memory_percent = body.memory_percent.unwrap_or(before.memory_percent);
    let disk_percent = body.disk_percent.unwrap_or(before.disk_percent);
    let overcommit = units::Overcommit { vcpus_percent, memory_percent, disk_percent };

    let range = units::Overcommit::PERCENT_RANGE;
    let mut invalid = Invalid::default();
    for (field, percent) in
        [("vcpus_percent", vcpus_percent), ("memory_percent", memory_percent), ("disk_percent", disk_percent)]
    {
        invalid.within(field, percent.into(), (*range.start()).into()..=(*range.end()).into());
    }

    invalid.finish()?;
    call.commit(Command::SetOvercommit(SetOvercommit { overcommit })).await?;
    call.one(Subject::City, &view::overcommit(call.state.overcommit))
}
