//! Cluster views for the unit tests.

#[path = "../../cluster/src/fixtures/healthy.rs"]
mod healthy;
#[path = "../../cluster/src/fixtures.rs"]
mod shared;

use convene_cluster::model;
pub use convene_cluster::model::View;
pub use healthy::*;
pub use shared::*;
