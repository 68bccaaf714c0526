//! Routes for egress rules: the destinations in the servers' networks that a project's VMs may reach.

use std::collections::BTreeSet;

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::Invalid,
    view::project_reference,
};
use scp_model::{
    Command, ProjectId, Subject,
    command::ChangeEgress,
    network::{egress::Allowance, spec},
};

use super::port::protocol_text;
use crate::{
    body::{Body, Params},
    v1::{self, Problem},
};

pub(crate) async fn show_egress(call: Call, Params(query): Params<v1::OneQuery>) -> Answer {
    shown(&call, project(&call, &query)?)
}

pub(crate) async fn change_egress(
    mut call: Call,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::EgressChange>,
) -> Answer {
    let project = project(&call, &query)?;
    call.may(Action::ProjectManage, Scope::City)?;
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| shown(&call, project));
    }

    let mut invalid = Invalid::default();
    let allow = allowances("allow", &body.allow, &mut invalid);
    let revoke = allowances("revoke", &body.revoke, &mut invalid);
    let before = &call.made(call.state.tenancy.projects.get(&project))?.egress;

    // Refuse to revoke a rule that does not exist. A wider rule may still allow the traffic, so success would
    // be misleading.
    for missing in revoke.difference(before) {
        let v1::EgressRule { to, protocol } = rule(missing);
        invalid.add(
            "revoke",
            format!("there is no rule for {protocol} to {to}; see them: scpctl network allowed"),
        );
    }

    invalid.finish()?;
    call.commit(Command::ChangeEgress(Box::new(ChangeEgress { project, allow, revoke }))).await?;
    shown(&call, project)
}

fn project(call: &Call, query: &v1::OneQuery) -> Result<ProjectId, Problem> {
    Ok(call.project_for(Action::ProjectRead, query.project.as_deref())?.id)
}

fn allowances(field: &str, rules: &[v1::EgressRule], invalid: &mut Invalid) -> BTreeSet<Allowance> {
    let allowance = |rule: &v1::EgressRule| {
        let to = invalid.take(field, rule.to.parse());
        let protocol = invalid.take(field, spec::protocol(&rule.protocol));
        Some(Allowance { to: to?, protocol: protocol? })
    };
    rules.iter().filter_map(allowance).collect()
}

fn rule(allowance: &Allowance) -> v1::EgressRule {
    v1::EgressRule { to: allowance.to.to_string(), protocol: protocol_text(allowance.protocol) }
}

fn shown(call: &Call, project: ProjectId) -> Answer {
    let allowed = call.made(call.state.tenancy.projects.get(&project))?.egress.iter().map(rule).collect();
    call.one(
        Subject::Project(project),
        &v1::Egress { project: project_reference(&call.state, project), allowed },
    )
}
