//! Serves the requests of a [sandboxed job](scp_workflow::job::sandboxed). A malicious dump can take over the
//! database client, so the job gets only its own file and its own database or share, or
//! what its project may reach.

use std::{io, sync::OnceLock};

use futures::{StreamExt, TryStreamExt, stream::FuturesUnordered};
use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    run::{Run, persist},
};
use scp_backend::{ByteStream, Consistency, Duplex, JobConnections};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Command, ImageId, Kind, ProjectId, ResourceId, ResourceKey, Subject,
    command::Access,
    image::Image,
    operation::{OperationUpdate, Workflow},
};
use scp_workflow::{
    Error, Exit, Result,
    job::{
        Job, Outcome, SILENCE_MAX,
        sandboxed::{Ask, JobParameters},
    },
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_bidirectional_with_sizes},
    sync::Mutex,
    time::sleep,
};
use tokio_util::io::ReaderStream;

use super::{files, outside, queue::take_slot};
use crate::{admission::import::watched, texts};

const ASK_BYTES_MAX: u64 = 64 << 10;
const BUFFER_BYTES: usize = 256 << 10;
const CONNECTIONS_MAX: usize = 16;

type Connection = BufReader<Box<dyn Duplex>>;

pub(crate) enum Input {
    Stored(Box<Image>),
    /// The length and stream of an HTTP request's body, which can be read only once, from its start.
    Uploaded(u64, Mutex<Option<ByteStream>>),
}

impl Input {
    fn length(&self) -> u64 {
        match self {
            Self::Stored(file) => files::length(file),
            Self::Uploaded(length, _) => *length,
        }
    }
}

struct Served<'a> {
    run: &'a Run,
    project: Option<ProjectId>,
    call: Call,
    job: Job,
    database: Option<ResourceKey>,
    input: Option<Input>,
    /// The id of the job's output file. The next field has the command that records the file once it is completely stored.
    output: OnceLock<ImageId>,
    stored: OnceLock<Command>,
    outcome: OnceLock<Outcome>,
}

fn failed(error: impl ToString) -> Error {
    Error::failed("the job on the server has failed")
        .because(error.to_string())
        .remedy(texts::job_try_again_or_direct())
}

fn lacks_room(problem: &Problem) -> bool {
    [Code::DiskFull, Code::QuotaExceeded].iter().any(|code| problem.code == code.text())
}

/// On this error `scpctl` streams a dump itself, so a project can always export its data. Other jobs need the room.
fn no_room(problem: Problem, job: &Job) -> Error {
    let mut refusal = Problem::new(Code::NoRoom, problem.detail);
    if matches!(job, Job::ExportDump(_)) {
        return refusal.remedy("Repeat the export with --direct.").into();
    }

    refusal.remedy = problem.remedy;
    refusal.into()
}

pub(super) async fn run(run: &Run, work: &Workflow, job: Job, file: &str) -> Result<Outcome> {
    // Skip the job if an earlier attempt has already stored its output. An operation writes at most one file.
    if let Some(id) = run.record().and_then(|record| record.files().next())
        && job.has_output()
    {
        return Ok(Outcome { file: Some(id.to_string()), ..Outcome::default() });
    }

    let input = work.files.iter().find(|id| id.to_string() == file);
    let input = input.and_then(|id| run.call.state.compute.images.get(id));
    if input.is_none() && job.has_input() {
        return Err(Error::not_found("the uploaded file is gone").remedy(texts::job_upload_again()));
    }

    execute(run, work.project, job, input.map(|image| Input::Stored(Box::new(image.clone())))).await
}

/// Unpacks a tar archive into a share while it is uploaded, so that no server stores the archive.
pub async fn unpack(
    call: Call,
    project: Option<ProjectId>,
    share: ResourceId,
    length: u64,
    archive: ByteStream,
) -> Result<()> {
    let job = Job::UnpackShare(share.to_string());
    let input = Input::Uploaded(length, Mutex::new(Some(archive)));
    execute(&Run::unrecorded(call), project, job, Some(input)).await.map(drop)
}

