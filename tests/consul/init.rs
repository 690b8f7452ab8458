//! Tests `convene init` with a real agent.

use std::fs;
use support::command::consul_binary;
use support::fake_agent::SINGLE_SERVER;
use support::local_cluster::{create_certificates, until_ready};
use support::server::LocalServer;
use support::subcommands::{init, start_agent};

#[test]
#[ignore = "needs consul"]
fn probe_reads_config_files_mounted_only_in_the_agent_container() {
    let consul = consul_binary();
    /// How the agent's config directory appears to the init container.
    #[derive(Debug, PartialEq)]
    enum Directory {
        Missing,
        Empty,
        NotInCommand,
    }
    for case in [
        Directory::Missing,
        Directory::Empty,
        Directory::NotInCommand,
    ] {
        let mut server = LocalServer::new("consul-server-0");
        let directory = server.file("config");
        let flag = format!("-config-dir={}", directory.display());
        let command = server.consul(&consul, &["-server", &flag]);
        if case == Directory::Empty {
            fs::create_dir(&directory).unwrap();
        }
        let arg_count = command.len() - usize::from(case == Directory::NotInCommand);
        assert_eq!(init(&mut server, &SINGLE_SERVER, &command[..arg_count]), 0);
        let state = server.json("convene/state.json");
        assert_eq!(
            state["access"].is_null(),
            case == Directory::Missing,
            "{case:?}"
        );

        fs::create_dir_all(&directory).unwrap();
        create_certificates(&consul, &directory);
        let tls = format!(
            r#"ports {{ http = -1, https = 8501 }} tls {{ defaults {{ verify_incoming = true, ca_file = "{0}/consul-agent-ca.pem",
               cert_file = "{0}/dc1-server-consul-0.pem", key_file = "{0}/dc1-server-consul-0-key.pem" }} }}"#,
            directory.display()
        );
        fs::write(directory.join("tls.hcl"), tls).unwrap();
        start_agent(&mut server, &command);
        until_ready(&server);
    }
}
