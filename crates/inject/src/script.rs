//! Edits an inline shell script so that SIGTERM reaches convene or the agent.
//!
//! The kubelet signals only the container's main process, and a shell does not forward signals. The
//! script must therefore `exec` the command, outside of any pipeline, subshell or background job.

use convene_consul::config::entrypoint::is_consul;
use convene_pod::is_convene;
use convene_pod::shell::{self, Command, Flow};

/// The shell's builtins that run another command. Neither `exec` nor convene can execute them.
const BUILTINS: [&str; 7] = [
    ".", "builtin", "command", "coproc", "eval", "source", "time",
];
/// Common executables that run another command. A sourced file may define any other wrapper.
const WRAPPERS: [&str; 6] = ["dumb-init", "env", "gosu", "nice", "su-exec", "tini"];

/// The result of trying to edit a script. Line numbers start at 1.
#[derive(Debug, PartialEq, Eq)]
pub enum ScriptRewrite {
    /// The script does not call the command that was searched for: `consul agent` or `convene run`.
    NoCall,
    /// The script needs no change.
    Unchanged,
    Changed(String),
    /// The command runs in a pipeline, a subshell or the background, or other commands follow it.
    NoSigterm {
        line: usize,
    },
    /// The script starts several agents, or starts one indirectly, for example with `eval`.
    Unclear {
        line: usize,
    },
}

pub struct Script<'a> {
    text: &'a str,
    commands: Vec<Command>,
}

impl<'a> Script<'a> {
    pub fn parse(text: &'a str) -> Self {
        let commands = shell::split(text);
        Self { text, commands }
    }

    /// Puts `exec` and `prefix` in front of the agent, which must be the script's last command.
    pub fn wrap_agent(&self, prefix: &str) -> ScriptRewrite {
        match self.calls(|program| is_consul(program), "agent")[..] {
            [] => self.indirect_call(),
            [call] => self.prepend(call, prefix),
            [first, ..] => ScriptRewrite::Unclear {
                line: self.line(start(first)),
            },
        }
    }

    /// Ensures that `convene run` receives SIGTERM, in a script that already calls it.
    pub fn exec_convene(&self) -> ScriptRewrite {
        self.ensure_exec(&self.calls(is_convene, "run"))
    }

    /// Ensures that the agent receives SIGTERM, in a script that starts it after `convene init`.
    pub fn exec_agent(&self) -> ScriptRewrite {
        match &self.calls(|program| is_consul(program), "agent")[..] {
            [] => self.indirect_call(),
            calls => self.ensure_exec(calls),
        }
    }

    /// Returns the number of the first line that contains `text` and is not a comment.
    pub fn line_with(&self, text: &str) -> Option<usize> {
        let mut lines = self.text.lines().map(str::trim_start);
        Some(lines.position(|line| line.contains(text) && !line.starts_with('#'))? + 1)
    }

    /// Looks for an agent's command inside a string, a substitution or a here-document.
    fn indirect_call(&self) -> ScriptRewrite {
        self.line_with("consul agent -")
            .map_or(ScriptRewrite::NoCall, |line| ScriptRewrite::Unclear {
                line,
            })
    }

    fn calls(&self, is_program: fn(&str) -> bool, subcommand: &str) -> Vec<&Command> {
        self.commands
            .iter()
            .filter(|it| matches!(it.call(subcommand), Some((Some(name), _)) if is_program(name)))
            .collect()
    }

    fn ensure_exec(&self, calls: &[&Command]) -> ScriptRewrite {
        // A script that traps SIGTERM (signal 15) and waits is assumed to forward the signal.
        let forwards_sigterm = self.text.contains("trap ")
            && self.text.contains("wait")
            && (self.text.contains("TERM") || self.text.contains(" 15"));
        match calls.iter().find(|call| !replaces_shell(call)) {
            Some(call) if !forwards_sigterm => self.prepend(call, ""),
            _ if calls.is_empty() => ScriptRewrite::NoCall,
            _ => ScriptRewrite::Unchanged,
        }
    }

    /// Inserts `prefix` in front of a command's program, along with `exec` if that is missing.
    fn prepend(&self, call: &Command, prefix: &str) -> ScriptRewrite {
        let line = self.line(start(call));
        if call.flow != Flow::Last && !replaces_shell(call) {
            return ScriptRewrite::NoSigterm { line };
        }
        if call.flow != Flow::Last || !self.runs_executable(call) {
            return ScriptRewrite::Unclear { line };
        }
        let (before, command) = self.text.split_at(start(call));
        let exec = if call.has_exec() { "" } else { "exec " };
        ScriptRewrite::Changed(format!("{before}{exec}{prefix}{command}"))
    }

    /// Whether a command's program is a file, as opposed to a builtin or a function.
    fn runs_executable(&self, call: &Command) -> bool {
        let program = call.program();
        if call.has_exec() || program.contains('/') {
            // bash's `exec` has options.
            return !program.starts_with('-');
        }
        let is_wrapper = !is_consul(program) && !is_convene(program);
        let may_be_function = self.commands.iter().any(|other| match other.program() {
            "function" => other.words.get(1).is_some_and(|name| name == program),
            "." | "source" => is_wrapper && !WRAPPERS.contains(&program),
            name => other.defines_function && name == program,
        });
        !(may_be_function || BUILTINS.contains(&program) || is_wrapper && program.contains('$'))
    }

    fn line(&self, offset: usize) -> usize {
        self.text[..offset].matches('\n').count() + 1
    }
}

/// Returns the byte offset of a command's program.
fn start(call: &Command) -> usize {
    let offset = call.offsets.get(call.program_index());
    offset.copied().unwrap_or_default()
}

fn replaces_shell(call: &Command) -> bool {
    call.has_exec() && call.flow != Flow::Forked
}
