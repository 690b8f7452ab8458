//! The client agents of a measurement.

use crate::client::send_during;
use serde_json::json;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use support::agent::AgentApi;
use support::command::variable;
use support::namespace::{TestNamespace, address};

const QUIET_CLIENTS: usize = 3;
const QUIET_WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// How a client agent is started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClientForm {
    Plain,
    ConveneRun,
}

/// The client agents that the applications don't use.
#[derive(Default)]
pub struct OtherClients {
    /// The client that the reader of wrong answers keeps moving to another server.
    pub moving: Option<AgentApi>,
    /// These carry nothing but one write a second. Other requests, such as Vault's blocking
    /// queries, would find a dead connection before a write does.
    pub quiet: Vec<AgentApi>,
}

impl OtherClients {
    pub fn start(servers: &TestNamespace, quiet_form: ClientForm) -> Self {
        let start = |name: &str, form| servers.agent(start_client_agent(servers, name, form));
        let moving = Some(start("reader", ClientForm::Plain));
        let quiet: Vec<_> = (0..QUIET_CLIENTS)
            .map(|number| start(&format!("quiet{number}"), quiet_form))
            .collect();
        servers.wait_for("a first write", || {
            quiet.iter().all(|it| it.put("quiet", "x"))
        });
        Self { moving, quiet }
    }
}

/// Writes through each of the quiet `clients` until `work` returns. Returns how many writes failed.
pub fn count_failed_writes(clients: &[AgentApi], work: &mut dyn FnMut()) -> usize {
    let Some((first, rest)) = clients.split_first() else {
        work();
        return 0;
    };
    let url = format!("http://{}/v1/kv/quiet", first.address);
    let mut failed_elsewhere = 0;
    let requests = send_during(
        QUIET_WRITE_INTERVAL,
        |client, _| client.put(&url).body("x"),
        || failed_elsewhere = count_failed_writes(rest, work),
    );
    requests.failed + failed_elsewhere
}

/// Starts a client agent in a Pod.
pub fn start_client_agent(servers: &TestNamespace, name: &str, form: ClientForm) -> IpAddr {
    let join = format!(
        "-retry-join={}",
        SocketAddr::new(servers.addresses()[0], 8301)
    );
    // The entrypoint of the combined image is `convene run`.
    let image = variable(match form {
        ClientForm::Plain => "CONSUL_IMAGE",
        ClientForm::ConveneRun => "CONSUL_CONVENE_IMAGE",
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"terminationGracePeriodSeconds": 1, "containers": [{
            "name": "consul", "image": image,
            "args": ["agent", "-client=0.0.0.0", "-hcl=disable_update_check=true", join],
            "resources": {"requests": {"cpu": "100m"}},
        }]},
    });
    servers.apply_manifest(&pod.to_string());
    servers.until("the client's address", || {
        address(&servers.get(&format!("pod {name}"))[0])
    })
}
