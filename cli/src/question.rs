//! The question before a change, with the consequences that the city's dry run reports. A change is a function of a
//! client, so the same code makes the request that is tried and the request that is sent.

use scp_client::{
    client::{self, Client, ClientError},
    problem::Code,
    v1::{DryRunResult, Problem},
};

use crate::{app::App, error::Result, output::Out, terminal};

impl App {
    /// Asks as [`Self::confirm`] does, and then makes the change.
    pub async fn confirm_change<T>(
        &self,
        question: &str,
        yes: bool,
        change: impl AsyncFn(&Client) -> client::Result<T>,
    ) -> Result<T> {
        self.confirm(question, yes, &change).await?;
        Ok(change(self.client().await?).await?)
    }

    /// Shows what the change would do, and asks. With `yes` it does neither.
    pub async fn confirm<T>(
        &self,
        question: &str,
        yes: bool,
        change: impl AsyncFn(&Client) -> client::Result<T>,
    ) -> Result<()> {
        if !yes {
            self.show_dry_run(change).await?;
        }
        terminal::confirm(question, yes)
    }

    /// Prints the consequences of a change. At a terminal, fails with the refusal that the change would get.
    pub async fn show_dry_run<T>(&self, change: impl AsyncFn(&Client) -> client::Result<T>) -> Result<()> {
        // The consequences belong to the question, which `--quiet` does not hide.
        let out = Out { quiet: false, ..self.out };
        let DryRunResult { consequences, refusal } = match self.client().await?.rehearse(change).await {
            Ok(result) => result,
            Err(error) if error.problem().is_some_and(has_no_dry_run) => return Ok(()),
            // The change may still work: a city without a quorum can be shut down.
            Err(error) => {
                out.talk(format!("warning: the consequences are unknown: {error}"));
                return Ok(());
            }
        };

        for consequence in consequences {
            out.talk(&consequence.text);
        }

        match refusal {
            // The request itself opens the approval, and a script's exit code says that it has not confirmed.
            Some(refusal) if refusal.code == Code::ApprovalNeeded.text() || !terminal::is_there() => {
                out.talk(format!("warning: {refusal}"));
                Ok(())
            }
            Some(refusal) => Err(ClientError::Problem(Box::new(refusal)).into()),
            None => Ok(()),
        }
    }
}

/// Release 0.4 lacks the route.
fn has_no_dry_run(problem: &Problem) -> bool {
    problem.status == 404 || problem.code == Code::NoDryRun.text()
}