/// Runs a job. Its output is stored in `project`.
pub(crate) async fn execute(
    run: &Run,
    project: Option<ProjectId>,
    job: Job,
    input: Option<Input>,
) -> Result<Outcome> {
    let shared = &run.call.server.shared;
    let mut call = run.step();
    let _slot =
        take_slot(run, &shared.runners.jobs, project, "other imports and exports on its server").await?;
    call.renew(Consistency::Stale).await?;

    let database = match job.login() {
        Some(login) => {
            let found = call.find_resource(Kind::Database, &login.id, None)?;
            call.may(Action::ResourceManage, found.project.map_or(Scope::City, Scope::Project))?;
            let access = if job.has_input() { Access::DatabaseImport } else { Access::DatabaseConnection };
            call.look(access, Subject::Resource(found.key())).await?;
            Some(found.key())
        }
        None => None,
    };

    run.expect_bytes(input.as_ref().map_or(0, Input::length));
    let jobs = shared.options.jobs.as_ref().ok_or_else(|| failed("this server runs no jobs"))?;
    let connections = jobs.start(share_of(&call, &job).await?).await.map_err(failed)?;

    let served = Served {
        run,
        project,
        call,
        job,
        database,
        input,
        output: OnceLock::new(),
        stored: OnceLock::new(),
        outcome: OnceLock::new(),
    };
    tokio::select! {
        ended = served.serve_all(connections) => ended?,
        () = served.await_silence() => return Err(failed(format!("it moved no data for {} hours", SILENCE_MAX.as_secs() / 3600))),
    }

    let outcome = served.outcome.into_inner().ok_or_else(|| failed("it ended without a result"))?;
    let Some((id, command)) = served.output.get().zip(served.stored.get()) else {
        return if served.job.has_output() {
            Err(failed("it wrote no file"))
        } else {
            Ok(Outcome { file: None, ..outcome })
        };
    };

    let committed = persist(&run.live, || async { served.call.clone().commit(command.clone()).await }).await;
    committed.map_err(
        |problem| if lacks_room(&problem) { no_room(problem, &served.job) } else { problem.into() },
    )?;
    files::await_replica(&served.call, *id).await;
    Ok(Outcome { file: Some(id.to_string()), ..outcome })
}

/// Returns the share that the job writes to, after checking the user's permission.
async fn share_of(call: &Call, job: &Job) -> Result<Option<ResourceId>> {
    let Job::UnpackShare(id) = job else { return Ok(None) };
    let found = call.find_resource(Kind::Volume, id, None)?;
    call.may(Action::ResourceManage, found.project.map_or(Scope::City, Scope::Project))?;
    call.may_pass_here(Subject::Resource(found.key()))?;
    call.may_read(Access::Content, Subject::Resource(found.key())).await?;

    if !call.state.is_share_in_use(found.id) {
        return Err(failed("its volume is no share"));
    }
    Ok(Some(found.id))
}

