//! Commands for projects' data rules and countries' legal bases.

use scp_client::v1;
use scp_model::Level;

use crate::{
    app::App,
    error::Result,
    output::{fields, table},
};

/// What is given is set, the rest stays.
#[derive(Debug, clap::Args)]
pub struct Rules {
    /// A class of data that the project has: public, internal, personal or special; may be repeated
    #[arg(long = "class", value_name = "CLASS", value_delimiter = ',')]
    classes: Vec<String>,
    /// Where data of a class, and of all that are more sensitive, may be: CLASS:PLACE,PLACE with home, eea, adequacy and
    /// countries as places; may be repeated
    #[arg(long = "clause", value_name = "CLAUSE", conflicts_with = "anywhere")]
    clauses: Vec<String>,
    /// Remove all clauses
    #[arg(long)]
    anywhere: bool,
    /// Move data that is elsewhere first; the new rules are in force when that is done
    #[arg(long = "move")]
    moves_data: bool,
}

impl Rules {
    fn request(&self) -> Option<v1::DataRulesSet> {
        if self.classes.is_empty() && self.clauses.is_empty() && !self.anywhere {
            return None;
        }

        Some(v1::DataRulesSet {
            classes: (!self.classes.is_empty()).then(|| self.classes.clone()),
            policy: (self.anywhere || !self.clauses.is_empty()).then(|| self.clauses.clone()),
            move_data: self.moves_data,
        })
    }
}

pub async fn policy(app: &App, project: &str, rules: &Rules) -> Result<()> {
    let client = app.client().await?;
    let Some(mut set) = rules.request() else {
        return print_rules(app, &client.get_data_rules(project).await?);
    };

    // Release 0.4 refuses a request that omits what stays.
    let is_partial = set.classes.is_none() || set.policy.is_none();
    if is_partial && client.status().await?.level < Level::FIFTH.0 {
        complete(&mut set, client.get_data_rules(project).await?.rules);
    }
    print_rules(app, &client.set_data_rules(project, &set).await?)
}

fn complete(set: &mut v1::DataRulesSet, present: v1::DataRules) {
    let clauses = present.policy.into_iter().map(|clause| clause.rule);
    set.classes.get_or_insert(present.classes);
    set.policy.get_or_insert_with(|| clauses.collect());
}

/// How sensitive one thing is.
#[derive(Debug, clap::Args)]
pub struct Classify {
    /// vm, image, volume, database or app
    #[arg(value_name = "KIND", value_parser = ["vm", "image", "volume", "database", "app"])]
    kind: String,
    /// Its name or id
    name: String,
    /// public, internal, personal, special, or default: as its project says
    class: String,
}

pub async fn classify(app: &App, args: &Classify) -> Result<()> {
    let client = app.client().await?;
    let project = app.project().unwrap_or_else(|| "default".into());
    let class = Some(args.class.clone()).filter(|class| class != "default");
    let set = v1::DataClassSet { kind: args.kind.clone(), name: args.name.clone(), class };
    client.set_data_class(&project, &set).await?;

    let says =
        if args.class == "default" { "data as its project says" } else { &format!("{} data", args.class) };
    app.out.talk(format!("The {} {} holds {says}.", args.kind, args.name));
    Ok(())
}

fn print_rules(app: &App, data: &v1::ProjectData) -> Result<()> {
    app.out.data(data, show)?;
    if data.next.is_some() {
        app.out.talk(
            "The next rules come into force when all data is where they allow it. New data obeys them now.",
        );
    }

    data.misplaced.iter().for_each(|what| app.out.talk(format!("To be moved: {what}")));
    Ok(())
}

fn show(data: &v1::ProjectData) -> String {
    let clauses = |rules: &v1::DataRules| {
        let clauses = rules.policy.iter().enumerate();
        let clauses = clauses.map(|(at, clause)| format!("{}. {} ({})", at + 1, clause.text, clause.rule));
        let clauses: Vec<String> = clauses.collect();
        if clauses.is_empty() { "data may be everywhere".into() } else { clauses.join("\n") }
    };

    let mut rows = vec![
        ("project", data.project.name.clone()),
        ("classes of data", data.rules.classes.join(", ")),
        ("policy", clauses(&data.rules)),
    ];

    if let Some(next) = &data.next {
        rows.push(("next classes", next.classes.join(", ")));
        rows.push(("next policy", clauses(next)));
    }

    fields(rows)
}

/// The law that protects personal data in a country.
#[derive(Debug, clap::Args)]
pub struct Law {
    /// The country, for example GB; without it, all in which the city has nodes
    country: Option<String>,
    /// The legal basis there: eea, adequacy, adequacy:YYYY-MM-DD (the day on which it ends), none, or default: what the platform knows
    #[arg(requires = "country")]
    basis: Option<String>,
}

pub async fn law(app: &App, args: &Law) -> Result<()> {
    let client = app.client().await?;
    if let (Some(country), Some(basis)) = (&args.country, &args.basis) {
        let basis = Some(basis.clone()).filter(|basis| basis != "default");
        client.set_legal_basis(country, &v1::LegalBasisSet { basis }).await?;
    }

    let mut all = client.list_legal_bases().await?.items;
    all.retain(|basis| args.country.as_ref().is_none_or(|country| *country == basis.country));
    app.out.data(&all, |all| {
        table(
            ["COUNTRY", "LAW", "SET BY HAND", "NODES"],
            all.iter().map(|basis| {
                let nodes = basis.nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>();
                let is_set = if basis.is_set { "yes" } else { "no" };
                [basis.country.clone(), basis.basis.clone(), is_set.into(), nodes.join(", ")]
            }),
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_for_release_0_4_repeats_what_stays() {
        let clause = v1::Clause { rule: "personal:home".into(), text: String::new() };
        let present = v1::DataRules { classes: vec!["personal".into()], policy: vec![clause] };

        for (given, classes, policy) in [
            (json!({ "classes": ["public"] }), json!(["public"]), json!(["personal:home"])),
            (json!({ "policy": [] }), json!(["personal"]), json!([])),
        ] {
            let mut set: v1::DataRulesSet = serde_json::from_value(given).unwrap();
            complete(&mut set, present.clone());
            assert_eq!(json!(set), json!({ "classes": classes, "policy": policy, "move_data": false }));
        }
    }
}
