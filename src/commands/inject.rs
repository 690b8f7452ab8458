//! `convene inject`: prints a manifest with convene in front of each Consul server, and a report to
//! stderr. Prints no manifest if a person must change it first: exit code 1, or 64 if the manifest
//! cannot be read.

use crate::cli::tools::InjectArgs;
use convene_report::{Failure, Reason};
use convene_tools::inject;
use std::io::{Error, ErrorKind, IsTerminal, Read, Write, stdin, stdout};
use std::path::Path;
use std::process::ExitCode;

pub(super) fn inject(args: &InjectArgs) -> Result<ExitCode, Failure> {
    let file = args.filename.as_ref().unwrap_or(&args.file);
    let named = |reason, what: &dyn std::fmt::Display| {
        Failure::new(reason, format!("{}: {what}", file.display()))
    };
    let text = read(file).map_err(|error| named(Reason::InvalidConfiguration, &error))?;
    let injected =
        inject::inject(&text, &args.image).map_err(|failure| named(failure.reason, &failure))?;
    match stdout().write_all(injected.manifest.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            let what = format!("could not write the manifest: {error}");
            return Err(Failure::new(Reason::VolumeNotWritable, what));
        }
        _ => {}
    }
    for line in &injected.report {
        eprintln!("{line}");
    }
    Ok(ExitCode::SUCCESS)
}

fn read(file: &Path) -> Result<String, Error> {
    let bytes = if file.as_os_str() == "-" {
        read_stdin()?
    } else {
        std::fs::read(file)?
    };
    let text = decode(bytes).ok_or_else(|| Error::other("the text is not UTF-8"))?;
    if text.trim().is_empty() {
        return Err(Error::other(
            "the manifest is empty. If the output goes to the same file, the shell has emptied \
             it: write the output to another file",
        ));
    }
    Ok(text)
}

fn read_stdin() -> Result<Vec<u8>, Error> {
    if stdin().is_terminal() {
        return Err(Error::other(
            "write the manifest to standard input, or name a file",
        ));
    }
    let mut bytes = Vec::new();
    stdin().read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads UTF-8, and the UTF-16 that PowerShell writes.
fn decode(bytes: Vec<u8>) -> Option<String> {
    let unit = match bytes.get(..2) {
        Some([0xff, 0xfe]) => u16::from_le_bytes,
        Some([0xfe, 0xff]) => u16::from_be_bytes,
        _ => return String::from_utf8(bytes).ok(),
    };
    let (pairs, _) = bytes.as_chunks();
    String::from_utf16(&pairs.iter().skip(1).copied().map(unit).collect::<Vec<_>>()).ok()
}
