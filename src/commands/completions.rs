//! `convene completions SHELL`: prints the completions for a shell.

use crate::cli::Cli;
use clap::CommandFactory;
use clap_complete::{Shell, generate};
use std::io::{Write, stdout};
use std::process::ExitCode;

pub(super) fn completions(shell: Shell) -> ExitCode {
    let mut script = Vec::new();
    generate(shell, &mut Cli::command(), "convene", &mut script);
    // Ignore write errors, because the reader may have closed the pipe.
    let _ = stdout().write_all(&script);
    ExitCode::SUCCESS
}
