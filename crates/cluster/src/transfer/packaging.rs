//! The ways in which an intact snapshot gets packed so that Consul rejects it, and their repairs.

use super::snapshot_files::NAMES;
use convene_report::{quoted, to_private_file};
use std::path::Path;

#[derive(Debug, PartialEq, Eq)]
pub enum Packaging {
    /// The gzip layer is gone, as after some downloads.
    Decompressed,
    CompressedTwice,
    /// A tar archive contains `count` snapshot files, of which `entry` is the first.
    InTarball {
        is_compressed: bool,
        entry: String,
        count: usize,
    },
    /// The snapshot's files were archived with padding, with further entries, or below `./`.
    Repacked {
        is_compressed: bool,
    },
}

impl Packaging {
    /// Describes `file`, and gives the command that writes a repaired copy.
    pub fn explain(&self, file: &Path) -> String {
        let problem = match self {
            Self::Decompressed => "is a snapshot that has been decompressed".to_owned(),
            Self::CompressedTwice => "is a snapshot that has been compressed twice".to_owned(),
            Self::InTarball { count: 1, .. } => "is a tarball that contains a snapshot".to_owned(),
            Self::InTarball { count, entry, .. } => {
                format!(
                    "is a tarball that contains {count} snapshots, of which {entry:?} is the first"
                )
            }
            Self::Repacked { .. } => {
                "is a snapshot whose tar archive has padding or unexpected entries".to_owned()
            }
        };
        // This name always differs from the input's, which the redirection would truncate.
        let stem = file.file_stem().unwrap_or_default().display();
        let repaired = format!("{stem}.repaired.snap");
        let command = self.repair_command(&quoted(&file.to_string_lossy()));
        format!(
            "{} {problem}. Consul rejects that, so nothing was changed. Run `{}`, and restore \
             {repaired}",
            file.display(),
            to_private_file(&command, &quoted(&repaired))
        )
    }

    /// Returns the command that prints the repaired snapshot. The quoted `file` goes to stdin,
    /// because GNU tar takes a name with a colon for a remote host.
    fn repair_command(&self, file: &str) -> String {
        match self {
            Self::Decompressed => format!("gzip <{file}"),
            Self::CompressedTwice => format!("gunzip <{file}"),
            Self::InTarball {
                is_compressed,
                entry,
                ..
            } => format!(
                "{} -O -- {} <{file}",
                extract(*is_compressed),
                quoted(entry)
            ),
            Self::Repacked { is_compressed } => format!(
                r#"d=$(mktemp -d) && trap 'rm -rf "$d"' EXIT && {} -C "$d" <{file} && {}"#,
                extract(*is_compressed),
                format_args!(r#"tar -czb 1 -f - -C "$d" {}"#, NAMES.join(" "))
            ),
        }
    }
}

fn extract(is_compressed: bool) -> &'static str {
    if is_compressed {
        "tar -xzf -"
    } else {
        "tar -xf -"
    }
}