impl Served<'_> {
    /// Returns when the job has ended, and its output is stored.
    async fn serve_all(&self, mut connections: JobConnections) -> Result<()> {
        let mut open = FuturesUnordered::new();
        while self.outcome.get().is_none() || self.output.get().is_some() != self.stored.get().is_some() {
            tokio::select! {
                next = connections.try_next(), if self.outcome.get().is_none() && open.len() < CONNECTIONS_MAX => {
                    let Some(connection) = next.map_err(failed)? else { break };
                    open.push(self.serve(BufReader::new(connection)));
                }
                Some(served) = open.next() => served?,
            }
        }

        Ok(())
    }

    /// Returns when the job has moved no data for [`SILENCE_MAX`].
    async fn await_silence(&self) {
        let mut before = None;
        loop {
            let done = Some(self.run.live.borrow().progress.done_bytes);
            if before == done {
                return;
            }
            before = done;
            sleep(SILENCE_MAX).await;
        }
    }

    async fn serve(&self, mut connection: Connection) -> Result<()> {
        let mut line = String::new();
        let mut reply = Value::Null;
        (&mut connection).take(ASK_BYTES_MAX).read_line(&mut line).await.map_err(failed)?;
        match serde_json::from_str(&line).map_err(failed)? {
            Ask::Input(offset) => return self.send_input(connection, offset).await,
            Ask::Output => return self.store_output(connection).await,
            Ask::Tunnel => return self.connect(connection).await,
            Ask::Order => {
                reply = json!(JobParameters {
                    job: self.job.clone(),
                    input_bytes: self.input.as_ref().map_or(0, Input::length)
                });
            }
            Ask::Say(text) => self.run.say(text),
            Ask::End(outcome, codes) => {
                codes.report();
                drop(self.outcome.set(outcome?));
            }
            Ask::Save(checkpoint) => {
                if checkpoint.publishes {
                    self.run.update(OperationUpdate::Publish).await?;
                }
                let name = self.job.checkpoint_name();
                let value = format!("{:.64}", checkpoint.value);
                self.run.update(OperationUpdate::Checkpoint { name, value }).await?;
            }
        }

        connection.write_all(reply.to_string().as_bytes()).await.map_err(failed)
    }

    async fn send_input(&self, mut connection: Connection, offset: u64) -> Result<()> {
        let bytes = match &self.input {
            Some(Input::Stored(file)) => Some(files::read(&self.call, file, offset).await?),
            Some(Input::Uploaded(_, body)) => {
                let body = body.lock().await.take();
                if offset == 0 { body } else { None }
            }
            None => None,
        };

        let unreadable = |error: io::Error| {
            let exit =
                if error.kind() == io::ErrorKind::InvalidData { Exit::Usage } else { Exit::Unavailable };
            Error::new(exit, "file", format!("the uploaded file cannot be read: {error}"))
                .remedy(texts::job_upload_again())
        };

        let mut bytes = bytes.ok_or_else(|| failed("it has no input"))?;
        let mut position = offset;
        while let Some(chunk) = bytes.try_next().await.map_err(unreadable)? {
            for piece in chunk.chunks(BUFFER_BYTES / 4) {
                // A failed write is not an error: the job closes the connection when it seeks.
                let Ok(()) = connection.write_all(piece).await else { return Ok(()) };
                position += piece.len() as u64;
                self.run.live.send_modify(|live| live.progress.done_bytes = position);
            }
        }

        Ok(())
    }

    async fn store_output(&self, connection: Connection) -> Result<()> {
        let id = self.run.image_id();
        let live = self.run.live.clone();
        let no_output = || failed("it has no output");
        let project = self.project.ok_or_else(no_output)?;
        if !self.job.has_output() {
            return Err(no_output());
        }
        // A job writes at most one file.
        self.output.set(id).map_err(|_| no_output())?;

        let count = move |chunk: &bytes::Bytes| {
            live.send_modify(|live| live.progress.done_bytes += chunk.len() as u64)
        };
        let bytes = Box::pin(ReaderStream::with_capacity(connection, BUFFER_BYTES).inspect_ok(count));

        let stored = files::store(&self.call, id, project, files::NAME, 0, bytes).await;
        let stored =
            stored.map_err(
                |problem| if lacks_room(&problem) { no_room(problem, &self.job) } else { failed(problem) },
            );
        let _ = self.stored.set(stored?);
        Ok(())
    }

    async fn connect(&self, mut connection: Connection) -> Result<()> {
        if let (Job::Source(job), Some(project)) = (&self.job, self.project) {
            return outside::serve(&self.call.state, project, job, connection).await;
        }

        let key = self.database.ok_or_else(|| failed("it has no database"))?;

        // Commit a progress update to check that this runner has not been replaced. A replaced runner's job
        // must not connect, because it would empty the database that the new runner is loading.
        let progress = self.run.live.borrow().progress;
        self.run.update(OperationUpdate::Progress(progress)).await?;
        let mut database = self.call.cluster().connect_database(key.id).await.map_err(Problem::from)?;
        if self.job.has_input() {
            database = watched(self.call.clone(), Subject::Resource(key), database);
        }

        // Ignore errors: the database's client program reports a lost connection itself.
        let _ =
            copy_bidirectional_with_sizes(&mut connection, &mut database, BUFFER_BYTES, BUFFER_BYTES).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Code, Job, Problem, no_room};

    #[test]
    fn a_job_that_is_no_export_keeps_the_remedy_for_a_full_disk() {
        let full = Problem::new(Code::DiskFull, "full").remedy("purge");
        let error = no_room(full, &Job::UnpackShare(String::new()));
        assert!(error.remedy.is_some_and(|remedy| remedy.contains("purge")));
    }
}
