//! Adds context to errors.

use std::{fmt::Display, io};

use scp_model::texts;

pub trait Context<T> {
    /// Prefixes the error's message with `text`, and keeps its kind and its codes.
    fn context(self, text: impl Display) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, text: impl Display) -> io::Result<T> {
        self.map_err(Into::into)
            .map_err(|error| io::Error::new(error.kind(), texts::explanation(&text, &error)))
    }
}
