//! `cargo xtask`: the tasks that contributors and CI run.

fn main() -> std::process::ExitCode {
    scp_xtask::main()
}
