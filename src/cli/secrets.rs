//! The flags of `secrets`.

use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Args)]
pub struct SecretsArgs {
    /// The directory with the servers' configuration. The names of the datacenter and the domain
    /// are part of the servers' certificate
    #[arg(
        long,
        env = "CONVENE_CONFIG_DIR",
        value_name = "DIR",
        default_value = "/config"
    )]
    pub config_dir: PathBuf,
    /// More configuration of the servers, which overrides the files
    #[arg(long, env = "EXTRA_CONFIG", value_name = "HCL")]
    pub extra_config: Option<String>,
    /// The directory with the policies. For each file NAME.hcl, Consul gets the policy consul-NAME,
    /// and a token from the Secret consul-NAME-acl
    #[arg(
        long,
        env = "CONVENE_POLICIES",
        value_name = "DIR",
        default_value = "/policies"
    )]
    pub policies: PathBuf,
    /// The directory for ca.pem, client.pem and management-token, which `consul` uses in this
    /// container. It should be in memory
    #[arg(
        long,
        env = "CONVENE_FILES",
        value_name = "DIR",
        default_value = "/tmp"
    )]
    pub files: PathBuf,
    /// How often to look for missing secrets
    #[arg(
        long,
        env = "CONVENE_INTERVAL",
        value_name = "DURATION",
        default_value = "60s",
        value_parser = crate::settings::args::duration
    )]
    pub interval: Duration,
}
