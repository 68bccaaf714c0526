//! Prints what a push would make of a package: `inspect_package PACKAGE [OUTPUT.tar.zst]`.

use std::{error::Error, fs::File, process::ExitCode};

use scp_formats::{Request, Settings, prepare};

fn main() -> ExitCode {
    match inspect() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn inspect() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args_os().skip(1);
    let prepared = prepare(&Request { path: arguments.next().map(Into::into), ..Request::default() })?;
    let detection = prepared.detect(&Settings::default())?;
    println!(
        "# {:?}, {} files, needs_build {}",
        prepared.package.kind(),
        prepared.package.file_count(),
        detection.needs_build
    );

    prepared.warnings.iter().for_each(|warning| println!("# Warning: {warning}"));
    detection.findings.iter().for_each(|finding| println!("# {:?}: {finding}", finding.topic));
    print!("{}", detection.settings_under(&prepared.stated).to_toml());

    if let Some(output) = arguments.next() {
        prepared.write(File::create(output)?)?;
    }

    Ok(())
}
