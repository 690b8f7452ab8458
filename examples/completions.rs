//! Writes the bash, fish and zsh completions and the man pages to a directory: `cargo run --example
//! completions -- DIR`.
//!
//! Releases ship these files for downstream packagers.

use clap_complete::{Shell, generate_to};
use convene::cli;
use std::io::{Error, Result};

fn main() -> Result<()> {
    let directory = std::env::args_os()
        .nth(1)
        .ok_or_else(|| Error::other("usage: completions DIR"))?;
    std::fs::create_dir_all(&directory)?;
    for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
        generate_to(shell, &mut cli::command(), "convene", &directory)?;
    }
    clap_mangen::generate_to(cli::command(), &directory)
}
