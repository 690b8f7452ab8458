//! Checks of the repository itself: the docs, the generated reference pages and the module graph.

mod documentation;
mod imports;
mod layout;
mod modules;
mod reference;
mod safe_defaults;
