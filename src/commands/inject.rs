//! `convene inject`: prints the manifest with convene added to stdout, and a report to stderr. On
//! failure it prints no manifest, and exits with 1 if the user must edit the manifest first, or
//! with 64 if the manifest cannot be read or parsed.

use crate::cli::tools::InjectArgs;
use convene_inject::{MAX_EXPANDED_SIZE, Options, inject_with_options};
use convene_report::{Failure, Reason, terminal};
use std::fs::File;
use std::io::{Error, ErrorKind, IsTerminal, Read, Write, stderr, stdin, stdout};
use std::path::Path;
use std::process::ExitCode;

pub(super) fn inject(args: &InjectArgs) -> Result<ExitCode, Failure> {
    terminal::wrap_for(stderr());
    let file = args.filename.as_ref().unwrap_or(&args.file);
    let with_path = |reason, message: &dyn std::fmt::Display| {
        Failure::new(reason, format!("{}: {message}", file.display()))
    };
    let text = read(file).map_err(|error| with_path(Reason::InvalidConfiguration, &error))?;
    let options = Options {
        init_container: args.init_container,
        token_secret: args.token_secret.clone(),
        pod_services: args.pod_services,
        fast_failover: args.fast_failover,
        lose_data: args.lose_data,
    };
    let injected = inject_with_options(&text, &args.image, &options)
        .map_err(|failure| with_path(failure.reason, &failure))?;
    match stdout().write_all(injected.manifest.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            let message = format!("could not write the manifest: {error}");
            return Err(Failure::new(Reason::VolumeNotWritable, message));
        }
        _ => {}
    }
    let _ = writeln!(anstream::stderr(), "{}", injected.report.join("\n"));
    Ok(ExitCode::SUCCESS)
}

fn read(file: &Path) -> Result<String, Error> {
    let mut bytes = Vec::new();
    let mut input = open(file)?.take(MAX_EXPANDED_SIZE as u64 + 1);
    if input.read_to_end(&mut bytes)? > MAX_EXPANDED_SIZE {
        return Err(Error::other(format!(
            "the manifest is larger than {} MB: pass only the servers' StatefulSet and its related \
             objects",
            MAX_EXPANDED_SIZE / 1_000_000
        )));
    }
    // A byte order mark is removed, and can select UTF-16, which is what PowerShell writes.
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(&bytes);
    if has_errors {
        return Err(Error::other(format!(
            "the manifest is not valid {}: save it as UTF-8",
            encoding.name()
        )));
    }
    if text.trim().is_empty() {
        return Err(Error::other(
            "the manifest is empty. If you redirected the output to the input file, the shell \
             truncated it: write the output to another file",
        ));
    }
    // Concatenated files have a byte order mark each.
    Ok(text.replace("\n\u{feff}", "\n"))
}

fn open(file: &Path) -> Result<Box<dyn Read>, Error> {
    if file.as_os_str() != "-" {
        return Ok(Box::new(File::open(file)?));
    }
    if stdin().is_terminal() {
        return Err(Error::other(
            "no manifest given: pass a file, or pipe the manifest to standard input",
        ));
    }
    Ok(Box::new(stdin()))
}
