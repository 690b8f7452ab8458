//! Edits an inline shell script so that SIGTERM reaches convene or the agent.
//!
//! The kubelet signals only the container's main process, and a shell does not forward signals. The
//! script must therefore `exec` the command, outside of any pipeline, subshell or background job.

use super::{Command, Flow, Scanner, active_text, is_convene, split};
use convene_consul::config::entrypoint::is_consul;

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
    /// This `&&` or `||` follows the command, although that has an `exec`.
    OperatorAfterExec {
        line: usize,
        operator: &'static str,
    },
    /// The script starts several agents, or starts one indirectly, for example with `eval`.
    Unclear {
        line: usize,
    },
}

pub struct Script<'a> {
    text: &'a str,
    commands: Vec<Command>,
    is_unterminated: bool,
}

impl<'a> Script<'a> {
    pub fn parse(text: &'a str) -> Self {
        let scan = Scanner::new(text).finish();
        Self {
            text,
            commands: scan.commands,
            is_unterminated: scan.is_unterminated,
        }
    }

    /// Returns the line of a command whose quote or substitution never ends, if no agent starts
    /// before it. The rest of the script may then start one.
    pub fn line_that_may_hide_agent(&self) -> Option<usize> {
        (self.is_unterminated && self.agent_calls().is_empty())
            .then(|| self.line(self.commands.last().map_or(0, start)))
    }

    /// Puts `exec` and `prefix` in front of the agent, which must be the script's last command.
    pub fn wrap_agent(&self, prefix: &str) -> ScriptRewrite {
        match self.agent_calls()[..] {
            [] => self.indirect_call(),
            [call] => self.prepend(call, prefix),
            [first, ..] => ScriptRewrite::Unclear {
                line: self.line(start(first)),
            },
        }
    }

    /// Ensures that `convene run` receives SIGTERM, in a script that already calls it.
    pub fn exec_convene(&self) -> ScriptRewrite {
        let commands = self.commands.iter();
        let calls: Vec<_> = commands
            .filter(|it| it.convene_path("run").is_some())
            .collect();
        self.ensure_exec(&calls)
    }

    /// Ensures that the agent receives SIGTERM, in a script that starts it after `convene init`.
    pub fn exec_agent(&self) -> ScriptRewrite {
        match &self.agent_calls()[..] {
            [] => self.indirect_call(),
            calls => self.ensure_exec(calls),
        }
    }

    /// Whether the shell runs a `trap … EXIT` after its last command, which `exec` prevents.
    pub fn runs_exit_trap(&self) -> bool {
        let is_exit = |signal: &str| signal == "0" || signal.eq_ignore_ascii_case("EXIT");
        let mut actions = (self.commands.iter()).filter_map(|it| trap_action(it, is_exit));
        actions
            .next_back()
            .is_some_and(|it| !["", "-"].contains(&it))
            && !self.commands.last().is_some_and(replaces_shell)
    }

    /// Returns the number of the first line whose [active text](active_text) contains `text`.
    pub fn line_with(&self, text: &str) -> Option<usize> {
        let active = active_text(self.text);
        let mut lines = active.lines().map(str::trim_start);
        // The scanner does not see the comments in a here-document.
        Some(lines.position(|line| line.contains(text) && !line.starts_with('#'))? + 1)
    }

    /// Looks for an agent's command inside a string, a substitution or a here-document.
    fn indirect_call(&self) -> ScriptRewrite {
        self.line_with("consul agent -")
            .map_or(ScriptRewrite::NoCall, |line| ScriptRewrite::Unclear {
                line,
            })
    }

    fn agent_calls(&self) -> Vec<&Command> {
        self.commands
            .iter()
            .filter(|it| matches!(it.call("agent"), Some((Some(name), _)) if is_consul(name)))
            .collect()
    }

    fn ensure_exec(&self, calls: &[&Command]) -> ScriptRewrite {
        match calls.iter().find(|call| !replaces_shell(call)) {
            Some(call) if !self.forwards_sigterm() => self.prepend(call, ""),
            _ if calls.is_empty() => ScriptRewrite::NoCall,
            _ => ScriptRewrite::Unchanged,
        }
    }

    /// Whether the script traps SIGTERM and waits, in which case it is assumed to forward the
    /// signal.
    fn forwards_sigterm(&self) -> bool {
        let waits = |commands: &[Command]| commands.iter().any(|it| it.program() == "wait");
        let mut actions = (self.commands.iter()).filter_map(|it| trap_action(it, may_be_sigterm));
        actions.any(|action| waits(&self.commands) || waits(&split(action)))
    }

    /// Inserts `prefix` in front of a command's program, along with `exec` if that is missing.
    fn prepend(&self, call: &Command, prefix: &str) -> ScriptRewrite {
        let line = self.line(start(call));
        if call.flow != Flow::Last && !replaces_shell(call) {
            return ScriptRewrite::NoSigterm { line };
        }
        if let Some(operator) = call.list_operator {
            return ScriptRewrite::OperatorAfterExec { line, operator };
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
    let span = call.spans.get(call.program_index());
    span.map_or(0, |span| span.start)
}

/// Returns the action of a `trap` command, if one of its signals is wanted.
fn trap_action(command: &Command, is_wanted: fn(&str) -> bool) -> Option<&str> {
    let mut words = command.words.iter().filter(|word| *word != "--");
    words.next().filter(|program| *program == "trap")?;
    let action = words.next()?;
    words.any(|signal| is_wanted(signal)).then_some(action)
}

fn may_be_sigterm(signal: &str) -> bool {
    signal.contains('$') || ["TERM", "SIGTERM", "15"].contains(&&*signal.to_uppercase())
}

fn replaces_shell(call: &Command) -> bool {
    call.has_exec() && call.flow != Flow::Forked
}
