//! `convene doctor`: [`checks`] examines a [`View`](convene_cluster::model::View) of a Consul
//! cluster, and [`show`] formats the findings.

pub mod checks;
pub mod show;
