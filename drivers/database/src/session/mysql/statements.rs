//! A session's prepared statements. Clients see ids from the proxy, because each engine assigns its own.

use std::{collections::BTreeMap, io, sync::Arc};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    CLOSE, EXECUTE, EXECUTE_MANY, LONG_DATA, PREPARE, RESET,
    replies::{Prepared, Reply, ask},
};
use crate::session::{bytes_at, malformed, wire::Wire};

/// Statement id that means the last prepared statement, for clients that do not wait for the real id.
const LAST: u32 = u32::MAX;

/// The text of a prepared statement. It is dropped if the database has used up its memory in the proxy; the
/// statement then cannot move to another member.
#[derive(Clone, Default)]
pub(super) struct Text(Option<Arc<(Vec<u8>, OwnedSemaphorePermit)>>);

impl Text {
    pub(super) fn bytes(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |kept| &kept.0)
    }
}

#[derive(Default)]
pub(super) struct Statements {
    by_id: BTreeMap<u32, Statement>,
    last_id: u32,
    last_text: Text,
}

struct Statement {
    prepared: Prepared,
    /// Parameter types. Clients send them once, and again when they change.
    types: Vec<u8>,
    engine_lacks_types: bool,
    /// The statement has an open cursor, or has received part of its parameter values.
    is_open: bool,
    is_pinned: bool,
}

impl Statements {
    pub(super) fn announce(&mut self, text: &[u8], memory: &Arc<Semaphore>) -> Text {
        let permit = memory.clone().try_acquire_many_owned(text.len() as u32).ok();
        self.last_text = Text(permit.map(|permit| Arc::new((text.into(), permit))));
        self.last_text.clone()
    }

    /// Adds a statement, and returns the ID by which the client knows it.
    pub(super) fn add(&mut self, prepared: Prepared) -> u32 {
        // Cycle through the positive 31-bit ids, and skip those in use.
        loop {
            self.last_id = self.last_id % (LAST >> 1) + 1;
            if !self.by_id.contains_key(&self.last_id) {
                break;
            }
        }

        let statement = Statement {
            prepared,
            types: Vec::new(),
            engine_lacks_types: false,
            is_open: false,
            is_pinned: false,
        };

        self.by_id.insert(self.last_id, statement);
        self.last_id
    }

    /// Marks the existing statements as impossible to prepare again on another member, which keeps the session from moving.
    pub(super) fn pin(&mut self) {
        self.by_id.values_mut().for_each(|statement| statement.is_pinned = true);
    }

    pub(super) fn count(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn can_move(&self) -> bool {
        !self
            .by_id
            .values()
            .any(|statement| statement.is_open || statement.is_pinned || statement.prepared.text.0.is_none())
    }

    /// Translates a client's command for the engine. Returns the statement's text if the command executes it.
    pub(super) fn translate(&mut self, command: u8, body: &mut Vec<u8>) -> io::Result<Option<Text>> {
        let id = u32::from_le_bytes(bytes_at(body, 0)?);
        let runs = matches!(command, EXECUTE | EXECUTE_MANY);
        match (id, command) {
            // Refuse to close a statement by the placeholder id `LAST`. The engine would drop statements that
            // the proxy still keeps, so the proxy's memory would grow without bound.
            (LAST, CLOSE) => return Err(io::Error::other("a statement is closed without its id")),
            (LAST, _) => return Ok(runs.then(|| self.last_text.clone())),
            _ => {}
        }

        let statement = self.by_id.get_mut(&id);
        // Map an unknown id to 0: the engine has no statement 0, and reports the error itself.
        let engine_id = statement.as_ref().map_or(0, |statement| statement.prepared.id);
        body[..4].copy_from_slice(&engine_id.to_le_bytes());

        let Some(statement) = statement else { return Ok(None) };
        let text = runs.then(|| statement.prepared.text.clone());

        match command {
            EXECUTE => {
                // The body has the id (4 bytes), cursor flags (1), an iteration count (4), a bitmap of NULLs, a flag
                // for whether types follow (1), and the types.
                statement.is_open = bytes_at(body, 4)? != [0];
                let flag_at = 9 + statement.prepared.parameters.div_ceil(8);
                statement.carry_types(body, flag_at, 0x01, flag_at + 1)?;
            }
            // The body has the id (4 bytes), flags (2) of which 0x80 means that types follow, and the types.
            EXECUTE_MANY => statement.carry_types(body, 4, 0x80, 6)?,
            LONG_DATA | RESET => statement.is_open = command == LONG_DATA,
            CLOSE => drop(self.by_id.remove(&id)),
            _ => {}
        }
        Ok(text)
    }

    pub(super) async fn prepare_again(&mut self, engine: &mut Wire) -> io::Result<()> {
        for Statement { prepared, engine_lacks_types, .. } in self.by_id.values_mut() {
            let reply = Reply::Prepared(prepared.text.clone());
            prepared.id = ask(engine, &[&[PREPARE], prepared.text.bytes()], reply).await?.statement;
            *engine_lacks_types = true;
        }
        Ok(())
    }
}

impl Statement {
    /// Saves the parameter types if the command includes them, and inserts the saved types for an engine that
    /// has not seen them.
    fn carry_types(&mut self, body: &mut Vec<u8>, flag_at: usize, flag: u8, at: usize) -> io::Result<()> {
        if self.prepared.parameters == 0 {
            return Ok(());
        }

        let (head, rest) = body.split_at_checked(at).ok_or_else(malformed)?;
        if head[flag_at] & flag != 0 {
            // Each type has two bytes.
            let types = rest.get(..self.prepared.parameters * 2).ok_or_else(malformed)?;
            types.clone_into(&mut self.types);
        } else if self.engine_lacks_types {
            if self.types.is_empty() {
                return Err(io::Error::other("the types of a statement's values are not known"));
            }
            body[flag_at] |= flag;
            body.splice(at..at, self.types.iter().copied());
        }

        self.engine_lacks_types = false;
        Ok(())
    }
}
