//! The program of `cargo xtask fuzz`. libFuzzer owns its arguments, so variables say what it does:
//!
//! - `SCP_FUZZ_PREPARE=DIR` writes each target's seeds and dictionary to `DIR/TARGET`, and prints the targets' names.
//! - `SCP_FUZZ_TARGET=TARGET` fuzzes that target, or runs it on the files that are given as arguments.
#![no_main]

use std::{env, path::Path, process, sync::LazyLock};

use scp_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("SCP_FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).expect("SCP_FUZZ_TARGET names a target")
});

fn prepare_if_asked() {
    let Some(dir) = env::var_os("SCP_FUZZ_PREPARE") else { return };
    for target in TARGETS {
        target.prepare(&Path::new(&dir).join(target.name)).expect("the directory is writable");
        println!("{}", target.name);
    }
    process::exit(0);
}

libfuzzer_sys::fuzz_target!(init: prepare_if_asked(), |input: &[u8]| {
    TARGET.run(input);
});
