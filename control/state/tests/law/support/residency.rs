//! Script commands for data residency and holdings.

use scp_model::{
    Command, ImageId, KeypairId, Kind, Name, ProjectId, ResourceKey, Subject, VmId,
    command::{
        Abroad, Access, Attempt, AuditConflict, AuditPoint, AuditWitness, ConfirmErasure, CountersignAudit,
        RecordAccess, RecordAttempt, SetController, SetDataClass, SetDataRules, SetLegalBasis,
    },
    compliance::residency::{DataRules, Policy},
};

use super::{Line, World, resources};

pub fn command(world: &mut World, line: &Line<'_>) -> Option<Command> {
    Some(match line.verb {
        "data-rules" => {
            let project = ProjectId::from_u128(world.number("project", line.subject(0)));
            let classes = line.setting("classes").unwrap_or("internal").split(',');
            let classes = classes.filter(|class| !class.is_empty());
            let clauses = line.setting("policy").unwrap_or_default().split(';').filter(|it| !it.is_empty());
            let rules = DataRules {
                classes: classes.map(|class| class.parse().expect("a class")).collect(),
                policy: Policy { clauses: clauses.map(|clause| clause.parse().expect("a clause")).collect() },
            };

            let moves_data = line.subjects.get(1) == Some(&"move");
            Command::SetDataRules(Box::new(SetDataRules { project, rules, moves_data }))
        }
        "data-class" => {
            let subject = subject(world, line);
            let class = Some(line.subject(2)).filter(|class| *class != "-");
            let class = class.map(|class| class.parse().expect("a class"));
            Command::SetDataClass(SetDataClass { subject, class })
        }
        "law" => {
            let basis = Some(line.subject(1)).filter(|basis| *basis != "-");
            Command::SetLegalBasis(SetLegalBasis {
                country: line.subject(0).parse().expect("a country"),
                basis: basis.map(|basis| basis.parse().expect("a legal basis")),
            })
        }
        "look" => {
            let subject = subject(world, line);
            let question = line.setting("question").map(|bytes| bytes.parse().expect("a number of bytes"));
            let abroad = question.map(|bytes| Abroad {
                city: Name::new("valladolid").expect("a name"),
                user: Some("ana".into()),
                question: "/".repeat(bytes),
            });
            Command::RecordAccess(Box::new(RecordAccess { access: Access::Console, subject, abroad }))
        }
        "attempt" => Command::RecordAttempt(Box::new(RecordAttempt {
            attempt: match line.setting("staff") {
                Some(directory) => Attempt::StaffLogin { directory: Name::new(directory).ok() },
                None => Attempt::Login,
            },
            subject: Subject::City,
            who: Some(line.subject(0).to_owned()),
            failure: Some("wrong password".into()),
            omitted: 0,
        })),
        "countersign" => {
            let index = line.subject(1).parse().expect("an index");
            let theirs = AuditPoint { index, hash: Default::default() };
            let conflict = line.setting("conflict").map(|_| AuditConflict::Theirs(theirs));
            let (signed_at, document) = (world.state.time, "signed".into());
            Command::CountersignAudit(Box::new(CountersignAudit {
                treaty: resources::id(world, Kind::Treaty, line.subject(0)),
                witness: AuditWitness { theirs, ours: None, signed_at, document, conflict },
            }))
        }
        "export" => {
            let city = line.setting("to").map(|city| Name::new(city).expect("a name"));
            let abroad = city.map(|city| Abroad { city, user: Some("ana".into()), question: String::new() });
            let (access, subject) = (Access::Export, subject(world, line));
            Command::RecordAccess(Box::new(RecordAccess { access, subject, abroad }))
        }
        "erased" => Command::ConfirmErasure(ConfirmErasure {
            copies: line.subjects.iter().map(|number| number.parse().expect("a number")).collect(),
            node: line.setting("on").map(|name| world.node(name)),
        }),
        "controller" => Command::SetController(SetController { controller: line.subjects.join(" ") }),
        _ => return None,
    })
}

/// Parses `KIND NAME`.
pub fn subject(world: &mut World, line: &Line<'_>) -> Subject {
    let name = line.subject(1);
    match line.subject(0) {
        "vm" => Subject::Vm(VmId::from_u128(world.number("vm", name))),
        "image" => Subject::Image(ImageId::from_u128(world.number("image", name))),
        "node" => Subject::Node(world.node(name)),
        "project" => Subject::Project(ProjectId::from_u128(world.number("project", name))),
        "keypair" => Subject::Keypair(KeypairId::from_u128(world.number("keypair", name))),
        "city" => Subject::City,
        kind => {
            let kind = Kind::from_word(kind).expect("vm, image or a kind of resources");
            Subject::Resource(ResourceKey { kind, id: resources::id(world, kind, name) })
        }
    }
}

/// Prints each node's current, past and misplaced holdings.
pub fn holdings(world: &World) -> String {
    let state = &world.state;
    let name = |node| state.nodes.get(node).map_or_else(String::new, |node| node.profile.name.to_string());
    let now = state.residency.holdings.iter().map(|((node, holding), held)| {
        format!("{}: {holding} {} since {}\n", name(node), held.name, held.since.0)
    });

    let past = state.residency.past_holdings.iter().map(|it| {
        let (since, until) = (it.held.since.0, it.until.0);
        format!("{}: {} {} from {since} until {until}\n", it.node_name, it.holding, it.held.name)
    });

    let misplaced = state.misplaced(state.time);
    let misplaced = misplaced.iter().map(|it| format!("misplaced: {}\n", state.describe(it)));
    let mut lines: Vec<String> = now.chain(past).chain(misplaced).collect();
    lines.sort();
    lines.concat()
}

/// Prints the outside copies, which the city does not manage.
pub fn outside(world: &World) -> String {
    let state = &world.state;
    let lines = state.residency.outside.iter().map(|(number, it)| {
        let class = state.class_of_outside(it).map_or("the city's", |class| class.word());
        let country = it.country.map_or_else(|| "unknown".into(), |country| country.to_string());
        let end = match (&it.end, state.forbids_outside(it, state.time)) {
            (Some(end), _) => {
                format!("; ended by {}", end.confirmed_by.as_deref().unwrap_or("a new holding"))
            }
            (None, Some(forbidden)) => format!("; forbidden by {forbidden}"),
            (None, None) => String::new(),
        };
        format!("{number}: {} {} ({class}), {} ({country}){end}\n", it.content.word(), it.name, it.place)
    });

    lines.collect()
}
