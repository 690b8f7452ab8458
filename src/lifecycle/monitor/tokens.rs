//! Removes the tokens that the agent persists only because of the read limit's flag. That flag lasts
//! as long as the agent, so they would override the user's config at every later reload.

use super::Monitor;
use crate::lifecycle::context::Context;
use crate::volume::{self, ACL_TOKENS, FORCED_PERSISTENCE};
use convene_consul::config::command::{PERSIST_TOKENS, RunningAgent};
use convene_report::{Reason, error_chain};
use convene_rules::monitor::read_limit::may_remove_tokens;
use convene_rules::monitor::state::TokenPersistence;
use tracing::{info, warn};

impl Monitor {
    pub(super) fn check_persisted_tokens(&self, context: &Context) {
        if let Err(error) = self.try_check_persisted_tokens(context)
            && context.may_log()
        {
            warn!(reason = %Reason::VolumeNotWritable, "{}", error_chain(&error));
        }
    }

    /// Removes a file that predates this start, and that the agent has loaded only because of
    /// convene's flag. The reload then restores the tokens of the config. A file that a hook has
    /// written since stays.
    pub(super) fn remove_old_tokens(&self, context: &Context, agent: &RunningAgent) {
        if self.old_tokens_modified.is_some()
            && agent.persists_tokens_only_by(PERSIST_TOKENS) == Some(true)
            && context.data.modified(ACL_TOKENS) == self.old_tokens_modified
            && let Err(error) = context.data.delete_file(ACL_TOKENS)
        {
            warn!(reason = %Reason::VolumeNotWritable, "{}", error_chain(&error));
        }
    }

    fn try_check_persisted_tokens(&self, context: &Context) -> Result<(), volume::Error> {
        let data = &context.data;
        let previous = self.state().read_limit.persistence();
        if previous != TokenPersistence::Unchecked && !data.exists(ACL_TOKENS)? {
            return Ok(());
        }
        // Read the config before each removal, because the user may have turned persistence on.
        let agent = RunningAgent::find_descendant(&data.path);
        let persistence = match agent.and_then(|it| it.persists_tokens_only_by(PERSIST_TOKENS)) {
            Some(true) => TokenPersistence::Forced,
            Some(false) => TokenPersistence::Configured,
            None => TokenPersistence::Unknown,
        };
        self.state().read_limit.record_persistence(persistence);
        if persistence != TokenPersistence::Forced {
            if previous != persistence {
                info!(
                    ?persistence,
                    "keeping any {ACL_TOKENS}, because the agent has ACLs off, or its own config \
                     may turn token persistence on"
                );
            }
            return data.delete_file(FORCED_PERSISTENCE).map(drop);
        }
        let may_remove = may_remove_tokens(&self.state());
        if may_remove {
            data.delete_file(ACL_TOKENS)?;
        }
        data.write(FORCED_PERSISTENCE, "")
    }
}
