//! Makes a new database of the backups of another one, as it was at a moment.

use std::{fs, io, path::Path};

use scp_model::database::Restore;
use tokio::{io::AsyncWriteExt, net::UnixStream};

use super::{
    Vaults,
    keep::CLOCKS_MS,
    remote::{Kept, made_at, reaches},
};
use crate::engine::{Engine, Recovery, whole};

/// The engine has that database's passwords, and gives itself the new one. `logs` is a directory that it sees as `/data/restore`.
pub(crate) async fn restore(
    vaults: &Vaults,
    from: &Restore,
    (engine, password): (&dyn Engine, &str),
    logs: &Path,
) -> io::Result<()> {
    let found = vaults.found(from.of).await;
    let to = from.to.or(from.aside);
    let best = found.iter().filter_map(|kept| {
        let is_early = |full: &&str| to.is_none_or(|to| kept.done_at(full).is_some_and(|done| done <= to));
        Some((kept.fulls().rfind(is_early)?.to_owned(), kept))
    });
    let best = best.max_by_key(|(full, kept)| (full.clone(), kept.names.len()));
    let (full, kept) = best
        .ok_or_else(|| io::Error::other("no server that is up has a backup of it from before that time"))?;
    take_full(vaults, from, (kept, &full), engine).await?;
    let _ = fs::remove_dir_all(logs);
    fs::create_dir(logs)?;
    // The next backup of everything says how far logs had come then. Logs may have been late: their times say less.
    let is_later = |full: &&str| to.is_some_and(|to| made_at(full) > to.plus_ms(CLOCKS_MS));
    let enough = kept.fulls().find(is_later).map_or(u64::MAX, reaches);
    let since = made_at(&full);
    let is_needed = |name: &str| made_at(name).plus_ms(CLOCKS_MS) >= since && reaches(name) <= enough;
    let aside: Vec<(&str, &str)> = from.aside.into_iter().flat_map(|at| kept.aside_at(at)).collect();
    if from.aside.is_some() && aside.is_empty() {
        return Err(io::Error::other("what was set aside then is on no server that is up"));
    }
    // A later primary may have the beginning of a file that was set aside as a whole: that one is the last to be written.
    let needed = kept.logs().filter(|(name, _)| is_needed(name)).chain(aside.iter().copied());
    for (name, file) in needed {
        let path = logs.join(format!("{file}.zst"));
        let mut to = tokio::fs::File::create(&path).await?;
        vaults.get((kept.place, from.of), (&from.secret, name), &mut to).await?;
        to.flush().await?;
    }
    let aside = aside.into_iter().map(|(_, file)| file.to_owned()).collect();
    engine.recover(&Recovery { to: from.to, aside, password: password.to_owned() }).await?;
    fs::remove_dir_all(logs)
}

async fn take_full(
    vaults: &Vaults,
    from: &Restore,
    (kept, name): (&Kept, &str),
    engine: &dyn Engine,
) -> io::Result<()> {
    let (mut near, far) = UnixStream::pair()?;
    let far = whole(far.into_std()?)?;
    let opened = async move {
        let opened = vaults.get((kept.place, from.of), (&from.secret, name), &mut near).await;
        // Without its end the engine would wait for more.
        drop(near);
        opened
    };
    let (unpacked, opened) = tokio::join!(engine.unpack(far), opened);
    opened.and(unpacked)
}
