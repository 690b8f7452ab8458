//! Formats the commands that messages suggest.

/// Quotes a word for a shell.
pub fn quoted(word: &str) -> String {
    let is_plain = word
        .chars()
        .all(|character| character.is_ascii_alphanumeric() || "-_=./:,@%+".contains(character));
    if is_plain && !word.is_empty() {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Redirects a command's output to a file that only the user can read. The subshell keeps the umask
/// from affecting the user's later commands.
pub fn to_private_file(command: &str, file: &str) -> String {
    format!("(umask 077 && {command} >{file})")
}
