//! The question before a change, with the consequences that the city's dry run reports. A change is a function of a
//! client, so the same code makes the request that is tried and the request that is sent.

use scp_client::{
    client::{self, Client, ClientError},
    problem::Code,
    v1::{ConsequenceEffect, DryRunResult, Problem},
};

use crate::{app::App, error::Result, output::Out, terminal};

/// The option of a command that asks only if its change is disruptive.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Consent {
    /// Do not ask at a terminal, even if the change interrupts or deletes something
    #[arg(long, short)]
    pub yes: bool,
}

impl Consent {
    /// Scripts are never asked.
    fn is_given(self) -> bool {
        self.yes || !terminal::is_there()
    }
}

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

    /// Asks as [`Self::confirm`] does, but only at a terminal, and only if the change interrupts, deletes or alters something for good.
    pub async fn confirm_disruption<T>(
        &self,
        question: &str,
        consent: Consent,
        change: impl AsyncFn(&Client) -> client::Result<T>,
    ) -> Result<()> {
        if consent.is_given() {
            return Ok(());
        }

        let result = self.dry_run(change).await?;
        if !result.consequences.iter().any(|consequence| is_disruptive(consequence.effect)) {
            return Ok(());
        }

        self.show_consequences(result)?;
        terminal::confirm(question, consent.yes)
    }

    /// Shows what the change would do, also to a script, and asks only at a terminal.
    pub async fn announce<T>(
        &self,
        question: &str,
        consent: Consent,
        change: impl AsyncFn(&Client) -> client::Result<T>,
    ) -> Result<()> {
        let result = self.dry_run(change).await?;
        if consent.is_given() {
            // The request itself reports a refusal.
            return self.show_consequences(DryRunResult { refusal: None, ..result });
        }

        let asks = result.consequences.iter().any(|consequence| is_disruptive(consequence.effect));
        self.show_consequences(result)?;
        terminal::confirm(question, !asks)
    }

    /// Prints the consequences of a change. At a terminal, fails with the refusal that the change would get.
    pub async fn show_dry_run<T>(&self, change: impl AsyncFn(&Client) -> client::Result<T>) -> Result<()> {
        self.show_consequences(self.dry_run(change).await?)
    }

    /// The result is empty if the city cannot tell.
    async fn dry_run<T>(&self, change: impl AsyncFn(&Client) -> client::Result<T>) -> Result<DryRunResult> {
        match self.client().await?.rehearse(change).await {
            Ok(result) => Ok(result),
            Err(error) if error.problem().is_some_and(has_no_dry_run) => Ok(DryRunResult::default()),
            // The change may still work: a city without a quorum can be shut down.
            Err(error) => {
                self.question_out().talk(format!("warning: the consequences are unknown: {error}"));
                Ok(DryRunResult::default())
            }
        }
    }

    /// The consequences belong to the question, which `--quiet` does not hide.
    fn question_out(&self) -> Out {
        Out { quiet: false, ..self.out }
    }

    fn show_consequences(&self, result: DryRunResult) -> Result<()> {
        let out = self.question_out();
        let DryRunResult { consequences, refusal } = result;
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

fn is_disruptive(effect: ConsequenceEffect) -> bool {
    use ConsequenceEffect::{Alters, Deletes, Interrupts, Replaces, Trashes};
    matches!(effect, Deletes | Replaces | Trashes | Interrupts | Alters)
}

/// Release 0.4 lacks the route.
fn has_no_dry_run(problem: &Problem) -> bool {
    problem.status == 404 || problem.code == Code::NoDryRun.text()
}
