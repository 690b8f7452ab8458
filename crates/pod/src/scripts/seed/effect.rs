//! What a part of a script does with Consul's data, and how the parts combine.

#[derive(Debug, Default, Clone, Copy)]
pub struct Effect {
    /// It reads a KV entry before any wait.
    pub reads: bool,
    /// It writes without a condition.
    pub writes: bool,
    /// It waits until the server accepts reads.
    pub waits: bool,
    /// It has a read whose result shows whether the limit has refused it.
    pub notices_refusal: bool,
    /// It can end the enclosing loop.
    pub breaks: bool,
    /// It writes after [such a read](Self::reads).
    pub seeds: bool,
    /// The same in an endless loop, which outlives the agent that an earlier wait has found ready.
    pub keeps_seeding: bool,
}

impl Effect {
    pub fn is_seed(self) -> bool {
        self.seeds || self.keeps_seeding
    }

    pub fn take(&mut self) -> Self {
        std::mem::take(self)
    }

    /// Returns the effect of running `next` afterwards.
    pub fn then(self, next: Self) -> Self {
        Self {
            reads: self.reads || next.reads && !self.waits,
            writes: self.writes || next.writes,
            waits: self.waits || next.waits,
            notices_refusal: self.notices_refusal || next.notices_refusal,
            breaks: self.breaks || next.breaks,
            seeds: self.seeds || next.seeds && !self.waits || self.reads && next.writes,
            keeps_seeding: self.keeps_seeding || next.keeps_seeding,
        }
    }

    /// Returns the effect of repeating this. `is_wait` is whether an accepted read ends that.
    pub fn in_loop(self, is_wait: bool, is_endless: bool) -> Self {
        Self {
            reads: self.reads && !is_wait,
            waits: self.waits || is_wait,
            notices_refusal: false,
            breaks: false,
            keeps_seeding: self.keeps_seeding || self.seeds && is_endless && !self.breaks,
            ..self
        }
    }
}
