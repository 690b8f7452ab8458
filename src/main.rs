//! Parses the command line, runs the command, and returns its exit code.

use clap::builder::styling::{AnsiColor, Style};
use clap::error::ErrorKind;
use convene::cli::{self, Audience, Command, UsageError};
use convene::commands;
use convene::version::VERSION;
use convene_report::log::{self, LogFormat};
use convene_report::terminal::fitted;
use convene_report::{Code, Failure, Reason};
use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::mem::ManuallyDrop;
use std::process::ExitCode;
use tracing::{error, info, warn};

/// The file from which the kubelet reads a container's termination message.
const TERMINATION_LOG: &str = "/dev/termination-log";
/// The style of errors. `anstream` strips it if stderr is not a terminal.
const RED: Style = AnsiColor::Red.on_default().bold();
/// The stack size of tokio's blocking threads, equal to Linux's default for the main thread.
const STACK_SIZE: usize = 8 << 20;

/// Flushes the log when `main` returns or panics.
struct FlushLog;

impl Drop for FlushLog {
    fn drop(&mut self) {
        log::flush();
    }
}

fn main() -> ExitCode {
    let arguments = match commands::entrypoint::arguments(std::env::args_os()) {
        Ok(arguments) => arguments,
        Err(failure) => {
            let _ = writeln!(anstream::stderr(), "{failure}");
            return finish_with_failure(&failure, Audience::Container);
        }
    };
    let audience = Audience::of(&arguments);
    let cli = match cli::parse(arguments.clone()) {
        Ok(cli) => cli,
        Err(error) => return handle_parse_error(error, &arguments, audience),
    };
    let log_format = match cli.log_format {
        LogFormat::Auto if commands::logs_json(&cli.command) => LogFormat::Json,
        LogFormat::Auto if audience == Audience::Container => LogFormat::Plain,
        format => format,
    };
    log::start(log_format, cli.log_level);
    // Interactive commands log synchronously, so that no line is dropped or overtaken by output.
    if audience == Audience::Container {
        log::write_in_background();
    }
    let _flush = FlushLog;
    if commands::is_main_process(&cli.command) {
        info!(version = *VERSION, "starting convene");
    }
    for name in cli::unknown_variables() {
        warn!(
            reason = %Reason::ConfigurationUnclear,
            "ignoring unknown environment variable {name}. To list the valid ones, run the command \
             with --help"
        );
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_stack_size(STACK_SIZE)
        .build();
    let result = match runtime {
        Ok(runtime) => {
            if matches!(cli.command, Command::Run(_)) {
                // Never drop the runtime, even during a panic. Dropping it would wait for its
                // blocking threads, which in `convene run` may be stuck on a hung disk.
                ManuallyDrop::new(runtime).block_on(commands::dispatch(cli.command))
            } else {
                runtime.block_on(commands::dispatch(cli.command))
            }
        }
        Err(error) => Err(Failure::from_error(Reason::CommandNotStarted, &error)),
    };
    match result {
        Ok(code) => code,
        Err(failure) => {
            match log_format {
                // Only interactive commands still have the format `Auto` at this point.
                LogFormat::Auto => print_error(&failure),
                LogFormat::Json | LogFormat::Plain => error!(reason = %failure.reason, "{failure}"),
            }
            finish_with_failure(&failure, audience)
        }
    }
}

/// Prints the help, the version or a usage error, and returns the exit code.
fn handle_parse_error(error: clap::Error, arguments: &[OsString], audience: Audience) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            let _ = error.print();
            ExitCode::SUCCESS
        }
        ErrorKind::MissingSubcommand if cli::subcommand_name(arguments).is_none() => {
            let _ = cli::command().print_help();
            Code::Usage.into()
        }
        _ => {
            let usage_error = UsageError::new(error, arguments);
            let failure = Failure::new(Reason::InvalidConfiguration, usage_error.one_line());
            // With an explicit log format, log collectors expect one line per message.
            let format = std::env::var("CONVENE_LOG_FORMAT").unwrap_or_default();
            match format.to_ascii_lowercase().as_str() {
                "json" | "plain" => print_error(&failure),
                _ => drop(writeln!(anstream::stderr(), "{}", usage_error.text())),
            }
            finish_with_failure(&failure, audience)
        }
    }
}

fn print_error(failure: &Failure) {
    let mut text = format!("{RED}error:{RED:#} {failure}");
    if std::io::stderr().is_terminal() {
        text = fitted(&text);
    }

    let _ = writeln!(anstream::stderr(), "{text}");
}

/// Returns the failure's exit code. A container command also writes the failure to the termination
/// log, so that `kubectl describe pod` shows it.
fn finish_with_failure(failure: &Failure, audience: Audience) -> ExitCode {
    if audience == Audience::Container
        && let Ok(mut file) = std::fs::OpenOptions::new()
            .write(true)
            .truncate(true)
            .open(TERMINATION_LOG)
    {
        let _ = writeln!(file, "{}: {failure}", failure.reason);
    }
    failure.reason.exit_code().into()
}
