//! `scpctl explain VM`: explains a VM's placement, or why it is pending. Also `scpctl volume explain` and `scpctl db explain`.

use scp_client::v1;

use crate::{
    app::App,
    error::{Exit, Result},
    output::{clean, table},
};

/// Why a VM or an application is where it is, or waits: the reason for each node, and the remedy
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name or id of the VM or the application
    #[arg(value_name = "NAME")]
    name: String,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    match explain(&args.name, app).await {
        Err(no_vm) if no_vm.exit == Exit::NotFound => {
            let of_app = copies::<v1::App>(&args.name, app).await;
            of_app.map_err(|error| if error.exit == Exit::NotFound { no_vm } else { error })
        }
        of_vm => of_vm,
    }
}

pub async fn explain(vm: &str, app: &App) -> Result<()> {
    let explanation = app.client().await?.explain_vm(vm, app.within(vm).as_deref()).await?;
    app.out.data(&explanation, render)
}

pub async fn copies<T: v1::ResourceKind>(name: &str, app: &App) -> Result<()> {
    let explanation = app.client().await?.explain_copies::<T>(name, app.within(name).as_deref()).await?;
    app.out.data(&explanation, render_copies)
}

/// Warns when a new volume or database fits on no node. Errors are ignored: its creation has succeeded.
pub async fn warn_if_unplaceable<T: v1::ResourceKind>(id: &str, app: &App) {
    if let Ok(client) = app.client().await
        && let Ok(explanation) = client.explain_copies::<T>(id, None).await
        && !explanation.nodes.iter().any(|verdict| verdict.feasible)
    {
        app.out.talk(render_copies(&explanation).trim_end());
    }
}

fn render_copies(explanation: &v1::CopiesExplanation) -> String {
    text(&explanation.summary, &explanation.nodes, explanation.remedy.as_deref())
}

pub fn render(explanation: &v1::Explanation) -> String {
    text(&explanation.summary, &explanation.nodes, explanation.remedy.as_deref())
}

fn text(summary: &str, nodes: &[v1::NodeVerdict], remedy: Option<&str>) -> String {
    let mut text = format!("{}\n", clean(summary));
    if !nodes.is_empty() {
        text.push('\n');
        text.push_str(&table(
            ["NODE", "FEASIBLE", "WHY NOT"],
            nodes.iter().map(|verdict| {
                [
                    verdict.node.name.clone(),
                    if verdict.feasible { "yes" } else { "no" }.into(),
                    verdict.why.clone().unwrap_or_default(),
                ]
            }),
        ));
    }

    if let Some(remedy) = remedy {
        text.push_str(&format!("\nRemedy: {}\n", clean(remedy)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::reference;

    #[test]
    fn an_explanation_has_a_reason_for_each_node_and_the_remedy() {
        let verdict = |name: &str, why: Option<&str>| v1::NodeVerdict {
            node: reference(name),
            feasible: why.is_none(),
            obstacle: why.map(|_| "memory".into()),
            why: why.map(Into::into),
        };

        let explanation = v1::Explanation {
            vm: "id".into(),
            summary: "web waits: no node is feasible.".into(),
            nodes: vec![
                verdict("n1", Some("has 512 MiB of memory free of 2048, 4096 needed")),
                verdict("n2", None),
            ],
            remedy: Some("scpctl node uncordon n2".into()),
        };

        assert_eq!(
            render(&explanation),
            "web waits: no node is feasible.\n\
             \n\
             NODE  FEASIBLE  WHY NOT\n\
             n1    no        has 512 MiB of memory free of 2048, 4096 needed\n\
             n2    yes       -\n\
             \n\
             Remedy: scpctl node uncordon n2\n"
        );
    }
}
