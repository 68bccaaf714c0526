//! Prints the advice on a package: `analyse_package PACKAGE [UNCOMPRESSED_DUMP]`.

use std::{error::Error, fs::File};

use scp_formats::{Request, advisor::Dump, prepare};

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let prepared = prepare(&Request { path: arguments.next().map(Into::into), ..Request::default() })?;
    let dump = arguments.next().map(|name| Dump::scan(&name, &mut File::open(&name)?)).transpose()?;
    print!("{}", prepared.analyse(dump.as_ref())?.to_text());
    Ok(())
}
