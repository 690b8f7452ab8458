//! Parses the command line, runs the command, and returns its exit code.

use clap::builder::styling::{AnsiColor, Style};
use clap::error::ErrorKind;
use convene::cli::{self, Audience, Command, Mistake};
use convene::commands;
use convene_report::log::{self, LogFormat};
use convene_report::{Code, Failure, Reason};
use std::ffi::OsString;
use std::io::Write;
use std::mem::ManuallyDrop;
use std::process::ExitCode;
use tracing::{error, warn};

/// The file from which kubelet reads why a container ended.
const TERMINATION_LOG: &str = "/dev/termination-log";
/// The colour of errors. `anstream` removes it if the output is no terminal.
const RED: Style = AnsiColor::Red.on_default().bold();
/// The bytes of stack that each thread may use, as many as Linux gives the main thread.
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
            return ended(&failure, Audience::Container);
        }
    };
    let audience = Audience::of(&arguments);
    let cli = match cli::parse(arguments.clone()) {
        Ok(cli) => cli,
        Err(error) => return not_parsed(error, &arguments, audience),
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
    for name in cli::unknown_variables() {
        warn!(
            reason = %Reason::ConfigurationUnclear,
            "ignoring the unknown variable {name}. To see the valid variables, run the command \
             with --help"
        );
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_stack_size(STACK_SIZE)
        .build();
    let ended_with = match runtime {
        Ok(runtime) => {
            if matches!(cli.command, Command::Run(_)) {
                // The threads of `run` may wait for a disk. To drop the runtime would wait for them,
                // also after a panic.
                ManuallyDrop::new(runtime).block_on(commands::dispatch(cli.command))
            } else {
                runtime.block_on(commands::dispatch(cli.command))
            }
        }
        Err(error) => Err(Failure::from_error(Reason::CommandNotStarted, &error)),
    };
    match ended_with {
        Ok(code) => code,
        Err(failure) => {
            match log_format {
                LogFormat::Auto => print_error(&failure),
                LogFormat::Json | LogFormat::Plain => error!(reason = %failure.reason, "{failure}"),
            }
            ended(&failure, audience)
        }
    }
}

/// Prints the help or the version if the user asked for it, and otherwise what is wrong with the
/// command line. Returns the exit code.
fn not_parsed(error: clap::Error, arguments: &[OsString], audience: Audience) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            let _ = error.print();
            ExitCode::SUCCESS
        }
        ErrorKind::MissingSubcommand => {
            let _ = cli::command().print_help();
            Code::Usage.into()
        }
        _ => {
            let mistake = Mistake::new(error, arguments);
            let failure = Failure::new(Reason::InvalidConfiguration, mistake.one_line());
            // If the log has a fixed format, its readers expect one line for each message.
            let format = std::env::var("CONVENE_LOG_FORMAT").unwrap_or_default();
            match format.to_ascii_lowercase().as_str() {
                "json" | "plain" => print_error(&failure),
                _ => drop(writeln!(anstream::stderr(), "{}", mistake.text())),
            }
            ended(&failure, audience)
        }
    }
}

/// Prints a failure for a person.
fn print_error(failure: &Failure) {
    let _ = writeln!(anstream::stderr(), "{RED}error:{RED:#} {failure}");
}

/// Writes the failure into the termination log if this is the container's own command, so that
/// `kubectl describe pod` shows the failure. Returns the exit code.
fn ended(failure: &Failure, audience: Audience) -> ExitCode {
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
