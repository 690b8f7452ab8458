//! This process's Prometheus metrics, which `docs/reference/metrics.md` lists.

use crate::Reason;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use std::sync::atomic::AtomicU64;
use std::sync::{LazyLock, Mutex, PoisonError};

/// The content type of [`Metrics::text`]. Prometheus 3 fails a scrape without one.
pub const METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::default);

type OneLabel = [(&'static str, String); 1];

#[derive(Debug, Default)]
pub struct Metrics {
    phase: Family<OneLabel, Gauge>,
    waiting: Family<OneLabel, Gauge>,
    needs_operator: Gauge,
    restart_step: Family<OneLabel, Gauge<f64, AtomicU64>>,
    /// How many times convene made the running agent join a server.
    pub joins: Counter,
    /// The number of failed Kubernetes API requests.
    pub kubernetes_failures: Counter,
    /// 1 if convene could not read the agent's config and started its command unchanged.
    pub unprotected: Gauge,
    /// How long a small write to the server's volume has been waiting for the disk, in seconds.
    pub disk_wait: Gauge,
    /// How long the server's Raft log has been stalled behind the leader's, in seconds.
    pub log_stalled: Gauge,
    /// 1 if the server's RPC certificate is known not to lead to its CA file.
    pub certificate_untrusted: Gauge,
    volume_free: Gauge,
    volume_size: Gauge,
    ca: Mutex<Option<CaMetrics>>,
    pvc_terminating: Mutex<Option<bool>>,
}

/// The validity of the CA that issued the server's certificate.
#[derive(Debug, Clone, Copy)]
pub struct CaMetrics {
    pub expiry_unix_seconds: i64,
    pub lifetime_seconds: i64,
}

impl Metrics {
    /// Sets the reason for which the agent's start is delayed, or clears it.
    pub fn set_waiting(&self, reason: Option<Reason>) {
        self.waiting.clear();
        self.needs_operator
            .set(reason.is_some_and(Reason::needs_operator).into());
        if let Some(reason) = reason {
            self.waiting
                .get_or_create(&[("reason", reason.to_string())])
                .set(1);
        }
    }

    /// Sets the agent's phase: `preparing`, `running` or `stopping`.
    pub fn set_phase(&self, phase: &str) {
        self.phase.clear();
        self.phase
            .get_or_create(&[("phase", phase.to_owned())])
            .set(1);
    }

    /// Records how long one step of the last restart took.
    pub fn set_restart_step_duration(&self, step: &str, seconds: f64) {
        self.restart_step
            .get_or_create(&[("step", step.to_owned())])
            .set(seconds);
    }

    /// Sets the free space and the size of a server's volume, in bytes.
    pub fn set_volume(&self, free: u64, size: u64) {
        self.volume_free.set(free.cast_signed());
        self.volume_size.set(size.cast_signed());
    }

    /// Sets the CA's metrics. With `None`, they are not exported.
    pub fn set_ca(&self, ca: Option<CaMetrics>) {
        *self.ca.lock().unwrap_or_else(PoisonError::into_inner) = ca;
    }

    /// Records whether the server's PVC is being deleted. Until then, that metric is not exported.
    pub fn set_pvc_terminating(&self, is_terminating: bool) {
        *self
            .pvc_terminating
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(is_terminating);
    }

    /// Renders all metrics in the OpenMetrics text format.
    pub fn text(&self) -> String {
        let mut registry = Registry::with_prefix("convene");
        registry.register(
            "phase",
            "1 for the agent's current phase: preparing, running or stopping",
            self.phase.clone(),
        );
        registry.register(
            "waiting",
            "1 while convene delays the agent's start. The reason label identifies the cause",
            self.waiting.clone(),
        );
        let help =
            "1 while the agent's start is delayed for a reason that only an operator can remove";
        registry.register("needs_operator", help, self.needs_operator.clone());
        let help = "The duration of each step of the last restart: lock (waiting for the restart \
                    lock), voters (waiting until the cluster would keep quorum without this \
                    server), leadership (transferring leadership), service (removing the Pod from \
                    its Service), withdrawal (moving the client agents to other servers) and start \
                    (from startup until the server was ready)";
        registry.register("restart_step_seconds", help, self.restart_step.clone());
        registry.register(
            "joins",
            "The number of successful joins that convene triggered because the running agent had \
             no leader",
            self.joins.clone(),
        );
        let help = "1 if convene could not read the agent's config, and so manages neither its \
                    startup nor its shutdown";
        registry.register("unprotected", help, self.unprotected.clone());
        let help = "The number of failed Kubernetes API requests";
        registry.register(
            "kubernetes_failures",
            help,
            self.kubernetes_failures.clone(),
        );
        let help = "How long a server's Raft log has been stalled behind the leader's";
        registry.register("log_stalled_seconds", help, self.log_stalled.clone());
        let help = "How long convene's periodic test write to a server's volume has been pending";
        registry.register("disk_wait_seconds", help, self.disk_wait.clone());
        let help = "The free space on a server's volume";
        registry.register("volume_free_bytes", help, self.volume_free.clone());
        let help = "The size of a server's volume, or 0 if it is unknown";
        registry.register("volume_size_bytes", help, self.volume_size.clone());
        if let Some(is_terminating) = *self
            .pvc_terminating
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
        {
            let help = "1 if the server's PVC was deleted, so that its data lasts only until the \
                        Pod stops. Updated while the server is ready, and absent until convene has \
                        read the PVC";
            let gauge = ConstGauge::new(i64::from(is_terminating));
            registry.register("pvc_terminating", help, gauge);
        }
        let help = "1 if the server's RPC certificate is known not to lead to its CA file";
        registry.register(
            "certificate_untrusted",
            help,
            self.certificate_untrusted.clone(),
        );
        if let Some(ca) = *self.ca.lock().unwrap_or_else(PoisonError::into_inner) {
            let help = "When the CA that issued the server's RPC certificate expires, as a Unix \
                        time. Absent if that is unknown";
            let expiry = ConstGauge::new(ca.expiry_unix_seconds);
            registry.register("ca_expiry_timestamp_seconds", help, expiry);
            let help = "The total validity period of the server's CA";
            registry.register(
                "ca_lifetime_seconds",
                help,
                ConstGauge::new(ca.lifetime_seconds),
            );
        }
        let mut text = String::new();
        // Writing to a String does not fail.
        let _ = encode(&mut text, &registry);
        text
    }
}
